//! Makes a topic a Redis stream if a Kafka client has created it automatically, and it never had a record.
//!
//! The topic's leader says whether the log has had a record, and the controller then changes the topic's kind. The log
//! stays the same. A Kafka record that arrives between the two steps is kept, as if the stream had been created first.
//! A node remembers each topic that has had a record, so it asks the leader once and not for each entry.
use model::controller::security::{Operation, Resource};
use model::controller::topology::{DEFAULT_VHOST, TopologyChange};
use node_cluster::access::{Caller, Create, Permit};
use node_delivery::{StreamError, StreamHandle};

use super::{KeyError, StreamLogs};

impl StreamLogs {
    /// Whether `log` is an automatically created topic that, as far as this node knows, never had a record.
    pub(crate) fn may_be_unused_topic(&self, log: &StreamHandle) -> bool {
        let topic = log.queue().topic;
        log.queue().is_partition()
            && self.cluster.image().streams().is_adoptable(topic)
            && !self.used_topics.lock().contains(&topic)
    }

    /// Asks the topic's leader whether the topic never had a record. A deleted topic does not count as unused.
    pub(crate) async fn confirm_unused(&self, topic: &StreamHandle) -> Result<bool, StreamError> {
        let has_had_records = match self.delivery.streams().has_had_records(&Permit::node(topic.clone())).await {
            Err(StreamError::Deleted) => return Ok(false),
            answer => answer?,
        };
        if !has_had_records {
            return Ok(true);
        }

        // The records may be the first entries of a stream that another node has just made of the topic.
        let _or_it_counts_as_a_topic = self.cluster.check_image_now().await;
        let image = self.cluster.image();
        let mut used = self.used_topics.lock();
        used.retain(|id| image.topic_by_id(*id).is_some());
        used.insert(topic.queue().topic);
        Ok(false)
    }

    /// Makes an unused topic a Redis stream. The topic stays as it is if the caller could not have created it, or if it
    /// has meanwhile been put to use, for example by a queue.
    pub(crate) async fn adopt(&self, caller: &Caller, topic: &StreamHandle) -> Result<(), KeyError> {
        let access = self.cluster.access();
        let resource = Resource::topic(topic.name());
        if !access.may(caller, Operation::Create, &resource) {
            return Ok(());
        }
        // In the authorization mode `Watch`, this lists the permission if it is missing.
        access.authorize(caller, Create, resource)?;
        access.throttle_of(caller).mutate().await;

        let change = TopologyChange::AdoptAsRedisStream(topic.queue().topic);
        Ok(self.topology.change(&Caller::owner(), DEFAULT_VHOST, change).await?)
    }
}
