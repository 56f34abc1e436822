//! What every run has in common: its timetable, its nodes, and the names of its topics, queues and consumer groups.
//! The nemesis, the workload and the checkers all read it, so it imports none of them.

use std::time::Duration;

/// When the faults begin: the cluster has formed and the topics exist.
pub const BEGIN_MS: u64 = 6_000;
/// When the last one is healed.
pub const HEAL_MS: u64 = 26_000;
/// The same moment.
pub const HEAL: Duration = Duration::from_millis(HEAL_MS);
/// How long after healing everything must be well, and how old a group must be to be asked.
pub const GRACE: Duration = Duration::from_secs(5);
/// Nobody begins anything after this; by then everything has been healed for a while.
pub const WORKLOAD_END: Duration = Duration::from_secs(34);

/// Founders of the cluster.
pub const NODES: u32 = 3;
/// Machines there are: node 4 joins when told.
pub const MACHINES: u32 = 4;
/// The node that was no founder.
pub const JOINER: u32 = 4;
/// The Kafka port of every node.
pub const KAFKA_PORT: u16 = 9092;
/// The AMQP port of every node, and who may log in.
pub const AMQP_PORT: u16 = 5672;
pub const AMQP_USER: &str = "sim:sim";

/// Name of node `id` as a turmoil host.
pub fn host(id: u32) -> String {
    format!("node{id}")
}

#[derive(Clone, Copy)]
pub struct Topic {
    pub name: &'static str,
    pub partitions: i32,
}

/// The topic of the idempotent producers.
pub const LEDGER: &str = "ledger";
/// The topic of the producers that do not retry.
pub const AUDIT: &str = "audit";
/// The compacted topic, which has clients of its own.
pub const TABLE: Topic = Topic { name: "table", partitions: 2 };
/// The topic that consumer groups read, which has clients of its own too.
pub const JOBS: Topic = Topic { name: "jobs", partitions: 3 };
/// The other two, with their numbers of partitions.
pub const TOPICS: [Topic; 2] = [Topic { name: LEDGER, partitions: 4 }, Topic { name: AUDIT, partitions: 2 }];
/// Bytes that retention leaves of each partition of the ledger; of the audit nothing goes but what is deleted.
pub const LEDGER_BYTES: u64 = 32 << 10;
/// How long tombstones are kept, ms: short, so that some go in a run.
pub const TOMBSTONE_MS: u64 = 4_000;
/// Where dead messages go.
pub const DEAD_LETTERS: &str = "graves";

/// A group of the workload.
#[derive(Clone, Copy)]
pub struct Group {
    /// Its id. The first two live in different shards.
    pub name: &'static str,
    /// What its members are.
    pub members: Members,
}

/// What the members of a group are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Members {
    /// Of the classic protocol, under a new id in each life.
    Dynamic,
    /// Of the classic protocol, under one instance id in all lives.
    Static,
    /// Of the consumer protocol (KIP-848).
    Modern,
}

/// Every group.
pub const GROUPS: [Group; 3] = [
    Group { name: "roaming", members: Members::Dynamic },
    Group { name: "resident", members: Members::Static },
    Group { name: "modern", members: Members::Modern },
];
