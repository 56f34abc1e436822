//! Checks the disk quotas of a message's target queues before the message's body is read.
//!
//! A publisher without confirms would not notice that its message was rejected. Its connection therefore stops reading
//! until this check passes, and the quotas are not checked again when the message is sent.
use model::controller::security::{Operation, Resource};
use model::exchange::Routed;
use model::planted::{self, Bug};
use node_base::DiskQuotaReached;
use node_base::message::{key_text, keys_in};
use node_cluster::access::Caller;
use wire::amqp::{RawProperties, ShortStr};

use crate::queues::Queues;
use crate::queues::headers::MessageHeaders;

/// The parts of a message that determine its target queues. They arrive before the body.
pub struct PublishEnvelope {
    pub exchange: ShortStr,
    pub routing_key: ShortStr,
    pub properties: RawProperties,
}

impl PublishEnvelope {
    /// Routes the message, and checks the disk quota of each target queue. The check passes if the exchange does not
    /// exist or the caller may not write to it, because [`Queues::admit`] rejects such a message later.
    ///
    /// # Errors
    /// One of the message's queues has reached its disk quota.
    pub fn check_disk_quotas(&self, queues: &Queues, caller: &Caller, vhost: &str) -> Result<(), DiskQuotaReached> {
        let exchange = self.exchange.to_string_lossy();
        let is_allowed = queues.access().may(caller, Operation::Write, &Resource::exchange(vhost, &exchange));
        if !is_allowed || planted::is(Bug::DiskQuotaDrops) {
            return Ok(());
        }

        let headers = MessageHeaders(self.properties.read());
        let keys = [vec![self.routing_key.clone()], keys_in(&headers.0, "CC"), keys_in(&headers.0, "BCC")].concat();
        let keys: Vec<_> = keys.iter().map(key_text).collect();
        let keys: Vec<&str> = keys.iter().map(AsRef::as_ref).collect();
        let routed = Routed { keys: &keys, headers: &headers, waits: false };
        let route = queues.topology().route(vhost, &exchange, &routed).unwrap_or_default();
        route.queues.iter().chain(&route.late).try_for_each(|queue| queues.check_disk_quota(queue.topic))
    }
}
