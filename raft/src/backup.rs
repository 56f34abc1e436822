//! Copies a group into another cluster (ADR 018). A copy holds what a new replica would get: a snapshot, if the log is
//! purged, and the entries after it.

mod cut;
mod frame;
mod progress;
mod replay;
mod restore;
mod trim;

pub use cut::{Cut, LogEnd, Pause};
pub use frame::Frame;
pub use progress::Progress;
pub use replay::{AppliedCopy, Replay};
pub use restore::Restore;
pub(crate) use restore::new_log_start;
pub use trim::without_deleted;
