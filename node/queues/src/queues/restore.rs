//! Restores a RabbitMQ, Redis or JetStream stream, or a NATS key-value bucket, from a backup, for `flotilla restore`
//! (ADR 018).
//!
//! Producing the records to a topic is not enough for these streams: clients also depend on their offsets, entry ids
//! and other replicated state. [`StreamRestore::begin`] therefore creates a new stream, and puts its log into a loading
//! state in which it rejects publishers. The command then calls [`StreamRestore::advance`] with each chunk of records,
//! and finally with the rest of the stream's state, which opens the stream to clients. `strings` restores Redis string
//! keys (`SET`, `GET`), which all share one internal log, and `queue` restores a queue.
//!
//! A restore never changes an existing stream. A new JetStream stream starts to listen on its NATS subjects only once
//! it is in the loading state. If a client writes to the new stream before the load begins, the restore fails. An
//! interrupted restore leaves the stream in the loading state.
mod queue;
mod strings;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use model::controller::security::Resource;
use model::controller::topology::{LogKind, PutStream, Queue, TopologyChange, check_retention, topic_name};
use model::controller::{Command, ConfigOp, ConfigResource, Image, IncrementalAlterConfigs, IncrementalChange, OpKind};
use model::named::Named;
use model::stream::Outline;
use model::{TopicId, subject};
use node_cluster::access::{Caller, Forbidden, Permit, Run, Write};
use node_cluster::{Cluster, Policies};
use node_delivery::{Delivery, LoadStep, StreamError, StreamHandle};
use serde::{Deserialize, Serialize};

pub use self::queue::{QueueRestorePlan, QueueRestoreRequest, RestoredMessage};
use super::{
    Declaration, Draft, PublishError, QueueDeclaration, QueueTopology, StreamDeclaration, StreamLogs, TopologyFailure,
};

/// The definition of a stream to restore. A node that does not know the first variant rejects it, and so never creates
/// a Redis stream in its place.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoredStream {
    Rabbitmq(QueueDeclaration),
    #[serde(untagged)]
    RedisOrNats(StreamDeclaration),
}

impl RestoredStream {
    /// Returns `None` for a queue, and for a RabbitMQ stream that was declared on an existing topic.
    pub fn of(image: &Image, log: &Queue) -> Option<Self> {
        if log.kind() == LogKind::RabbitStream {
            return log.made_topic.then(|| Self::Rabbitmq(QueueDeclaration::of(log)));
        }
        StreamDeclaration::of(image, log).map(Self::RedisOrNats)
    }

    pub fn vhost(&self) -> &str {
        match self {
            Self::Rabbitmq(stream) => &stream.vhost,
            Self::RedisOrNats(stream) => &stream.vhost,
        }
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Rabbitmq(stream) => &stream.name,
            Self::RedisOrNats(stream) => &stream.name,
        }
    }

    pub fn kind(&self) -> LogKind {
        match self {
            Self::Rabbitmq(_) => LogKind::RabbitStream,
            Self::RedisOrNats(stream) => stream.kind(),
        }
    }

    pub fn is_strings(&self) -> bool {
        self.kind() == LogKind::RedisStrings
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The id of the cluster that `flotilla restore` has reached over the Kafka protocol. The restore fails if this
    /// node belongs to a different cluster.
    pub cluster_id: String,
    pub stream: RestoredStream,
    pub outline: Outline,
    /// The configs that decide what the stream's topic deletes. A stream that is sealed or has `deny_purge` accepts a
    /// shorter retention in no later request.
    #[serde(default)]
    pub retention: BTreeMap<String, String>,
    pub dry_run: bool,
}

/// Describes the stream that a restore has created, or would create in a dry run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestorePlan {
    /// The name of the Kafka topic that stores the restored stream's records.
    pub topic: String,
    /// The id of the topic that was created for the restored stream, or `None` in a dry run.
    pub topic_id: Option<String>,
    /// The NATS subjects that the restored stream does not get, because they overlap the subjects of an existing
    /// stream. Maps each such subject to the name of that existing stream.
    pub unbound: BTreeMap<String, String>,
    /// The age at which the restored stream's limits or its policy delete messages.
    pub max_age_ms: Option<i64>,
    /// The size beyond which the restored stream's arguments or its policy delete messages.
    #[serde(default)]
    pub max_bytes: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
pub enum NotRestored {
    /// This cluster cannot recreate the backup as a stream or a queue, for example because the virtual host is
    /// missing. Nothing has changed, and the records can still be restored as a plain Kafka topic.
    #[error("{0}")]
    Unsuited(String),
    #[error("{0} already exists, and a restore writes only to a new stream or queue")]
    Taken(String),
    #[error(
        "the cluster already contains Redis strings, and a restore cannot replace or merge keys: delete all Redis \
         strings first"
    )]
    StringsExist,
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    #[error(transparent)]
    Topology(#[from] TopologyFailure),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error("the step is not a list of messages")]
    Malformed,
}

/// Recreates a stream or a NATS key-value bucket from a backup, with its original offsets and entry ids, or a queue
/// with its waiting messages.
#[derive(Clone)]
pub struct StreamRestore {
    cluster: Cluster,
    delivery: Delivery,
    topology: QueueTopology,
    streams: StreamLogs,
}

impl StreamRestore {
    pub(crate) fn new(cluster: Cluster, delivery: Delivery, topology: QueueTopology, streams: StreamLogs) -> Self {
        Self { cluster, delivery, topology, streams }
    }

    /// Validates a request to restore a stream from a backup and, unless it is a dry run, creates the empty stream. The
    /// stream rejects publishers until the whole backup has been loaded.
    pub async fn begin(&self, caller: &Caller, request: RestoreRequest) -> Result<RestorePlan, NotRestored> {
        let RestoreRequest { cluster_id, stream, outline, retention, dry_run } = request;
        let (vhost, name, kind) = (stream.vhost().to_owned(), stream.name().to_owned(), stream.kind());
        let topic = topic_name(&vhost, &name);
        self.cluster.access().authorize(caller, Write, Resource::topic(&topic))?;

        let mut draft = self.draft_of(&cluster_id).await?;
        let mut plan =
            RestorePlan { topic, topic_id: None, unbound: BTreeMap::new(), max_age_ms: None, max_bytes: None };
        if stream.is_strings() {
            self.cluster.access().authorize(caller, Run, Resource::CLUSTER)?;
            let topic_id = Box::pin(self.begin_strings(outline, dry_run)).await?.map(|id| id.to_string());
            return Ok(RestorePlan { topic: name, topic_id, ..plan });
        }
        self.check_free(&vhost, &name)?;

        let declaration = match stream {
            RestoredStream::Rabbitmq(stream) => Declaration::Queue(stream),
            RestoredStream::RedisOrNats(mut stream) => {
                plan.unbound = give_up_subjects(&mut stream, draft.image());
                Declaration::Stream(stream)
            }
        };
        let command = draft.declare(declaration).map_err(TopologyFailure::Refused)?;
        let command = command.ok_or_else(|| NotRestored::Taken(name.clone()))?;
        self.topology.authorize_drafted(caller, &command)?;

        let image = draft.image();
        let drafted = image.topology.vhost(&vhost).and_then(|known| known.queue(&name));
        if drafted.is_some_and(|drafted| !drafted.is_stream()) {
            return Err(NotRestored::Unsuited(format!("the declaration would create a queue, not a {kind}")));
        }
        let topic = drafted.and_then(|queue| image.topic_by_id(queue.topic)).ok_or(StreamError::Deleted)?;
        let limits = Policies::default().retention(image, topic, None);
        plan.topic.clone_from(&topic.name);
        plan.max_age_ms = limits.ms;
        plan.max_bytes = limits.bytes;
        if !dry_run {
            let id = Box::pin(self.create_loading(caller, command.change, &vhost, &name, outline)).await?;
            Box::pin(self.set_protected_retention(caller, id, retention)).await?;
            plan.topic_id = Some(id.to_string());
        }
        Ok(plan)
    }

    /// Gives a protected stream that is still loading the retention that it had in the backup. The command sets the
    /// configs of every other stream itself.
    async fn set_protected_retention(
        &self,
        caller: &Caller,
        topic: TopicId,
        retention: BTreeMap<String, String>,
    ) -> Result<(), NotRestored> {
        let image = self.cluster.image();
        let name = image.topic_by_id(topic).ok_or(StreamError::Deleted)?.name.clone();
        let ops = retention.into_iter().map(|(key, value)| ConfigOp { key, kind: OpKind::Set, value: Some(value) });
        let changes = vec![IncrementalChange { resource: ConfigResource::Topic(name), ops: ops.collect() }];
        let command = Command::IncrementalAlterConfigs(IncrementalAlterConfigs { changes, validate_only: false });
        if check_retention(&image, &command).is_ok() {
            return Ok(());
        }

        // If the controller rejects a value, the command learns that when it sets all configs of the topic.
        let permit = self.cluster.access().authorize(caller, Run, command)?;
        let reply = self.cluster.metadata().control(permit).await.map_err(TopologyFailure::from)?;
        self.cluster.metadata().await_on_all_nodes(reply.version).await;
        Ok(())
    }

    /// Returns an up-to-date draft of the metadata, if this node belongs to the cluster with this id.
    async fn draft_of(&self, cluster_id: &str) -> Result<Draft, NotRestored> {
        let draft = self.topology.draft().await?;
        if draft.image().cluster_id != cluster_id {
            return Err(NotRestored::Unsuited("--admin and --bootstrap point to different clusters".to_owned()));
        }
        Ok(draft)
    }

    /// Checks that the virtual host exists, and that no queue, stream or topic has the name.
    fn check_free(&self, vhost: &str, name: &str) -> Result<(), NotRestored> {
        if !self.topology.has_vhost(vhost) {
            return Err(NotRestored::Unsuited(format!("the cluster has no vhost '{vhost}'")));
        }
        if self.topology.queue(vhost, name).is_some() || self.cluster.image().would_take_topic(vhost, name) {
            return Err(NotRestored::Taken(name.to_owned()));
        }
        Ok(())
    }

    /// Creates the stream to restore, and makes its log reject publishers while the backup is loaded. Returns the id of
    /// the stream's topic.
    async fn create_loading(
        &self,
        caller: &Caller,
        mut creation: TopologyChange,
        vhost: &str,
        name: &str,
        outline: Outline,
    ) -> Result<TopicId, NotRestored> {
        // A backup can be loaded only into a stream that has never been written to. So create a JetStream stream
        // without NATS subjects, where no published message can reach it, and add the subjects once it rejects
        // publishers.
        let mut listening: Option<PutStream> = None;
        if let TopologyChange::PutStream(Named(put)) = &mut creation {
            listening = Some(put.clone());
            put.stream.subjects.clear();
        }
        self.topology.change(caller, vhost, creation).await?;

        let queue = self.topology.queue(vhost, name).ok_or(StreamError::Deleted)?;
        self.begin_load(&queue, outline).await?;

        if let Some(mut put) = listening {
            put.stream.limits.version += 1;
            self.topology.change(&Caller::owner(), vhost, TopologyChange::PutStream(Named(put))).await?;
        }
        Ok(queue.topic)
    }

    async fn begin_load(&self, queue: &Arc<Queue>, outline: Outline) -> Result<(), NotRestored> {
        let stream = Permit::node(StreamHandle::from_queue(queue.clone()));
        match self.delivery.streams().load(&stream, storage::codec::encode(&LoadStep::Begin(Named(outline)))).await {
            // A backup can be loaded only into a stream that has never been written to, so this rejection means that a
            // client wrote to the new stream first.
            Err(StreamError::Refused(_)) => Err(NotRestored::Taken(queue.name.clone())),
            begun => Ok(begun?),
        }
    }

    /// Loads the next part of a backup, such as a chunk of records, into the stream or queue that is being restored.
    /// Its topic id identifies it, so that a delayed request cannot reach a later one of the same name.
    pub async fn advance(&self, caller: &Caller, topic: TopicId, step: Bytes) -> Result<(), NotRestored> {
        let queue = self.cluster.image().queue_of_topic(topic).cloned().ok_or(StreamError::Deleted)?;
        if !queue.is_stream() {
            return self.publish(caller, &queue, &step).await;
        }
        let stream = self.cluster.access().authorize(caller, Write, StreamHandle::from_queue(queue))?;
        Ok(self.delivery.streams().load(&stream, step).await?)
    }
}

/// Removes from a stream to be restored the NATS subjects that overlap those of an existing stream, because a subject
/// can belong to only one stream. Returns each removed subject with the name of the existing stream.
fn give_up_subjects(stream: &mut StreamDeclaration, image: &Image) -> BTreeMap<String, String> {
    let mut unbound = BTreeMap::new();
    let Some(rules) = &mut stream.rules else { return unbound };
    for (queue, other) in image.streams().subject_streams(&stream.vhost) {
        let is_shared = |own: &&String| other.subjects.iter().any(|known| subject::overlap(known, own));
        unbound.extend(rules.subjects.iter().filter(is_shared).map(|own| (own.clone(), queue.name.clone())));
    }
    rules.subjects.retain(|own| !unbound.contains_key(own));
    unbound
}
