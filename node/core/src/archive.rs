//! The archive: a backup that never ends. One node copies what is new to a folder or a bucket, as a point.

mod ages;
mod archiver;
mod copying;
mod paced;
mod rounds;
mod session;
mod status;
mod upkeep;

mod chain;
mod error;
mod fetch;
mod key;
mod listing;
mod names;
mod pieces;
mod place;
mod point;
mod prune;
#[cfg(test)]
mod stored_tests;
mod writer;

pub use chain::Chain;
pub use error::{ChoiceError, FormatError, KeyError};
pub use key::ArchiveKey;
pub use listing::{Generation, Listing};
pub use names::{GenerationName, PointName};
pub use pieces::OnFrames;
pub use place::{Archive, OnProgress, Progress, Step};
pub use writer::PointWriter;

pub use crate::rpc::archive::{CopyProgress, RoundCount, StoredPoint};
pub use archiver::{Archiver, ArchiverError};
pub use status::{ArchiveStatus, RoundState, RoundTicket};
