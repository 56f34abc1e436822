//! Everything that can go wrong in the world, as data: a schedule of these is a run, and can be printed, counted and
//! shortened. Owns no behaviour: `world` inflicts, `nemesis` chooses. Numbers in brackets are the cases of
//! docs/internals/simulation.md.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::lifecycle::action::Action;

/// One event in the world. A lasting fault has a counterpart that ends it; ending a fault that never began is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// A node's process is killed; what it wrote stays, synced or not (9, 10, 14, 15).
    Kill { node: u32 },
    /// A node loses power: of what was not synced a part survives, chosen by the seed; the last batch may be torn (17,
    /// 18, 19).
    PowerLoss { node: u32 },
    /// A node is told to stop, as by SIGTERM (11).
    Stop { node: u32 },
    /// A node that is down starts again.
    Start { node: u32 },
    /// A node's process does not run, its sockets stay open, its clock goes on (12).
    Pause { node: u32 },
    /// Ends `Pause`.
    Resume { node: u32 },
    /// Bytes from one node to another wait, in this direction only; TCP loses nothing (1 to 5).
    Cut { from: u32, to: u32 },
    /// Ends `Cut`: the waiting bytes arrive.
    Heal { from: u32, to: u32 },
    /// Adds a delay, and up to as much jitter, to a link; `loss` percent of the chunks wait for a retransmission (6).
    Slow { from: u32, to: u32, delay_ms: u64, loss: u8 },
    /// Ends `Slow`.
    Fast { from: u32, to: u32 },
    /// Every connection between two nodes is reset (RST).
    Reset { one: u32, other: u32 },
    /// Cuts the links between a node and all clients (8).
    CutClients { node: u32 },
    /// Ends `CutClients`.
    HealClients { node: u32 },
    /// The client connections of a node become half-open: no bytes pass, and neither side gets an error (7).
    HalfOpen { node: u32 },
    /// A node's wall clock jumps (27, 29).
    ClockJump { node: u32, by_ms: i64 },
    /// All clocks of a node run faster (positive) or slower by parts per thousand; 0 ends it (28).
    ClockDrift { node: u32, per_mille: i32 },
    /// A node's syncs take at least `sync_ms`; 0 ends the fault (24).
    DiskSlow { node: u32, sync_ms: u64 },
    /// A node's device is full (22).
    DiskFull { node: u32 },
    /// Ends `DiskFull`.
    DiskFree { node: u32 },
    /// A node's next sync fails (23).
    SyncError { node: u32 },
    /// One bit of a log entry that is on disk flips (20). Only while the node is down.
    BitFlip { node: u32 },
    /// The end of a node's log is cut off, synced or not (21). Only while the node is down.
    Truncate { node: u32 },
    /// A node's disk is empty (25). Only while the node is down.
    DiskLoss { node: u32 },
    /// A copy of a node's disk is put aside (26).
    Backup { node: u32 },
    /// The copy is put back (26). Only while the node is down.
    Restore { node: u32 },
    /// Like `Restore`, but the node cannot tell that the disk is a copy (26).
    RollBack { node: u32 },
    /// The actor of the `nth` partition on a node panics (16).
    Panic { node: u32, nth: u32 },
    /// The raft of the `nth` partition on a node ends by itself, 0 is the controller's (16).
    RaftEnds { node: u32, nth: u32 },
    /// The leader of a group hands over: 0 is the controller, n the nth partition (33).
    Transfer { group: u32, to: u32 },
    /// Reassigns the `nth` partition to these nodes. An empty list cancels the reassignment in progress (30, 31).
    Move { nth: u32, to: Vec<u32> },
    /// A node that was no founder starts and joins (30, 32).
    Join { node: u32 },
    /// An operator rebalances the cluster.
    Rebalance,
    /// An operator moves the replicas of the `nth` partition to these nodes, as an operation.
    Relocate { nth: u32, to: Vec<u32> },
    /// An operator takes all leaderships from a node.
    Drain { node: u32 },
    /// An operator takes all replicas from a node.
    Decommission { node: u32 },
    /// An operator lets a node serve again.
    Recommission { node: u32 },
    /// An operator pauses all operations.
    Halt,
    /// An operator resumes all operations.
    GoOn,
    /// Installs a build for the node's next start: the previous release if `first` is set, and otherwise this build.
    Exchange { node: u32, first: bool },
    /// Configures the secrets of a `round` of `plan::SECRETS` on a node for its next start.
    Rekey { node: u32, round: usize },
    /// An operator asks for the newest level of `storage.version`.
    Finalize,
    /// An operator cancels all operations.
    Cancel,
    /// An event of the lifecycle simulation, whose schedules contain no other faults.
    Lifecycle(Action),
}

/// A fault that stays until the clients have been checked. Each has a run of its own, in `world::lasting`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum LastingFault {
    /// A node loses its peers, but clients still reach it.
    Isolation,
    /// A firewall drops the packets of all connections to a node's peer port.
    BlockedPort,
    /// A firewall resets and refuses all connections to a node's peer port.
    RefusedPort,
    /// A firewall drops the packets of all connections that a node opens to its peers.
    BlockedOutbound,
    /// A node's peer links drop writes of more than 1,400 bytes.
    LargePackets,
    /// A node's disk completes no sync.
    HungDisk,
    /// A node runs for only a tenth of the time.
    Starvation,
    /// Of five nodes in the racks a, a, b, b and c, the two nodes of one rack lose power.
    LostRack,
    /// A node restarts several megabytes behind, on slow links.
    Backlog,
}

/// A fault of the archive's object store that outlasts single requests. The seed decides when it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StoreFault {
    /// One bit of a stored point or pack flips.
    Corruption,
    /// Every request fails for many intervals of the archive.
    Outage,
    /// Uploads take as long as those of a large cluster, for the rest of the run. No request fails.
    SlowUploads,
}

impl Fault {
    /// The fault that ends this one.
    pub fn ending(&self) -> Option<Fault> {
        let ending = match *self {
            Fault::Kill { node } | Fault::PowerLoss { node } | Fault::Stop { node } => Fault::Start { node },
            Fault::Pause { node } => Fault::Resume { node },
            Fault::Cut { from, to } => Fault::Heal { from, to },
            Fault::Slow { from, to, .. } => Fault::Fast { from, to },
            Fault::CutClients { node } => Fault::HealClients { node },
            Fault::ClockDrift { node, .. } => Fault::ClockDrift { node, per_mille: 0 },
            Fault::DiskSlow { node, .. } => Fault::DiskSlow { node, sync_ms: 0 },
            Fault::DiskFull { node } => Fault::DiskFree { node },
            Fault::Drain { node } | Fault::Decommission { node } => Fault::Recommission { node },
            Fault::Halt => Fault::GoOn,
            _ => return None,
        };
        Some(ending)
    }

    /// The node whose synced data this fault loses or corrupts, if any.
    pub fn damages(&self) -> Option<u32> {
        match *self {
            Fault::BitFlip { node } | Fault::Truncate { node } | Fault::DiskLoss { node } => Some(node),
            Fault::Restore { node } | Fault::RollBack { node } => Some(node),
            _ => None,
        }
    }

    /// Whether the fault moves replicas.
    pub fn moves(&self) -> bool {
        use Fault::{Decommission, Move, Rebalance, Relocate};
        matches!(self, Move { .. } | Rebalance | Relocate { .. } | Decommission { .. })
    }

    /// The name of the variant.
    pub fn kind(&self) -> String {
        format!("{self:?}").split(' ').next().unwrap_or_default().to_owned()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}
