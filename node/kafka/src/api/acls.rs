//! What the three ACL APIs share: Kafka's numbers for the parts of an ACL, and its filters (KIP-140, KIP-290).
use model::controller::security::{Acl, Kind, Operation};
use wire::kafka::{ErrorCode, Str};

use crate::Call;
use crate::errors::KafkaError;

/// In a filter: any resource type, pattern type, operation or permission.
const ANY: i8 = 1;
/// The pattern types. MATCH finds every ACL that concerns a name.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
/// The permission types.
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// An ACL or a filter as it is on the wire. In a filter, a text that is null fits every ACL.
pub(super) struct Fields {
    pub kind: i8,
    pub name: Option<Str>,
    pub pattern: i8,
    pub principal: Option<Str>,
    pub host: Option<Str>,
    pub operation: i8,
    pub permission: i8,
}

impl Fields {
    pub(super) fn of(acl: &Acl) -> Self {
        Self {
            kind: acl.kind.kafka().unwrap_or_default(),
            name: Some(acl.name.clone().into()),
            pattern: pattern(acl),
            principal: Some(acl.principal.clone().into()),
            host: Some(acl.host.clone().into()),
            operation: acl.operation.kafka().unwrap_or_default(),
            permission: permission(acl),
        }
    }

    pub(super) fn acl(self) -> Result<Acl, KafkaError> {
        let text = |text: Option<Str>| text.unwrap_or_default().as_str().to_owned();
        let is_exact = matches!((self.pattern, self.permission), (LITERAL | PREFIXED, DENY | ALLOW));
        match (Kind::of_kafka(self.kind), Operation::of_kafka(self.operation)) {
            (Some(kind), Some(operation)) if is_exact => Ok(Acl {
                kind,
                is_prefix: self.pattern == PREFIXED,
                name: text(self.name),
                principal: text(self.principal),
                host: text(self.host),
                operation,
                is_deny: self.permission == DENY,
            }),
            _ => Err(KafkaError::new(ErrorCode::InvalidRequest, "ACL fields must not be UNKNOWN, ANY or MATCH.")),
        }
    }

    pub(super) fn check_filter(&self) -> Result<(), KafkaError> {
        let is_known = (self.kind == ANY || Kind::of_kafka(self.kind).is_some())
            && (self.operation == ANY || Operation::of_kafka(self.operation).is_some())
            && (ANY..=PREFIXED).contains(&self.pattern)
            && (ANY..=ALLOW).contains(&self.permission);
        if is_known {
            Ok(())
        } else {
            Err(KafkaError::new(ErrorCode::InvalidRequest, "ACL filter fields must not be UNKNOWN."))
        }
    }

    /// Kafka has no type for the streams of a virtual host, so no filter finds their ACLs.
    pub(super) fn finds(&self, acl: &Acl) -> bool {
        let number = |wanted: i8, own: Option<i8>| wanted == ANY || Some(wanted) == own;
        let text = |wanted: &Option<Str>, own: &str| wanted.as_ref().is_none_or(|wanted| wanted.as_str() == own);
        let is_named = match self.pattern {
            MATCH => self.name.as_ref().is_none_or(|name| acl.concerns(name.as_str())),
            wanted => number(wanted, Some(pattern(acl))) && text(&self.name, &acl.name),
        };
        is_named
            && acl.kind.kafka().is_some()
            && number(self.kind, acl.kind.kafka())
            && number(self.operation, acl.operation.kafka())
            && number(self.permission, Some(permission(acl)))
            && text(&self.principal, &acl.principal)
            && text(&self.host, &acl.host)
    }
}

fn pattern(acl: &Acl) -> i8 {
    if acl.is_prefix { PREFIXED } else { LITERAL }
}

fn permission(acl: &Acl) -> i8 {
    if acl.is_deny { DENY } else { ALLOW }
}

/// Tools take this code for a cluster without an authorizer, and leave their ACL pages out.
pub(super) fn check_enabled(call: &Call) -> Result<(), KafkaError> {
    if call.handles().image().security().users.is_empty() {
        let words = "ACLs require at least one user. Run `flotilla user add NAME --role admin` on a node.";
        return Err(KafkaError::new(ErrorCode::SecurityDisabled, words));
    }
    Ok(())
}
