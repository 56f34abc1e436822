//! Restores a queue from a backup: declares the queue, and publishes the messages that were waiting in it.
//!
//! No client depends on the offsets of a queue, so the messages are appended like a publisher's, with their priority
//! and what remains of their delay and TTL. The queue is open to clients from its declaration on.
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use model::controller::Image;
use model::controller::security::Resource;
use model::controller::topology::{Queue, topic_name};
use node_base::message::BATCH_BYTES_MAX;
use node_cluster::Policies;
use node_cluster::access::{Caller, Write};
use node_delivery::StreamError;
use serde::{Deserialize, Serialize};
use storage::codec;
use wire::kafka::batch::{Batch, BatchError, NO_PRODUCER};

use super::{NotRestored, StreamRestore};
use crate::queues::{Declaration, Message, PublishError, PublishOptions, QueueDeclaration, TopologyFailure};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QueueRestoreRequest {
    /// The id of the cluster that `flotilla restore` has reached over the Kafka protocol.
    pub cluster_id: String,
    pub queue: QueueDeclaration,
    pub dry_run: bool,
    /// The restore has filled the topic of the queue's name, and the queue takes that topic over. A dry run ignores
    /// this, because the topic does not exist yet.
    #[serde(default)]
    pub takes_topic: bool,
}

/// Describes the queue that a restore has declared, or would declare in a dry run. The limits are those of the queue's
/// arguments and of this cluster's policy for the queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QueueRestorePlan {
    /// The name of the Kafka topic that stores the queue's messages.
    pub topic: String,
    /// The id of that topic, or `None` in a dry run.
    pub topic_id: Option<String>,
    pub message_ttl_ms: Option<i64>,
    pub expires_ms: Option<i64>,
    pub max_length: Option<i64>,
    pub max_length_bytes: Option<i64>,
}

impl QueueRestorePlan {
    /// Returns `None` if `image` lacks the queue's topic.
    fn of(image: &Image, queue: &Queue, dry_run: bool) -> Option<Self> {
        let limits = Policies::default().rules(image, queue).arguments;
        Some(Self {
            topic: image.topic_by_id(queue.topic)?.name.clone(),
            topic_id: (!dry_run).then(|| queue.topic.to_string()),
            message_ttl_ms: limits.message_ttl_ms,
            expires_ms: limits.expires_ms,
            max_length: limits.max_length,
            max_length_bytes: limits.max_length_bytes,
        })
    }
}

/// A message that was waiting in the backup. One step of a restore is a list of these.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestoredMessage {
    /// A record batch with one record and no producer id.
    pub batch: Vec<u8>,
    /// If a full queue rejects the message, the step fails only with [`PublishOptions::is_kept`].
    pub options: PublishOptions,
}

impl RestoredMessage {
    /// Returns `None` if the batch is not one that a queue's publisher could have sent.
    fn checked(self) -> Option<Message> {
        let batch = Batch::take(&mut Bytes::from(self.batch)).ok()?;
        batch.check_crc().ok()?;
        let records: Result<Vec<_>, BatchError> = batch.records(BATCH_BYTES_MAX).ok()?.take(2).collect();
        if records.ok()?.len() != 1 || batch.header().producer_id != NO_PRODUCER {
            return None;
        }
        Some(Message {
            batch: batch.bytes().clone(),
            options: self.options,
            unconfirmed: false,
            allows_duplicate: false,
        })
    }
}

impl StreamRestore {
    /// Validates a request to restore a queue from a backup and, unless it is a dry run, declares the queue.
    pub async fn begin_queue(
        &self,
        caller: &Caller,
        request: QueueRestoreRequest,
    ) -> Result<QueueRestorePlan, NotRestored> {
        let QueueRestoreRequest { cluster_id, queue, dry_run, takes_topic } = request;
        let (vhost, name) = (queue.vhost.clone(), queue.name.clone());
        self.cluster.access().authorize(caller, Write, Resource::topic(&topic_name(&vhost, &name)))?;
        let mut draft = self.draft_of(&cluster_id).await?;
        if takes_topic && !dry_run {
            return Box::pin(self.declare_on_topic(caller, &queue)).await;
        }
        self.check_free(&vhost, &name)?;

        let taken = || NotRestored::Taken(name.clone());
        let command = draft.declare(Declaration::Queue(queue)).map_err(TopologyFailure::Refused)?.ok_or_else(taken)?;
        self.topology.authorize_drafted(caller, &command)?;
        let image = draft.image();
        let drafted = image.topology.vhost(&vhost).and_then(|known| known.queue(&name)).ok_or_else(taken)?;
        if drafted.is_stream() {
            return Err(NotRestored::Unsuited(format!("the default queue type of vhost '{vhost}' is stream")));
        }

        if !dry_run {
            Box::pin(self.topology.commit_drafted(caller, &command)).await?;
            // A client may have declared the queue first, or created a topic that the declaration has adopted.
            if self.topology.queue(&vhost, &name).is_none_or(|queue| queue.topic != drafted.topic) {
                return Err(taken());
            }
        }

        QueueRestorePlan::of(image, drafted, dry_run).ok_or_else(taken)
    }

    async fn declare_on_topic(
        &self,
        caller: &Caller,
        queue: &QueueDeclaration,
    ) -> Result<QueueRestorePlan, NotRestored> {
        self.topology.convert_restored(caller, queue).await?;
        let declared = self.topology.queue(&queue.vhost, &queue.name);
        let plan = declared.and_then(|declared| QueueRestorePlan::of(&self.cluster.image(), &declared, false));
        plan.ok_or(NotRestored::Stream(StreamError::Deleted))
    }

    /// Publishes the messages of one step in order, and waits until all are committed. A repeated step stores them
    /// again.
    pub(super) async fn publish(&self, caller: &Caller, queue: &Arc<Queue>, step: &[u8]) -> Result<(), NotRestored> {
        self.cluster.check_disk_quota(queue.topic).map_err(PublishError::DiskQuota)?;
        let messages = codec::decode::<Vec<RestoredMessage>>(step, codec::LIMIT_MAX).ok();
        let messages: Option<Vec<Message>> =
            messages.and_then(|messages| messages.into_iter().map(RestoredMessage::checked).collect());

        let mut publishes = Vec::new();
        for message in messages.ok_or(NotRestored::Malformed)? {
            let queue = self.cluster.access().authorize(caller, Write, queue.clone())?;
            let is_kept = message.options.is_kept;
            let published = self.delivery.queues().publish_to(queue, message);
            publishes.push(async move {
                match published.await {
                    Err(PublishError::Rejected) if !is_kept => Ok(()),
                    outcome => outcome,
                }
            });
        }
        Ok(join_all(publishes).await.into_iter().collect::<Result<(), PublishError>>()?)
    }
}
