//! Checks a message's target queues before the message's body is read: their disk quotas, and whether they are offline.
//!
//! A publisher without confirms would not notice that its message was rejected. The server therefore stops reading from
//! the publisher's connection until the queues are below their quotas, and does not check the quotas again when it
//! sends the message to the queues.
use std::sync::Arc;

use model::controller::security::{Operation, Resource};
use model::controller::topology::{Queue, Route};
use model::exchange::Routed;
use model::planted::{self, Bug};
use node_base::message::{key_text, keys_in};
use node_cluster::DiskQuotaReached;
use node_cluster::access::Caller;
use wire::amqp::{RawProperties, ShortStr};

use crate::queues::Queues;
use crate::queues::headers::MessageHeaders;

/// A published message's exchange, routing key and properties. AMQP sends them before the body, and they are enough to
/// find the message's target queues.
pub struct PublishEnvelope {
    pub exchange: ShortStr,
    pub routing_key: ShortStr,
    pub properties: RawProperties,
}

impl PublishEnvelope {
    /// Checks the disk quota of each queue to which a message would be routed. The check passes if the exchange does
    /// not exist or the client may not write to it, because the message is then rejected later, when it is validated.
    ///
    /// # Errors
    /// One of the message's queues has reached its disk quota.
    pub fn check_disk_quotas(&self, queues: &Queues, caller: &Caller, vhost: &str) -> Result<(), DiskQuotaReached> {
        if planted::is(Bug::DiskQuotaDrops) {
            return Ok(());
        }
        self.targets(queues, caller, vhost).iter().try_for_each(|queue| queues.check_disk_quota(queue.topic))
    }

    /// Returns the queues to which the message would be routed, if the client may publish it.
    pub fn targets(&self, queues: &Queues, caller: &Caller, vhost: &str) -> Vec<Arc<Queue>> {
        let exchange = self.exchange.to_string_lossy();
        if !queues.access().may(caller, Operation::Write, &Resource::exchange(vhost, &exchange)) {
            return Vec::new();
        }

        let headers = MessageHeaders(self.properties.read());
        let keys = [vec![self.routing_key.clone()], keys_in(&headers.0, "CC"), keys_in(&headers.0, "BCC")].concat();
        let keys: Vec<_> = keys.iter().map(key_text).collect();
        let keys: Vec<&str> = keys.iter().map(AsRef::as_ref).collect();
        let routed = Routed { keys: &keys, headers: &headers, waits: false };
        let Route { queues: mut targets, late } =
            queues.topology().route(vhost, &exchange, &routed).unwrap_or_default();
        targets.extend(late);
        targets
    }
}
