//! The administrator of a closed run: adds users, replaces their passwords, removes them, and requires logins, through
//! any ready node and without waiting for earlier requests. Also notes since when each node must reject a credential.
//! Invariant: a request without a confirmation may take effect at any later time, so its user is never changed again.

mod rules;

use std::collections::VecDeque;
use std::time::Duration;

use futures::FutureExt;
use model::controller::security::{ANY, CLUSTER_NAME, Grant, Kind, Operation, SecurityChange, UserChange};
use model::controller::topology::DEFAULT_VHOST;
use node_base::config::Secret;
use node_cluster::access::{Caller, passwords};
use node_cluster::{SecurityError, SecuritySwitch, SwitchChange};
use node_services::handles::NodeHandles;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;

use crate::cluster::{State, View};
use crate::history::History;
use crate::history::logins::Credential;
use crate::plan::{BEGIN_MS, GRACE, MACHINES, OLD_SECRET, Password, heal_time};
use rules::{RuleMaker, allowing};

/// Between two requests.
const PAUSE_MS: std::ops::Range<u64> = 200..800;
/// When logins are first required: amid the faults, so that some node misses the change.
const CLOSE_MS: std::ops::Range<u64> = BEGIN_MS..BEGIN_MS + 10_000;
/// The users that stay unchanged at a time.
const RESTING: usize = 2;

#[derive(Clone, Copy, Debug)]
enum Change {
    Add(Password),
    /// Gives the user the next password after this one.
    Replace(Password),
    Remove(Password),
    RequireLogin,
}

impl Change {
    fn grants(self) -> Option<Password> {
        match self {
            Self::Add(password) => Some(password),
            Self::Replace(old) => Some(Password { number: old.number + 1, ..old }),
            Self::Remove(_) | Self::RequireLogin => None,
        }
    }

    fn revokes(self) -> Option<Credential> {
        match self {
            Self::Add(_) => None,
            Self::Replace(old) | Self::Remove(old) => Some(Credential::Password(old)),
            Self::RequireLogin => Some(Credential::Anonymous),
        }
    }

    /// Returns a version of the image that has the change.
    async fn make(self, handles: NodeHandles, has_transactions: bool) -> Result<u64, SecurityError> {
        let (cluster, owner) = (&handles.cluster, Caller::owner());
        if let Some(new) = self.grants() {
            let password = Some(passwords::keys_of(&new.text()).await?);
            let user = UserChange { name: new.name(), password, ..UserChange::default() };
            let grant = Grant::of_everything(&new.name(), DEFAULT_VHOST);
            let mut changes = vec![SecurityChange::PutUser(user), SecurityChange::PutGrant(grant)];
            if new == Password::WORKLOAD {
                for (kind, name) in [(Kind::Topic, ANY), (Kind::Group, ANY), (Kind::Cluster, CLUSTER_NAME)] {
                    changes.push(SecurityChange::AddAcl(allowing(new, Operation::All, kind, name)));
                }
                if has_transactions {
                    changes.push(SecurityChange::AddAcl(allowing(new, Operation::All, Kind::TransactionalId, ANY)));
                }
            }
            cluster.security().secure_all(&owner, changes).await?;
        } else if let Self::Remove(old) = self {
            cluster.security().secure_one(&owner, SecurityChange::RemoveUser(old.name())).await?;
        } else {
            cluster.security().set_switch(&owner, SecuritySwitch::Login, SwitchChange::Forced).await?;
        }
        Ok(handles.image().version)
    }
}

/// A change in progress, which ends with the process of its node at the latest.
struct Request {
    change: Change,
    task: JoinHandle<Result<u64, SecurityError>>,
}

pub struct Administrator {
    rng: SmallRng,
    next_request: Duration,
    close_at: Duration,
    requests: Vec<Request>,
    /// The confirmed passwords of the users without a request, oldest first.
    resting: VecDeque<Password>,
    last_user: u32,
    rule_maker: RuleMaker,
    /// Whether the workload needs the permission for transactional ids.
    has_transactions: bool,
}

impl Administrator {
    pub fn new(seed: u64, has_transactions: bool) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0xAD31);
        Self {
            close_at: Duration::from_millis(rng.random_range(CLOSE_MS)).min(heal_time()),
            rng,
            next_request: Duration::ZERO,
            requests: Vec::new(),
            resting: VecDeque::new(),
            last_user: Password::WORKLOAD.user,
            rule_maker: RuleMaker::new(seed),
            has_transactions,
        }
    }

    /// Acts after a step of the world.
    pub fn act(&mut self, at: Duration, views: &[View], history: &mut History) {
        let ended: Vec<Request> = self.requests.extract_if(.., |request| request.task.is_finished()).collect();
        for Request { change, task } in ended {
            match task.now_or_never() {
                Some(Ok(Ok(version))) => self.confirm(at, change, version, history),
                Some(Ok(Err(error))) => history.tell(at, format!("{change:?} is not confirmed: {error}")),
                _ => history.tell(at, format!("{change:?} is not confirmed: its node is gone")),
            }
        }
        note_void(at, views, history);
        self.rule_maker.act(at, views, history);

        if (self.next_request..heal_time() + GRACE).contains(&at) {
            self.request(at, views, history);
        }
    }

    fn request(&mut self, at: Duration, views: &[View], history: &mut History) {
        let ready = views.iter().filter(|view| view.state == State::Up && view.is_ready());
        let Some(View { node, handles: Some(handles), runtime: Some(runtime), .. }) = ready.choose(&mut self.rng)
        else {
            return;
        };
        self.next_request = at + Duration::from_millis(self.rng.random_range(PAUSE_MS));

        let change = self.choose(at, history);
        history.tell(at, format!("{change:?} is requested of node {node}"));
        if let Some(old) = change.revokes() {
            history.logins.life(old).doubted.get_or_insert(at);
        }
        let task = runtime.spawn(change.make(handles.clone(), self.has_transactions));
        self.requests.push(Request { change, task });
    }

    /// The first two changes are idempotent, and are repeated until one is confirmed.
    fn choose(&mut self, at: Duration, history: &mut History) -> Change {
        if history.logins.life(Credential::Password(Password::WORKLOAD)).granted.is_none() {
            return Change::Add(Password::WORKLOAD);
        }
        if at >= self.close_at && history.logins.life(Credential::Anonymous).revoked.is_none() {
            return Change::RequireLogin;
        }
        if self.resting.len() > RESTING
            && let Some(oldest) = self.resting.pop_front()
        {
            return if self.rng.random_bool(0.6) { Change::Replace(oldest) } else { Change::Remove(oldest) };
        }

        self.last_user += 1;
        Change::Add(Password { user: self.last_user, number: 0 })
    }

    fn confirm(&mut self, at: Duration, change: Change, version: u64, history: &mut History) {
        history.tell(at, format!("{change:?} is confirmed"));
        history.count(match change {
            Change::Add(_) => "user added",
            Change::Replace(_) => "password replaced",
            Change::Remove(_) => "user removed",
            Change::RequireLogin => "logins required",
        });

        if let Some(old) = change.revokes() {
            history.logins.life(old).revoked.get_or_insert(version);
        }
        if let Some(new) = change.grants() {
            history.logins.life(Credential::Password(new)).granted.get_or_insert(at);
            if new != Password::WORKLOAD {
                self.resting.push_back(new);
            }
        }
    }
}

/// Notes the nodes that must reject a credential from now on.
fn note_void(at: Duration, views: &[View], history: &mut History) {
    let old_secret = Secret::new(OLD_SECRET);
    for node in 1..=MACHINES {
        let handles = views.iter().find(|view| view.node == node).and_then(|view| view.handles.as_ref());
        if handles.is_some_and(|handles| !handles.config().raft.secrets().contains(&old_secret)) {
            history.logins.life(Credential::OldSecret).void.entry(node).or_insert(at);
        }

        // A node that does not run must learn of every confirmed change before it serves again.
        let applied = handles.map_or(u64::MAX, |handles| handles.image().version);
        for life in history.logins.lives.values_mut() {
            if life.revoked.is_some_and(|revoked| revoked <= applied) {
                life.void.entry(node).or_insert(at);
            }
        }
    }
}
