//! The broker keys that Kafka does not have, in order of name.
//! Below the storage level of [`Key::checked_from`], apply stores a key as it stores any unknown name, and only the
//! proposer checks the value.

use super::Kind::{Boolean, Long};
use super::Rule::{Any, Range};
use super::Support::Honoured;
use super::{Key, key};

pub const AUTOMATION: &str = "automation.enable";
pub const CLASSIC_DELIVERY_COUNT: &str = "queue.classic.delivery.count.enable";
pub const RECLAIM_HISTORY: &str = "queue.history.reclaim.enable";
pub const REBALANCE_AFTER: &str = "rebalance.after.ms";
pub const REPAIR_AFTER: &str = "repair.after.ms";
pub const THREE_FOR_TWO: &str = "three.replicas.for.two.enable";

#[rustfmt::skip]
pub const OWN_KEYS: &[Key] = &[
    key(AUTOMATION, Boolean, "false", Any, Honoured,
        "Whether the cluster rebuilds the replicas of a lost node, gives a new node its share, and adds and replaces \
         voters of the controller. The default is true in a new cluster, and false in a cluster that was created below \
         storage.version 7. Only the cluster-wide value applies."),
    key(CLASSIC_DELIVERY_COUNT, Boolean, "true", Any, Honoured,
        "Whether classic queues add the header x-delivery-count to a message that has failed, which RabbitMQ does only \
         in quorum queues. The default is false in a new cluster, and true in a cluster that was created below \
         storage.version 7."),
    key(RECLAIM_HISTORY, Boolean, "false", Any, Honoured,
        "Whether queue history (settled messages) is deleted, oldest first, when a disk is nearly full. The default is \
         true in a new cluster, and false in a cluster that was upgraded to storage.version 4."),
    key(REBALANCE_AFTER, Long, "600000", Range(1_000, i64::MAX), Honoured,
        "How long a new node must be healthy before it automatically receives its share of the replicas, in \
         milliseconds. Only the cluster-wide value applies."),
    key(REPAIR_AFTER, Long, "900000", Range(1_000, i64::MAX), Honoured,
        "How long a node must be down before its replicas are automatically rebuilt on other nodes, in milliseconds. \
         Only the cluster-wide value applies."),
    key(THREE_FOR_TWO, Boolean, "false", Any, Honoured,
        "Whether a new topic gets three replicas when a replication factor of 2 is requested. If unset, the node \
         setting cluster.three_replicas_for_two applies."),
];
