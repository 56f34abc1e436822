//! Backups of a running cluster (ADR 018): a node's part in making one, the copy that drives the nodes, the folder that
//! holds a backup, and its restore. `flotilla backup` reaches the nodes through their admin ports, and the archiver as
//! peers; a restore needs no running node.

mod attempts;
mod choice;
mod copy;
mod expired;
mod folder;
mod increment;
mod nodes;
mod outcome;
mod peers;
mod plan;
mod restore;
mod sink;
mod source;
mod transactions;

pub use attempts::{CopyOptions, copy_cluster};
pub use choice::ChosenReplica;
pub use copy::retried;
pub use expired::ExpiredRecords;
pub(crate) use folder::hex;
pub use folder::{BackupFile, BackupFolder, Error, LeftOut, Manifest, PartWriter};
pub use nodes::{Look, NodeError, NodeReply, Nodes, Obstacle, Obstacles, Session};
pub use outcome::{Copied, CopiedGroup, CopyError, CopyEvent};
pub use restore::{NewCluster, RestoreOptions};
pub use sink::{FolderSink, Held, Piece, Sink};
pub use source::{BackupError, Backups, KEEP_INTERVAL};

pub use crate::rpc::backups::{Indexes, NodeCut, ReplicaCut};
