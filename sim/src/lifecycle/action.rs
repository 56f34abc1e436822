//! The contents of a lifecycle schedule: the initial cluster, and the actions of operators and machines.
//! This file is only data. `rules` says when an action may begin, and `perform` carries it out.

use serde::{Deserialize, Serialize};

/// The cluster at the beginning of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Layout {
    /// The nodes have the ids from 1, and run on the hosts of the same numbers.
    pub nodes: u32,
    /// The first nodes bootstrap the cluster, and the others join it.
    pub founders: u32,
    pub racks: u32,
    /// The replication factor of the workload's topics.
    pub replicas: u32,
    pub storage_level: i16,
    pub tick_ms: u64,
    /// The extra delay of every link, with up to as much jitter.
    pub link_delay_ms: u64,
    /// Whether the controller's log is too long for one append.
    pub has_long_log: bool,
    /// Whether the first partition of the ballast is too large for one append.
    #[serde(default, skip_serializing_if = "model::named::is_default")]
    pub has_large_ballast: bool,
    /// One entry per host: the free space above the reserve when a disk enters service there.
    pub spare_kib: Vec<u64>,
    /// `None` keeps the product's defaults, which no run lasts long enough to reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delays: Option<Delays>,
}

/// The cluster configs `repair.after.ms` and `rebalance.after.ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delays {
    pub repair_ms: u64,
    pub rebalance_ms: u64,
}

/// One event of a run. *For a while* means until the end of its act. A partition is named by the position of its Raft
/// group among all groups, in which the controller is 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// An empty node starts on a vacant host, which another node may have used before.
    Join {
        node: u32,
        reuses_address: bool,
    },
    Rebalance,
    Move {
        partition: usize,
        to: Vec<u32>,
    },
    /// The node is drained for a while.
    Drain {
        node: u32,
        force: bool,
    },
    Decommission {
        node: u32,
        force: bool,
    },
    /// `node rm`. A careful operator waits for the decommission, and stops the node first.
    Remove {
        node: u32,
        is_careful: bool,
    },
    /// The open operations are paused for a while.
    Suspend,
    /// The open operations are cancelled.
    Cancel,
    /// The workload stops until all operations have ended, which can take five minutes.
    AwaitOperations,
    /// The node restarts with an empty disk. A careful operator first waits until all replicas are in place.
    ReplaceDisk {
        node: u32,
        is_careful: bool,
    },
    /// Node 1 restarts with an empty disk, and is its own only seed. If it is cut off at first, it bootstraps a second
    /// cluster, and the operator empties the disk again.
    ReplaceFirstDisk {
        is_cut_off: bool,
    },
    /// `cluster recover`. The operator closes the first connection after `interrupt_ms`, and repeats the command.
    Recover {
        interrupt_ms: Option<u64>,
    },
    /// The node is unavailable for a while.
    Outage {
        node: u32,
        cause: Outage,
    },
    /// The node's machine and disk are gone. If the act has an end, they return then.
    Lose {
        node: u32,
    },
    /// The next few reads of the node fail, with `EIO` or with too many open files.
    ReadErrors {
        node: u32,
        is_io: bool,
    },
    /// A bad sector appears at `percent` of a log, and a consumer reads that log. Replica 0 is the leader.
    BadSector {
        partition: usize,
        replica: usize,
        percent: u64,
    },
    /// The node runs without its volume for a while, and therefore with an empty directory.
    NoVolume {
        node: u32,
    },
    /// The node moves to another host with its disk.
    ChangeAddress {
        node: u32,
    },
    /// A new node advertises the address of the running node `owner`, until the operator corrects that.
    WrongAddress {
        node: u32,
        owner: u32,
    },
    /// A snapshot of the running node's disk starts on another host.
    StartClone {
        node: u32,
        is_idle: bool,
    },
    /// The same, after the link between the node and one other node has failed.
    CloneBehindCutLink {
        node: u32,
    },
    /// An empty node starts with the id of the running node.
    DuplicateId {
        node: u32,
    },
    /// The node restarts from an old snapshot, also with `--recheck`. It then gets its real disk back.
    OldCopy {
        node: u32,
    },
    /// The node's current directory is marked as unusable, and the operator uses `--recheck`.
    WrongMark {
        node: u32,
    },
    /// Nobody acts for a while, so that the automation can.
    Wait,
    /// The operator limits the rate of copies until the runbook lifts the limit, so that operations take many seconds.
    Throttle,
    /// For a while, the ballast moves under a throttle, and clients change the metadata through a node without a vote.
    ThrottledMoves,
    /// The automation is paused for a while.
    PauseAutomation,
    /// For a while, `nodes` cannot exchange packets with the nodes in `from`, or with all others if that is empty.
    Split {
        nodes: Vec<u32>,
        from: Vec<u32>,
    },
    /// The node runs a release with a higher storage level for a while.
    Upgrade {
        node: u32,
    },
    /// Other files fill the node's disk to 90% for a while.
    FillDisk {
        node: u32,
    },
    /// For a while, other data leaves each disk only this much room below the limit of a repair.
    CrowdDisks {
        room_kib: u64,
    },
    /// For a while, the node dies just after each start, and its supervisor starts it again after `restart_ms`.
    CrashLoop {
        node: u32,
        restart_ms: u64,
    },
}

/// Why a node is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outage {
    Kill,
    PowerLoss,
    /// A clean shutdown.
    Stop,
    Pause,
    /// Every read of the disk fails, and the data stays intact.
    Unreadable,
}

impl Action {
    /// The name under which a sweep counts the action.
    pub fn name(&self) -> String {
        match self {
            Action::Outage { cause, .. } => format!("{cause:?}"),
            Action::Decommission { force: true, .. } => "ForcedDecommission".to_owned(),
            Action::Recover { interrupt_ms: Some(_) } => "InterruptedRecover".to_owned(),
            _ => format!("{self:?}").split(' ').next().unwrap_or_default().to_owned(),
        }
    }
}
