//! The archive: a backup that never ends. One node copies what is new to a folder or a bucket, as a point.

mod archiver;
mod status;

pub use crate::peer::archive::{CopyProgress, RoundCount, StoredPoint};
pub use archiver::{Archiver, ArchiverError};
pub use status::{ArchiveStatus, RoundState, RoundTicket};
