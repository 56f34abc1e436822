//! Finds, creates and deletes the logs that store Redis keys.
//!
//! Redis clients name a stream by a key, have no virtual hosts, and are authorized by Kafka's ACLs. [`StreamLogs`]
//! resolves a key to the stream or queue of that name in the virtual host `/`, or else to a topic of that name with one
//! partition. It creates and deletes streams through `QueueTopology`; `node_delivery` reads and writes their entries.
//! Redis strings do not have a log each: `strings` manages the one internal log that stores all string keys (`SET`,
//! `GET`). `adoption` makes an automatically created topic a Redis stream.
//!
//! Lookups read this node's copy of the cluster metadata, which may lag behind the controller. Creations and deletions
//! fail if the controller is unreachable. If two clients create the same key concurrently, both succeed and use the
//! same stream.
mod adoption;
pub(super) mod strings;

use std::collections::BTreeSet;
use std::sync::Arc;

use model::controller::security::Resource;
use model::controller::topology::{DEFAULT_VHOST, LogOperation, NewStream, Origin, TopologyChange};
use model::limits::{STRING_KEY_BYTES_MAX, STRING_VALUE_BYTES_MAX};
use model::{PartitionIndex, TopicId};
use node_cluster::access::{Action, Caller, Create, Delete, Forbidden, Permit};
use node_cluster::log::Log;
use node_cluster::{Cluster, random_topic_id};
use node_delivery::{Delivery, StreamError, StreamHandle};
use parking_lot::Mutex;

use super::{QueueTopology, TopologyFailure};

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum KeyError {
    #[error("topic {0} has several partitions, or is internal; only a topic of one partition can be used as a stream")]
    NoStream(String),
    /// The Redis key holds a different type than the command expects, as with `GET` on a stream. The text is that of
    /// Redis' error `WRONGTYPE`.
    #[error("Operation against a key holding the wrong kind of value")]
    WrongType,
    #[error(
        "a string's key must be at most {} bytes long, and its value at most {} bytes",
        STRING_KEY_BYTES_MAX,
        STRING_VALUE_BYTES_MAX
    )]
    TooLong,
    #[error(
        "the cluster has reached its storage limit for strings, and does not evict keys: delete some keys, or give \
         them a shorter TTL"
    )]
    Full,
    #[error("other clients keep changing the key concurrently; try again")]
    Contended,
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Topology(#[from] TopologyFailure),
}

/// Finds, creates and deletes the replicated logs that store Redis data: one log for each Redis stream, and one shared
/// log for all string keys.
#[derive(Clone)]
pub struct StreamLogs {
    cluster: Cluster,
    log: Log,
    delivery: Delivery,
    topology: QueueTopology,
    /// The automatically created topics of which this node knows that they have had a record.
    used_topics: Arc<Mutex<BTreeSet<TopicId>>>,
}

impl StreamLogs {
    pub(crate) fn new(cluster: Cluster, log: Log, delivery: Delivery, topology: QueueTopology) -> Self {
        Self { cluster, log, delivery, topology, used_topics: Arc::default() }
    }

    /// Looks up the stream that a Redis key names, and checks that the caller may perform `action` on it. The
    /// permission is checked even if the key does not exist, so that an unauthorized caller cannot learn which keys
    /// exist.
    pub fn stream_for<A: Action>(
        &self,
        caller: &Caller,
        action: A,
        key: &str,
    ) -> Result<Option<Permit<A, StreamHandle>>, KeyError> {
        match self.get(key) {
            Ok(Some(stream)) => Ok(Some(self.cluster.access().authorize(caller, action, stream)?)),
            absent => {
                self.cluster.access().authorize(caller, action, Resource::topic(key).in_vhost(DEFAULT_VHOST))?;
                absent.map(|_| None)
            }
        }
    }

    /// Looks up the stream, queue or topic that a Redis key names in this node's copy of the cluster metadata, without
    /// checking permissions. Fails if the key names an internal topic or a topic with several partitions.
    pub fn get(&self, key: &str) -> Result<Option<StreamHandle>, KeyError> {
        if let Some(queue) = self.topology.queue(DEFAULT_VHOST, key) {
            return Ok(Some(StreamHandle::from_queue(queue)));
        }
        let image = self.cluster.image();
        let Some(topic) = image.topic(key) else { return Ok(None) };
        let stream =
            StreamHandle::of_partition(&image, topic, PartitionIndex(0)).filter(|_| topic.partitions.len() == 1);
        stream.map(Some).ok_or_else(|| KeyError::NoStream(key.to_owned()))
    }

    /// Like [`Self::get`], but finds only a stream that is one of Redis' own keys, and no log of another protocol.
    pub fn redis_stream(&self, key: &str) -> Option<StreamHandle> {
        let log = self.get(key).ok().flatten()?;
        self.cluster.image.borrow().allows(log.queue(), LogOperation::RedisKey).then_some(log)
    }

    /// Lists every log that a Redis key can name: the streams and queues of the virtual host `/`, and the plain topics
    /// with one partition.
    pub fn list(&self) -> Vec<StreamHandle> {
        let image = self.cluster.image();
        let single = image.visible_topics().filter(|topic| topic.partitions.len() == 1);
        let streams = single.filter_map(|topic| StreamHandle::of_partition(&image, topic, PartitionIndex(0)));
        streams.filter(|stream| stream.queue().vhost == DEFAULT_VHOST).collect()
    }

    /// Creates a Redis stream. Succeeds without a change if the key already names a stream, a queue or a topic.
    pub async fn create(&self, caller: &Caller, key: &str) -> Result<(), KeyError> {
        self.cluster.access().authorize(caller, Create, Resource::topic(key).in_vhost(DEFAULT_VHOST))?;
        self.cluster.access().throttle_of(caller).mutate().await;

        let new = NewStream::of_own_topic(key, random_topic_id(), Origin::Redis);
        match self.topology.change(&Caller::owner(), DEFAULT_VHOST, TopologyChange::DeclareStream(new)).await {
            Err(TopologyFailure::Refused(_)) if !matches!(self.get(key), Ok(None)) => Ok(()),
            created => Ok(created?),
        }
    }

    /// Deletes a stream for a Redis client, including its consumer groups. A newer stream of the same name is not
    /// affected. Fails for a log that another protocol created.
    pub async fn delete(&self, caller: &Caller, stream: &Permit<Delete, StreamHandle>) -> Result<(), KeyError> {
        self.cluster.access().throttle_of(caller).mutate().await;
        self.delivery.streams().check_kind(stream, LogOperation::RedisDelete)?;
        Ok(self.topology.delete_this_queue(&Permit::node(stream.queue().clone())).await?)
    }
}
