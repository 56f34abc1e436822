//! The constants that decide the cost of a lifecycle run, and how long its operators and checkers wait.

use std::ops::Range;
use std::time::Duration;

// Cost. A run spends most of its time on ticks and on heartbeats.

/// A packet takes two ticks from one process to another, and a Raft group needs round trips below 390 ms.
pub const TICK_MS: u64 = 10;
/// One seed in this many waits until an operation gives up a lost target, with coarser ticks and no workload.
pub const LONG_WAIT_EVERY: u64 = 30;
/// Every so many seeds, a recovery finds only a half-made copy of a partition.
pub const HALF_MADE_COPY_EVERY: u64 = 47;
pub const LONG_WAIT_TICK_MS: u64 = 20;
/// Twice the product's defaults, which halves the number of heartbeats.
pub const NODE_HEARTBEAT: Duration = Duration::from_millis(200);
pub const NODE_DEAD_AFTER: Duration = Duration::from_secs(1);
/// Idle partitions sleep, and those of the workload stay awake.
pub const QUIESCE_AFTER: Duration = Duration::from_secs(2);
/// How often a waiting action or a checker samples the nodes.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

// Schedules.

/// Scenarios start until this time, with these gaps. Most last longer than a gap, so they overlap.
pub const SCENARIOS_END_MS: u64 = 26_000;
pub const SCENARIO_GAP_MS: Range<u64> = 1_000..10_000;
/// With as much jitter and two ticks, the largest delay gives a one-way latency of up to 80 ms.
pub const LINK_DELAYS_MS: [u64; 4] = [0, 0, 10, 30];
pub const NODES_MAX: usize = 7;
/// The hosts beside the initial nodes, for joins, clones and changed addresses.
pub const SPARE_HOSTS: u32 = 3;
/// The values of `repair.after.ms` and `rebalance.after.ms`. Some outages are shorter, and some longer.
pub const REPAIR_AFTER_MS: Range<u64> = 4_000..9_000;
pub const REBALANCE_AFTER_MS: Range<u64> = 2_000..5_000;
/// Two events count as a pair if the second begins within this time of the end of the first.
pub const AFTERMATH: Duration = Duration::from_secs(3);

// Workload and disks.

/// The mean time between two writes to one log.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(800);
/// Every new topic is another Raft group, so a run creates few.
pub const TOPIC_INTERVAL: Duration = Duration::from_secs(8);
pub const TOPICS_MAX: usize = 4;
/// The ballast is a topic of large records that only the setup writes. It gives moves something to copy.
pub const BALLAST_PARTITIONS: i32 = 3;
pub const BALLAST_RECORDS: usize = 4;
pub const BALLAST_RECORD_BYTES: usize = 24 << 10;
/// One append carries only some of this many records.
pub const LARGE_BALLAST_RECORDS: usize = 100;
/// At this rate, the copy of a ballast partition takes about five seconds.
pub const THROTTLE_BYTES_PER_SECOND: u64 = 20 << 10;
/// Smaller than a ballast record, so that reads reach the disk and its bad sectors.
pub const TAIL_CACHE_BYTES: usize = 16 << 10;
/// More entries than one append carries, so that a joining node sees an old version of the metadata first.
pub const LONG_LOG_ENTRIES: usize = 520;
pub const DISK_FREE_BYTES_MIN: u64 = 256 << 20;
pub const RESERVE_BYTES: u64 = DISK_FREE_BYTES_MIN + DISK_FREE_BYTES_MIN / 4;
/// The free space above the reserve, on a small disk and on an ordinary one.
pub const SMALL_SPARE_KIB: Range<u64> = 16..400;
pub const AMPLE_SPARE_KIB: u64 = 1 << 20;
/// The share of a disk at which a repair must stop.
pub const REPAIR_DISK_PERCENT: u8 = 85;
/// A copy becomes an old copy when the original has synced this many more writes.
pub const OLD_COPY_WRITES: u64 = 12;

// Operators.

/// How long an action waits for its preconditions. No action waits later than `ACTIONS_END`.
pub const PRECONDITION_TIMEOUT: Duration = Duration::from_secs(20);
pub const ACTIONS_END: Duration = Duration::from_secs(45);
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
pub const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an operator waits for one step, such as a shutdown, an operation, a join or a rejection.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an operator watches a process that the cluster should not admit.
pub const OBSERVATION_TIME: Duration = Duration::from_secs(4);
/// How long an operator repeats `cluster recover` before turning to other problems.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the cluster must lack a majority before the runbook's operator starts a recovery.
pub const RECOVERY_DELAY: Duration = Duration::from_secs(6);

// Checkers.

/// The time in which the runbook must lead to a healthy cluster.
pub const HEALING_TIMEOUT: Duration = Duration::from_secs(90);
/// The product calls a node down after 5 s of silence. The checkers allow for heartbeats and requests in flight.
pub const DETECTION_TIME: Duration = Duration::from_secs(7);
/// When an operation gives up a silent target, and how much sooner or later it may do so.
pub const TARGET_TIMEOUT: Duration = Duration::from_secs(300);
pub const TARGET_TIMEOUT_MARGIN: Duration = Duration::from_secs(15);
/// Live writes may use the reserve between the admission of a copy and its write.
pub const RESERVE_TOLERANCE_BYTES: u64 = 8 << 10;
/// How long a link is cut before a clone starts, and after the clone has exited. It exceeds the time for which a silent
/// process keeps its node id, and the time that a node needs to judge the clone.
pub const CUT_LINK_TIME: Duration = Duration::from_millis(5_500);
/// How long a fact must have been true before the automation is expected to act on it. This covers heartbeats, the
/// one-second cycle of a joining node, and a command that is on its way.
pub const REACTION_TIME: Duration = Duration::from_secs(3);
/// How much longer a silence may look to the product than to the checkers, which sample the nodes' opinions.
pub const SILENCE_TOLERANCE: Duration = Duration::from_millis(1_500);
/// A time without a leader of the controller that is clearly longer than an election.
pub const CONTROLLER_OUTAGE: Duration = Duration::from_secs(8);
/// How long after `repair.after.ms` a repair may take to rebuild one more replica.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(15);
/// How much longer that may take for a node in a crash loop, whose starts are samples of its outage, and to which
/// requests are lost.
pub const CRASH_LOOP_MARGIN: Duration = Duration::from_secs(10);
/// How long a healthy cluster may take to add the replicas that its logs lack.
pub const GROWTH_TIMEOUT: Duration = Duration::from_secs(30);
