//! Decides whether a caller may perform an operation. Every protocol uses this check.
//! Invariant: no decision is older than the image of this node.
use std::fmt;

use model::controller::Image;
use model::controller::security::{Asker, Authorization, Kind, Operation, Permission, Resource, Security};

use super::logs::placed;
use super::missing_permissions::shortened;
use super::{Access, AccessDecision, Action, Caller, Guarded, Permit, Principal};

/// A permission that a caller lacks while authorization is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forbidden {
    user: String,
    permission: Box<Permission<'static>>,
}

impl Forbidden {
    pub fn kind(&self) -> Kind {
        self.permission.resource.kind
    }

    /// For people.
    pub fn with_advice(&self) -> String {
        format!(
            "{self}: an administrator can run `flotilla acl missing` to see the reason and how to grant the permission"
        )
    }
}

/// In RabbitMQ's words.
impl fmt::Display for Forbidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.kind() != Kind::Vhost {
            write!(f, "{} ", self.permission.operation.word())?;
        }
        write!(f, "access to {} refused for user '{}'", self.permission.resource, self.user)
    }
}

impl std::error::Error for Forbidden {}

/// The permissions that `operation` needs, each with the virtual host whose ACLs apply to it.
fn needed<'a>(
    guarded: &'a dyn Guarded,
    operation: Operation,
    image: &'a Image,
) -> impl Iterator<Item = Permission<'a>> {
    let names_log = guarded.names_log();
    let permissions = guarded.permissions(operation, image).into_iter();
    permissions.map(move |permission| if names_log { placed(permission, image) } else { permission })
}

impl Access {
    /// Asks whether `caller` may do `A` to `guarded`. Unless the cluster is open, a permission that the caller lacks is
    /// listed; with authorization enabled, it is rejected and logged too.
    ///
    /// # Errors
    /// The first permission that the caller lacks.
    pub fn authorize<A: Action, T: Guarded>(
        &self,
        caller: &Caller,
        _: A,
        guarded: T,
    ) -> Result<Permit<A, T>, Forbidden> {
        self.demand(caller, A::OPERATION, &guarded)?;
        Ok(Permit::node(guarded))
    }

    fn demand(&self, caller: &Caller, operation: Operation, guarded: &dyn Guarded) -> Result<(), Forbidden> {
        let switches = self.switches();
        if switches.authorization == Authorization::Open {
            return Ok(());
        }

        let image = self.image();
        for permission in needed(guarded, operation, &image) {
            let Some(verdict) = self.objection(caller, image.security(), &permission) else { continue };
            let permission = shortened(&permission);
            self.note_lack(caller, &permission);
            if switches.authorization == Authorization::Closed {
                self.note_companions(caller, &permission, || guarded.permissions(operation, &image));
                self.note_rejection(caller, "missing permission: ", format_args!("{permission}; {verdict}"));
                return Err(Forbidden { user: caller.principal.name().to_owned(), permission: Box::new(permission) });
            }
        }
        Ok(())
    }

    /// The decision that denies the permission, if there is one.
    fn objection(&self, caller: &Caller, security: &Security, permission: &Permission<'_>) -> Option<AccessDecision> {
        let mut decisions = caller.decisions.lock();
        decisions.follow(security.changes);
        if decisions.has(permission) {
            return None;
        }

        let verdict = self.judge_caller(caller, security, permission);
        if verdict.allows() {
            decisions.add(permission);
            return None;
        }
        Some(verdict)
    }

    /// Like [`Self::authorize`] for what a page or a list shows unasked: a rejection is neither listed nor logged.
    pub fn authorize_quietly<A: Action, T: Guarded>(&self, caller: &Caller, _: A, guarded: T) -> Option<Permit<A, T>> {
        self.may(caller, A::OPERATION, &guarded).then(|| Permit::node(guarded))
    }

    /// Whether [`Self::authorize_quietly`] would give a permit.
    pub fn may(&self, caller: &Caller, operation: Operation, guarded: &dyn Guarded) -> bool {
        self.switches().authorization != Authorization::Closed || self.has_permissions(caller, operation, guarded)
    }

    /// Whether a closed cluster would allow it.
    pub fn has_permissions(&self, caller: &Caller, operation: Operation, guarded: &dyn Guarded) -> bool {
        self.allows_all(operation, guarded, |security, permission| self.judge_caller(caller, security, permission))
    }

    /// As [`Self::has_permissions`], for a user that is not the caller.
    pub fn would_allow(&self, asker: Asker<'_>, operation: Operation, guarded: &dyn Guarded) -> bool {
        self.allows_all(operation, guarded, |security, permission| self.judge(security, asker, permission))
    }

    fn allows_all(
        &self,
        operation: Operation,
        guarded: &dyn Guarded,
        judge: impl Fn(&Security, &Permission<'_>) -> AccessDecision,
    ) -> bool {
        let image = self.image();
        needed(guarded, operation, &image).all(|permission| judge(image.security(), &permission).allows())
    }

    /// The role or ACL that decides about the caller's permission when authorization is enabled.
    pub fn decision(&self, caller: &Caller, permission: &Permission<'_>) -> AccessDecision {
        self.judge_caller(caller, self.image().security(), permission)
    }

    /// Whether an ACL lets the caller alter the cluster. As in Kafka, that includes its users and rules.
    pub fn has_acl_to_alter_cluster(&self, caller: &Caller) -> bool {
        let verdict = self.judge_caller(caller, self.image().security(), &Operation::Alter.on(Resource::CLUSTER));
        self.switches().authorization == Authorization::Closed
            && matches!(verdict, AccessDecision::Acl(acl) if !acl.is_deny)
    }

    fn judge_caller(&self, caller: &Caller, security: &Security, permission: &Permission<'_>) -> AccessDecision {
        match &caller.principal {
            Principal::Owner => AccessDecision::Unrestricted,
            Principal::User { name, id, .. } if security.users.get(name).is_some_and(|user| user.id == *id) => {
                self.judge(security, Asker { user: name, address: Some(caller.address.ip()) }, permission)
            }
            _ => AccessDecision::NoUser,
        }
    }
}
