//! The dry run of a migration: what fits into Flotilla, what changes, what blocks, and what could not be seen.
//!
//! Each kind of source reads its broker and fills a [`Report`]. It tries the definitions on a [`TemporaryNode`], so the
//! server's own code decides what fits. Invariants: a dry run only reads, and needs no cluster. Whatever it cannot
//! read is reported as unknown, never as fitting or as zero.

mod report;
mod sets;
mod sizing;
mod temporary;

pub use report::{Found, Report};
pub use sets::MovingSets;
pub use sizing::Usage;
pub use temporary::TemporaryNode;
