//! Which role or rule decides about a permission, whether or not the cluster is closed.
//! Invariant: what nothing allows is rejected; only the role admin passes an ACL that denies.
use std::fmt;
use std::sync::Arc;

use model::controller::security::Operation::{self, *};
use model::controller::security::{Acl, Asker, CLUSTER_NAME, Grant, Kind, Permission, Role, Rules, Security, User};
use model::controller::topology::SUBJECTS_EXCHANGE;

use super::Access;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessDecision {
    /// This role of the user allows it.
    Role(Role),
    /// This ACL allows or denies it.
    Acl(Arc<Acl>),
    /// An expression of this grant matches, or the grant itself is enough.
    Granted(Arc<Grant>),
    NotGranted(Arc<Grant>),
    /// It is allowed unless a rule forbids it, and none does.
    Unrestricted,
    NoAcl,
    NoGrant,
    /// The user lacks the operation on `amq.nats`, and would gain all subjects with it. `other` is the operation that
    /// the user has there, if any.
    NoTopicPermission {
        other: Option<Operation>,
    },
    NoUser,
}

impl AccessDecision {
    pub fn is_denial(&self) -> bool {
        matches!(self, Self::Acl(acl) if acl.is_deny)
    }

    pub fn allows(&self) -> bool {
        match self {
            Self::Role(_) | Self::Granted(_) | Self::Unrestricted => true,
            Self::Acl(acl) => !acl.is_deny,
            Self::NotGranted(_) | Self::NoAcl | Self::NoGrant | Self::NoTopicPermission { .. } | Self::NoUser => false,
        }
    }
}

impl fmt::Display for AccessDecision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role(role) => write!(f, "the role {} allows the request", role.name()),
            Self::Acl(acl) => write!(f, "an ACL applies: {acl}"),
            Self::Granted(grant) => write!(f, "the request is covered by the grant of {grant}"),
            Self::NotGranted(grant) => write!(f, "the request is not covered by the grant of {grant}"),
            Self::Unrestricted => f.write_str("no rule denies the request"),
            Self::NoAcl => f.write_str("no ACL allows the request"),
            Self::NoGrant => f.write_str("the user has no grant in this virtual host"),
            Self::NoTopicPermission { .. } => f.write_str("no grant allows this subject"),
            Self::NoUser => f.write_str("the cluster has no such user"),
        }
    }
}

impl Access {
    pub fn judge(&self, security: &Security, asker: Asker<'_>, permission: &Permission<'_>) -> AccessDecision {
        let Some(user) = security.users.get(asker.user) else { return AccessDecision::NoUser };
        let Permission { operation, resource } = permission;
        let grant = |vhost, exchange| security.rules.grant(asker.user, vhost, exchange);
        let vhost = resource.vhost.as_deref().unwrap_or_default();

        match (resource.kind, &resource.key) {
            (Kind::Vhost, _) => by_role(user, *operation, Kind::Vhost)
                .or_else(|| grant(&resource.name, None).cloned().map(AccessDecision::Granted))
                .unwrap_or(AccessDecision::NoGrant),
            (Kind::Exchange, Some(key)) => match grant(vhost, Some(&resource.name)) {
                Some(grant) => self.by_grant(grant, *operation, key),
                None if resource.name == SUBJECTS_EXCHANGE => self.on_all_subjects(grant(vhost, None), *operation),
                None => AccessDecision::Unrestricted,
            },
            (Kind::Queue | Kind::Exchange, _) => grant(vhost, None)
                .map_or(AccessDecision::NoGrant, |grant| self.by_grant(grant, *operation, &resource.name)),
            _ if user.has(Role::Admin) => AccessDecision::Role(Role::Admin),
            (Kind::TopicOfQueue, _) => match deciding(&security.rules, asker, permission) {
                Some(acl) if acl.is_deny => AccessDecision::Acl(acl.clone()),
                _ => AccessDecision::Unrestricted,
            },
            (kind, _) => by_acl(&security.rules, asker, permission)
                .map(|acl| AccessDecision::Acl(acl.clone()))
                .or_else(|| by_role(user, *operation, kind))
                .unwrap_or(AccessDecision::NoAcl),
        }
    }

    /// Without a topic permission a subject is as open as `amq.nats`, so that `acl missing` learns the subjects too.
    fn on_all_subjects(&self, grant: Option<&Arc<Grant>>, operation: Operation) -> AccessDecision {
        let has = |operation| grant.is_some_and(|grant| self.by_grant(grant, operation, SUBJECTS_EXCHANGE).allows());
        if has(operation) {
            AccessDecision::Unrestricted
        } else {
            AccessDecision::NoTopicPermission { other: [Read, Write].into_iter().find(|other| has(*other)) }
        }
    }

    fn by_grant(&self, grant: &Arc<Grant>, operation: Operation, name: &str) -> AccessDecision {
        // Such a binding key matches an expression that leaves keys out, and would get their messages all the same.
        let is_wildcard = grant.place.exchange.is_some()
            && operation == Read
            && name.split('.').any(|word| matches!(word, "*" | "#"));
        let matches = |(of, expression): (Operation, &str)| {
            let pattern = || self.0.expressions.compiled(expression, &grant.place);
            (of == operation || operation == Describe)
                && pattern().is_some_and(|pattern| pattern.is_match(name) && !(is_wildcard && pattern.excludes()))
        };
        if grant.expressions().into_iter().any(matches) {
            AccessDecision::Granted(grant.clone())
        } else {
            AccessDecision::NotGranted(grant.clone())
        }
    }
}

/// Among the ACLs for the resource's name and those for the streams of its virtual host, a deny wins.
fn deciding<'a>(rules: &'a Rules, asker: Asker<'_>, permission: &Permission<'_>) -> Option<&'a Arc<Acl>> {
    let Permission { operation, resource } = permission;
    let kind = if resource.kind == Kind::TopicOfQueue { Kind::Topic } else { resource.kind };
    let by_name = rules.deciding(asker, *operation, kind, &resource.name);
    let by_vhost = resource.vhost.as_deref().and_then(|vhost| rules.deciding(asker, *operation, Kind::Vhost, vhost));
    by_vhost.filter(|acl| acl.is_deny).or(by_name).or(by_vhost)
}

/// Two of Kafka's permissions can be had in a second way.
fn by_acl<'a>(rules: &'a Rules, asker: Asker<'_>, permission: &Permission<'_>) -> Option<&'a Arc<Acl>> {
    let Permission { operation, resource } = permission;
    let own = deciding(rules, asker, permission);
    let other = || match (operation, resource.kind) {
        (Create, Kind::Topic) => rules.deciding(asker, Create, Kind::Cluster, CLUSTER_NAME),
        (IdempotentWrite, Kind::Cluster) => rules.writing_any(asker),
        _ => None,
    };
    own.filter(|acl| !acl.is_deny).or_else(|| other().filter(|acl| !acl.is_deny)).or(own)
}

/// No role gives access to messages.
fn by_role(user: &User, operation: Operation, kind: Kind) -> Option<AccessDecision> {
    let needed = match (operation, kind) {
        (Describe | DescribeConfigs, _) => Role::Viewer,
        (Alter | AlterConfigs, Kind::Cluster | Kind::Vhost) => Role::Operator,
        _ => return None,
    };
    user.roles().next().filter(|_| user.has(needed)).map(AccessDecision::Role)
}
