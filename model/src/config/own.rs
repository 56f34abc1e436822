//! The broker keys that Kafka does not have, in order of name.
//! Below the storage level of [`Key::checked_from`], apply stores a key as it stores any unknown name, and only the
//! proposer checks the value.

use super::Kind::Boolean;
use super::Rule::Any;
use super::Support::Honoured;
use super::{Key, key};

pub const CLASSIC_DELIVERY_COUNT: &str = "queue.classic.delivery.count.enable";
pub const RECLAIM_HISTORY: &str = "queue.history.reclaim.enable";
pub const THREE_FOR_TWO: &str = "three.replicas.for.two.enable";

#[rustfmt::skip]
pub const OWN_KEYS: &[Key] = &[
    key(CLASSIC_DELIVERY_COUNT, Boolean, "true", Any, Honoured,
        "Whether classic queues add the header x-delivery-count to a message that has failed, which RabbitMQ does only \
         in quorum queues. The default is false in a new cluster, and true in a cluster that was created below \
         storage.version 7."),
    key(RECLAIM_HISTORY, Boolean, "false", Any, Honoured,
        "Whether queue history (settled messages) is deleted, oldest first, when a disk is nearly full. The default is \
         true in a new cluster, and false in a cluster that was upgraded to storage.version 4."),
    key(THREE_FOR_TWO, Boolean, "false", Any, Honoured,
        "Whether a new topic gets three replicas when a replication factor of 2 is requested. If unset, the node \
         setting cluster.three_replicas_for_two applies."),
];
