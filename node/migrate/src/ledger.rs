//! The cluster's record of one migration, and the requests that change it. Requests go to one node until it fails.
//!
//! Progress is stored as JSON in the record's notes. The keys of a log share a prefix, and are deleted with the log.
//! Invariant: every change of the record is fenced, for `run` by its epoch and for another command by its claim.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use node_base::retry::Retry;
use node_tools::http::{self, Request, Unreachable, api};

use anyhow::{Result, ensure};
use model::ids::TopicId;
use model::mirror::MirrorChange;
use node_admin::views::TopicView;
use node_delivery::mirrors::MirrorStep;
use node_groups::ConsumerGroup;
pub use node_services::migrations::Side as Stage;
use node_services::migrations::{
    Migration, MigrationAction, MigrationList, MigrationRequest, NoteChange, PartitionStep, ProgressRequest, RunReport,
    StepResult, encode_steps,
};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::notes::{self, Partition, Stop, StopCause};

/// Long enough for an election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// This process may no longer work on the migration.
#[derive(Debug, thiserror::Error)]
pub enum Dismissed {
    #[error("the migration has ended")]
    Ended,
    #[error("another `flotilla migrate` command has taken over the migration")]
    Replaced,
}

pub enum Fence {
    None,
    Epoch(u64),
    /// The value of the note [`notes::CLAIM`].
    Claim(String),
}

/// The topics that Flotilla has. A topic that is deleted and created again gets another id.
pub struct Topics(Vec<TopicView>);

impl Topics {
    pub fn id(&self, name: &str) -> Option<TopicId> {
        let index = self.0.binary_search_by(|topic| topic.name.as_str().cmp(name)).ok()?;
        self.0[index].id.parse().ok()
    }

    /// Why the topic of this name is not the one with this id, or `None` if it is.
    pub fn loss(&self, name: &str, id: TopicId) -> Option<&'static str> {
        match self.id(name) {
            None => Some("it was deleted in Flotilla"),
            Some(current) if current != id => Some("it was deleted in Flotilla and created again"),
            Some(_) => None,
        }
    }
}

pub struct Ledger {
    name: String,
    /// The user's admin addresses, followed by the advertised ones.
    nodes: String,
    node: RefCell<Option<String>>,
    pub fence: RefCell<Fence>,
    record: RefCell<Rc<Migration>>,
    /// The cluster's other migrations.
    others: RefCell<Rc<Vec<Migration>>>,
    /// When the record was last requested, and the cluster's time in the response.
    refreshed: Cell<(Instant, i64)>,
    /// Keeps a slow read of the record from undoing a later write in the cache.
    turn: tokio::sync::Mutex<()>,
}

pub async fn list(admin: &str) -> Result<MigrationList> {
    let mut retry = Retry::SLOW.within(RETRY_TIMEOUT);
    loop {
        let response = api::migrations(admin).bulk().response().await?;
        if response.status != 503 || !retry.again().await {
            return response.json();
        }
    }
}

pub async fn topics(admin: &str) -> Result<Topics> {
    api::topics(admin).bulk().await.map(Topics)
}

impl Ledger {
    /// The record is empty until the first [`Self::refresh`] or [`Self::act`].
    pub async fn new(admin: &str, name: &str) -> Result<Self> {
        let cluster = api::cluster(admin).await?;
        let mut nodes = node_tools::credentials::admin_list(admin).to_owned();
        for node in &cluster.nodes {
            nodes += &format!(",{}#{}", node.addresses.admin, cluster.cluster_id);
        }
        Ok(Self {
            name: name.to_owned(),
            nodes,
            node: RefCell::default(),
            fence: RefCell::new(Fence::None),
            record: RefCell::default(),
            others: RefCell::default(),
            refreshed: Cell::new((Instant::now(), 0)),
            turn: tokio::sync::Mutex::default(),
        })
    }

    pub fn record(&self) -> Rc<Migration> {
        self.record.borrow().clone()
    }

    pub fn others(&self) -> Rc<Vec<Migration>> {
        self.others.borrow().clone()
    }

    /// The admin addresses of all nodes.
    pub fn nodes(&self) -> &str {
        &self.nodes
    }

    pub fn refreshed_at(&self) -> Instant {
        self.refreshed.get().0
    }

    /// The cluster's time, in ms since 1970.
    pub fn now_ms(&self) -> i64 {
        let (at, cluster_ms) = self.refreshed.get();
        cluster_ms + at.elapsed().as_millis() as i64
    }

    pub fn note<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        notes::get(&self.record(), key)
    }

    pub async fn topics(&self) -> Result<Topics> {
        self.call(|node| api::topics(node).bulk()).await.map(Topics)
    }

    pub async fn groups(&self) -> Result<Vec<ConsumerGroup>> {
        let groups = self.call(|node| api::groups(node).bulk()).await?;
        Ok(groups.into_iter().map(|shown| shown.group).collect())
    }

    pub async fn refresh(&self) -> Result<()> {
        let _turn = self.turn.lock().await;
        let began = Cell::new(Instant::now());
        let request = |node: &str| {
            began.set(Instant::now());
            api::migrations(node)
        };
        let MigrationList { now_ms, mut migrations } = self.call(request).await?;
        let index = migrations.iter().position(|record| record.name == self.name).ok_or(Dismissed::Ended)?;
        let record = migrations.remove(index);
        let is_in_charge = match &*self.fence.borrow() {
            Fence::None => true,
            Fence::Epoch(epoch) => record.epoch == *epoch,
            Fence::Claim(claim) => record.note(notes::CLAIM) == Some(claim),
        };
        ensure!(is_in_charge, Dismissed::Replaced);
        self.record.replace(Rc::new(record));
        self.others.replace(Rc::new(migrations));
        self.refreshed.set((began.get(), now_ms));
        Ok(())
    }

    /// Returns the epoch after the action, or `None` if the action has ended the migration.
    pub async fn act(&self, action: MigrationAction, mut notes: Vec<NoteChange>) -> Result<Option<u64>> {
        let epoch = self.add_fence(&mut notes);
        let request = MigrationRequest { epoch, action, notes };
        let after = self.call(|node| api::change_migration(node, &self.name, &request)).await?;
        if after.is_some() {
            self.refresh().await?;
        }
        Ok(after.map(|record| record.epoch))
    }

    pub async fn save(&self, notes: Vec<NoteChange>) -> Result<()> {
        if notes.is_empty() { Ok(()) } else { self.report(notes, None).await }
    }

    /// Omits the notes that already have their value.
    pub async fn save_changed(&self, mut notes: Vec<NoteChange>) -> Result<()> {
        let record = self.record();
        notes.retain(|change| record.note(&change.key) != change.value.as_deref());
        self.save(notes).await
    }

    pub async fn report(&self, mut notes: Vec<NoteChange>, report: Option<RunReport>) -> Result<()> {
        let _turn = self.turn.lock().await;
        let request = ProgressRequest { epoch: self.add_fence(&mut notes), notes, report };
        self.call(|node| api::report_migration(node, &self.name, &request)).await?;

        let mut record = self.record.borrow_mut();
        let cached = Arc::make_mut(&mut Rc::make_mut(&mut record).notes);
        for NoteChange { key, value, .. } in request.notes {
            match value {
                Some(value) => cached.insert(key, value.into()),
                None => cached.remove(&key),
            };
        }
        Ok(())
    }

    /// Stops all copying of a log until the operator acts. Always returns an error, which ends the current session.
    pub async fn stop(&self, partition: &Partition, cause: StopCause, reason: &str) -> Result<()> {
        let Partition { log, index } = partition;
        let reason = format!("partition {index}: {reason}. {}", cause.remedy(log));
        self.save(vec![notes::set(notes::stop_key(log), &Stop { cause, reason: reason.clone() })]).await?;
        anyhow::bail!("the copy of {log} has stopped: {reason}")
    }

    /// Deletes mirrors with their notes.
    pub async fn abort(&self, logs: &BTreeMap<String, notes::LogEntry>) -> Result<()> {
        let record = self.record();
        let keys = record.notes.keys().filter(|key| notes::log_of(key).is_some_and(|log| logs.contains_key(log)));
        let topics = Some(logs.values().map(|entry| entry.topic.clone()).collect());
        self.act(MigrationAction::Abort { topics }, keys.map(notes::unset).collect()).await.map(drop)
    }

    pub fn change(&self, change: MirrorChange) -> MirrorStep {
        MirrorStep::Change { epoch: self.record().epoch, change }
    }

    pub async fn steps(&self, steps: Vec<PartitionStep>) -> Result<Vec<StepResult>> {
        if steps.is_empty() {
            return Ok(Vec::new());
        }
        let body = encode_steps(&steps);
        drop(steps);
        self.call(|node| api::send_migration_steps(node, &self.name).with_bytes(body.clone())).await
    }

    fn add_fence(&self, changes: &mut Vec<NoteChange>) -> Option<u64> {
        match &*self.fence.borrow() {
            Fence::None => None,
            Fence::Epoch(epoch) => Some(*epoch),
            Fence::Claim(claim) => {
                changes.insert(0, NoteChange::swap(notes::CLAIM, Some(claim.clone()), Some(claim.clone())));
                None
            }
        }
    }

    /// Repeats a request whose outcome is unknown.
    async fn call<T: DeserializeOwned>(&self, request: impl Fn(&str) -> Request<T>) -> Result<T> {
        let mut retry = Retry::SLOW.within(RETRY_TIMEOUT);
        loop {
            let response = Box::pin(async { request(&self.node().await?).response().await }).await;
            let is_transient = match &response {
                Ok(response) if response.status == 200 => return response.json(),
                Ok(response) => response.status == 503,
                Err(error) => error.is::<Unreachable>(),
            };
            self.node.take();
            if !is_transient || !retry.again().await {
                return response?.json();
            }
        }
    }

    async fn node(&self) -> Result<String> {
        if let Some(node) = self.node.borrow().clone() {
            return Ok(node);
        }
        let node = http::choose(&self.nodes).await?;
        self.node.replace(Some(node.clone()));
        Ok(node)
    }
}
