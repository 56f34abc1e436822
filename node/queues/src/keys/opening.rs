//! Opens the log of a command that can create its stream: XADD, and XGROUP CREATE with MKSTREAM.
//!
//! A Kafka client creates a topic merely by asking for its name. If such a topic never had a record, the command makes
//! it a Redis stream (`queues/streams/adoption.rs`), as if the Redis client had come first.
use model::controller::security::Operation;
use node_cluster::access::{Action, Caller, Permit, Write};
use node_delivery::StreamHandle;

use super::{Keys, StringKey};
use crate::queues::KeyError;

impl Keys {
    /// Returns the log that `key` names, after making an unused automatic topic a Redis stream. With `may_create`, a
    /// missing stream is created; `None` then means that another client has deleted the stream again.
    pub async fn open_stream<A: Action>(
        &self,
        caller: &Caller,
        action: A,
        key: &str,
        may_create: bool,
    ) -> Result<Option<Permit<A, StreamHandle>>, KeyError> {
        let logs = self.queues.streams();
        if may_create && logs.stream_for(caller, action, key)?.is_none() {
            // The creation also succeeds if a Kafka client has just created the topic.
            logs.create(caller, key).await?;
        }

        match logs.stream_for(caller, action, key)? {
            Some(topic) if topic.queue().is_partition() => {
                Box::pin(self.adopt_if_unused(caller, &topic)).await?;
                // Even if this call has changed nothing, another client may have made the topic a stream meanwhile.
                logs.stream_for(caller, action, key)
            }
            found => Ok(found),
        }
    }

    /// Returns the log that `key` names if an entry can be appended at once. Otherwise the caller must use
    /// [`Self::open_stream`], which also reports errors.
    pub fn ready_stream(&self, caller: &Caller, key: &str) -> Option<Permit<Write, StreamHandle>> {
        let logs = self.queues.streams();
        logs.stream_for(caller, Write, key).ok().flatten().filter(|log| !logs.may_be_unused_topic(log))
    }

    /// The topic stays a topic if a string has its name, because a stream would hide the string from DEL and EXPIRE.
    async fn adopt_if_unused(&self, caller: &Caller, topic: &StreamHandle) -> Result<(), KeyError> {
        let logs = self.queues.streams();
        if logs.may_be_unused_topic(topic)
            && logs.confirm_unused(topic).await?
            && !self.gains_by_adoption(caller, topic)
            && self.find_string(topic.name(), false).await?.is_none()
        {
            logs.adopt(caller, topic).await?;
        }
        Ok(())
    }

    /// Whether an ACL for the streams of `/` would give the caller a permission that it lacks on `topic`. The caller
    /// must not gain access to the records that Kafka producers write later.
    fn gains_by_adoption(&self, caller: &Caller, topic: &StreamHandle) -> bool {
        let key = StringKey(topic.name());
        [Operation::Read, Operation::Write, Operation::Delete]
            .into_iter()
            .any(|operation| self.access.may(caller, operation, &key) && !self.access.may(caller, operation, topic))
    }
}
