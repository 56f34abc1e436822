//! The one question of every door: may this caller do that?
//! Invariant: no answer is older than the image of this node.
use std::fmt;

use model::controller::security::{Asker, Authorization, Kind, Operation, Resource, Right, Security};

use super::logs::placed;
use super::missing_rights::shortened;
use super::{Access, AccessDecision, Action, Caller, Guarded, Permit, Principal};

/// A right that a caller lacks in a closed cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forbidden {
    user: String,
    right: Box<Right<'static>>,
}

impl Forbidden {
    pub fn kind(&self) -> Kind {
        self.right.resource.kind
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
            write!(f, "{} ", self.right.operation.word())?;
        }
        write!(f, "access to {} refused for user '{}'", self.right.resource, self.user)
    }
}

impl std::error::Error for Forbidden {}

impl Access {
    /// Asks whether `caller` may do `A` to `guarded`. Unless the cluster is open, a right that the caller lacks is
    /// listed; in a closed cluster it is rejected and logged too, unless the right is strict and the cluster is not.
    ///
    /// # Errors
    /// The first right that the caller lacks.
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
        let usual = guarded.rights(operation, &image).into_iter().map(|right| (right, false));
        let strict = guarded.strict_rights(operation, &image).into_iter().map(|right| (right, switches.is_lenient()));
        for (right, is_served) in usual.chain(strict) {
            let right = placed(right, &image);
            let Some(verdict) = self.objection(caller, image.security(), &right) else { continue };
            let right = shortened(&right);
            self.note_lack(caller, &right, is_served);
            if switches.authorization == Authorization::Closed && !is_served {
                self.note_companions(caller, &right, || guarded.rights(operation, &image));
                self.note_rejection(caller, "missing permission: ", format_args!("{right}; {verdict}"));
                return Err(Forbidden { user: caller.principal.name().to_owned(), right: Box::new(right) });
            }
        }
        Ok(())
    }

    /// What speaks against the right, if anything does.
    fn objection(&self, caller: &Caller, security: &Security, right: &Right<'_>) -> Option<AccessDecision> {
        let mut decisions = caller.decisions.lock();
        decisions.follow(security.changes);
        if decisions.has(right) {
            return None;
        }

        let verdict = self.judge_caller(caller, security, right);
        if verdict.allows() {
            decisions.add(right);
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
        self.switches().authorization != Authorization::Closed || self.has_rights(caller, operation, guarded)
    }

    /// Whether a closed cluster would allow it.
    pub fn has_rights(&self, caller: &Caller, operation: Operation, guarded: &dyn Guarded) -> bool {
        self.allows_all(operation, guarded, |security, right| self.judge_caller(caller, security, right))
    }

    /// As [`Self::has_rights`], for a user that is not the caller.
    pub fn would_allow(&self, asker: Asker<'_>, operation: Operation, guarded: &dyn Guarded) -> bool {
        self.allows_all(operation, guarded, |security, right| self.judge(security, asker, right))
    }

    fn allows_all(
        &self,
        operation: Operation,
        guarded: &dyn Guarded,
        judge: impl Fn(&Security, &Right<'_>) -> AccessDecision,
    ) -> bool {
        let image = self.image();
        let mut rights = guarded.rights(operation, &image);
        if self.switches().is_strict {
            rights.extend(guarded.strict_rights(operation, &image));
        }
        rights.into_iter().all(|right| judge(image.security(), &placed(right, &image)).allows())
    }

    /// What decides about the caller's right in a closed cluster.
    pub fn decision(&self, caller: &Caller, right: &Right<'_>) -> AccessDecision {
        self.judge_caller(caller, self.image().security(), right)
    }

    /// Whether an ACL lets the caller alter the cluster. As in Kafka, that includes its users and rules.
    pub fn has_acl_to_alter_cluster(&self, caller: &Caller) -> bool {
        let verdict = self.judge_caller(caller, self.image().security(), &Operation::Alter.on(Resource::CLUSTER));
        self.switches().authorization == Authorization::Closed
            && matches!(verdict, AccessDecision::Acl(acl) if !acl.is_deny)
    }

    fn judge_caller(&self, caller: &Caller, security: &Security, right: &Right<'_>) -> AccessDecision {
        match &caller.principal {
            Principal::Owner => AccessDecision::Unrestricted,
            Principal::User { name, id, .. } if security.users.get(name).is_some_and(|user| user.id == *id) => {
                self.judge(security, Asker { user: name, address: Some(caller.address.ip()) }, right)
            }
            _ => AccessDecision::NoUser,
        }
    }
}
