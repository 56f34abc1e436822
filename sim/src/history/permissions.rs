//! The rules that each node has applied for the tenant of a closed run, and what the nodes let the tenant do.
//! Never asks the product what its rules allow: [`Rules::allow`] says that anew.

use std::collections::BTreeMap;
use std::time::Duration;

use model::controller::security::Authorization;

/// What the tenant does with the queue `GUARDED`, with its topic, or through AMQP with the Redis stream
/// `GUARDED_KEY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    Produce,
    Fetch,
    Publish,
    Consume,
    PublishToKey,
    ConsumeKey,
}

impl Act {
    pub const ON_QUEUE: [Self; 4] = [Self::Produce, Self::Fetch, Self::Publish, Self::Consume];
    pub const ON_KEY: [Self; 2] = [Self::PublishToKey, Self::ConsumeKey];
}

/// The rules about one operation.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// An ACL allows it on the topic.
    pub is_allowed: bool,
    /// An ACL denies it on the topic.
    pub is_denied: bool,
    /// The expression of the grant matches, if there is a grant.
    pub is_granted: bool,
}

/// Everything that decides what the tenant may do.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub mode: Authorization,
    pub has_user: bool,
    pub has_grant: bool,
    pub read: Terms,
    pub write: Terms,
}

impl Rules {
    /// A closed cluster in which the tenant may do everything.
    pub const GENEROUS: Self = {
        let terms = Terms { is_allowed: true, is_denied: false, is_granted: true };
        Self { mode: Authorization::Closed, has_user: true, has_grant: true, read: terms, write: terms }
    };

    pub fn allow(self, act: Act) -> bool {
        let terms = if matches!(act, Act::Fetch | Act::Consume | Act::ConsumeKey) { self.read } else { self.write };
        let has_permission = match act {
            Act::Produce | Act::Fetch => terms.is_allowed,
            Act::Publish | Act::Consume => self.has_grant && terms.is_granted,
            Act::PublishToKey | Act::ConsumeKey => self.has_grant && terms.is_granted && terms.is_allowed,
        };
        self.has_user && (self.mode != Authorization::Closed || (has_permission && !terms.is_denied))
    }
}

/// A node has applied a change of security, of whatever kind.
#[derive(Clone, Copy, Debug)]
pub struct Applied {
    pub at: Duration,
    /// The image's count of such changes.
    pub changes: u64,
    pub rules: Rules,
}

/// A node has admitted an act or rejected it, at some time between `from` and `until`.
#[derive(Clone, Copy, Debug)]
pub struct Decision {
    pub act: Act,
    pub node: u32,
    pub from: Duration,
    pub until: Duration,
    pub is_admitted: bool,
}

#[derive(Default)]
pub struct Permissions {
    /// Whether the queue exists.
    pub has_queue: bool,
    /// Whether the Redis stream exists, which it does before the queue if at all.
    pub has_key: bool,
    /// By node, oldest first. A node that starts with an older image stays bound by what it had applied.
    pub applied: BTreeMap<u32, Vec<Applied>>,
    pub decisions: Vec<Decision>,
}

impl Permissions {
    /// What the tenant does in this run.
    pub fn acts(&self) -> Vec<Act> {
        let mut acts = Act::ON_QUEUE.to_vec();
        if self.has_key {
            acts.extend(Act::ON_KEY);
        }
        acts
    }

    /// The rules by which the node had to decide. `None` if it applied a change meanwhile.
    pub fn rules_of(&self, decision: &Decision) -> Option<Rules> {
        let last = self.applied.get(&decision.node)?.iter().rfind(|applied| applied.at <= decision.until)?;
        (last.at <= decision.from).then_some(last.rules)
    }
}
