//! Keeps changing the mode and the tenant's user, ACLs and grant, and notes which rules each node has applied.
//! Invariant: one command sets all the rules and stores their number, as the tag of the user [`MARKER`]. So an image
//! tells which rules hold, even if commands are lost or overtake each other.

use std::sync::Arc;
use std::time::Duration;

use model::controller::security::{
    self, ANY, Acl, Authorization, Grant, Kind, Operation, SecurityChange, USER_TYPE, UserChange,
};
use model::controller::topology::DEFAULT_VHOST;
use node_cluster::SecurityError;
use node_cluster::access::{Caller, passwords};
use node_services::handles::NodeHandles;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::OnceCell;

use crate::cluster::{State, View};
use crate::history::History;
use crate::history::logins::Credential;
use crate::history::permissions::{Applied, Rules, Terms};
use crate::plan::{GRACE, GUARDED, GUARDED_KEY, Password, heal_time, workload_end};

const MARKER: &str = "marker";
/// Between two commands: long enough for most requests to meet no change.
const PAUSE_MS: std::ops::Range<u64> = 400..1_200;

pub struct RuleMaker {
    rng: SmallRng,
    next_request: Duration,
    /// By their numbers.
    requested: Vec<Rules>,
    /// The tenant's keys, which take long to make.
    keys: Arc<OnceCell<security::Password>>,
}

impl RuleMaker {
    pub fn new(seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed ^ 0xAC15);
        Self { rng, next_request: Duration::ZERO, requested: Vec::new(), keys: Arc::default() }
    }

    pub fn act(&mut self, at: Duration, views: &[View], history: &mut History) {
        for view in views {
            self.note_applied(at, view, history);
        }
        if !history.logins.permissions.has_queue || !(self.next_request..workload_end()).contains(&at) {
            return;
        }
        let ready = views.iter().filter(|view| view.state == State::Up && view.is_ready());
        let Some(View { node, handles: Some(handles), runtime: Some(runtime), .. }) = ready.choose(&mut self.rng)
        else {
            return;
        };
        self.next_request = at + Duration::from_millis(self.rng.random_range(PAUSE_MS));

        // Closing requires logins too, which would hide what the switch for logins does.
        let may_close = history.logins.life(Credential::Anonymous).revoked.is_some();
        let rules = if at < heal_time() + GRACE / 2 { self.choose(may_close) } else { Rules::GENEROUS };
        let number = self.requested.len();
        self.requested.push(rules);
        history.tell(at, format!("rules {number} are requested of node {node}: {rules:?}"));
        runtime.spawn(set(handles.clone(), rules, number, history.logins.permissions.has_key, self.keys.clone()));
    }

    fn choose(&mut self, may_close: bool) -> Rules {
        let rng = &mut self.rng;
        let [read, write] = std::array::from_fn(|_| Terms {
            is_allowed: rng.random_bool(0.7),
            is_denied: rng.random_bool(0.2),
            is_granted: rng.random_bool(0.7),
        });
        let mode = match rng.random_range(0..10) {
            0 => Authorization::Open,
            2.. if may_close => Authorization::Closed,
            _ => Authorization::Watch,
        };
        Rules { mode, has_user: rng.random_bool(0.9), has_grant: rng.random_bool(0.9), read, write }
    }

    fn note_applied(&self, at: Duration, view: &View, history: &mut History) {
        let Some(image) = view.handles.as_ref().map(|handles| handles.image()) else { return };
        let Some(marker) = image.security().users.get(MARKER) else { return };
        let changes = image.security().changes;
        let applied = history.logins.permissions.applied.entry(view.node).or_default();
        if applied.last().is_none_or(|last| last.changes < changes) {
            let number: usize = marker.tags.first().and_then(|tag| tag.parse().ok()).expect("the tag is a number");
            applied.push(Applied { at, changes, rules: self.requested[number] });
        }
    }
}

/// An ACL that allows something to a user on every host.
pub fn allowing(user: Password, operation: Operation, kind: Kind, name: &str) -> Acl {
    let principal = format!("{USER_TYPE}{}", user.name());
    Acl { kind, is_prefix: false, name: name.to_owned(), principal, host: ANY.to_owned(), operation, is_deny: false }
}

/// The removal of what is absent is rejected, which leaves the rest of the command as it is.
async fn set(
    handles: NodeHandles,
    rules: Rules,
    number: usize,
    has_key: bool,
    keys: Arc<OnceCell<security::Password>>,
) -> Result<(), SecurityError> {
    use SecurityChange::*;
    let (name, text) = (Password::TENANT.name(), Password::TENANT.text());
    let password = Some(keys.get_or_try_init(|| passwords::keys_of(&text)).await?.clone());
    let expression = |terms: Terms| if terms.is_granted { Grant::EVERYTHING } else { "^other$" }.to_owned();
    let everything = Grant::of_everything(&name, DEFAULT_VHOST);
    let grant = Grant { read: expression(rules.read), write: expression(rules.write), ..everything };
    let tags = Some([number.to_string()].into());

    let mut changes = vec![
        PutUser(UserChange { name: MARKER.to_owned(), tags, ..UserChange::default() }),
        Authorize(rules.mode),
        if rules.has_user { PutUser(UserChange { name, password, ..UserChange::default() }) } else { RemoveUser(name) },
        if rules.has_grant { PutGrant(grant) } else { RemoveGrant(grant.place) },
    ];
    for (operation, terms) in [(Operation::Read, rules.read), (Operation::Write, rules.write)] {
        let allow = allowing(Password::TENANT, operation, Kind::Topic, GUARDED);
        let deny = Acl { is_deny: true, is_prefix: true, ..allow.clone() };
        changes.push(if terms.is_allowed { AddAcl(allow) } else { RemoveAcl(allow) });
        changes.push(if terms.is_denied { AddAcl(deny) } else { RemoveAcl(deny) });
        if has_key {
            let allow = allowing(Password::TENANT, operation, Kind::Topic, GUARDED_KEY);
            changes.push(if terms.is_allowed { AddAcl(allow) } else { RemoveAcl(allow) });
        }
    }
    if has_key {
        changes.push(MakeStrict);
    }
    handles.cluster.security().secure(&Caller::owner(), changes).await.map(drop)
}
