//! Backups of a running cluster (ADR 018): a node's part in making one, the folder that holds it, and its restore.
//! `flotilla backup` drives the nodes through their admin ports; a restore needs no running node.

mod choice;
mod expired;
mod folder;
mod restore;
mod source;
mod transactions;

pub use choice::ChosenReplica;
pub use expired::ExpiredRecords;
pub use folder::{BackupFile, BackupFolder, Error, LeftOut, Manifest, PartWriter};
pub use restore::{NewCluster, RestoreOptions};
pub use source::{BackupError, Backups, Indexes, NodeCut, ReplicaCut};
