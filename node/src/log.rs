//! The logs of partitions: append, read, wait for records, compact, retain.
//! Invariant: the appends of one caller to one partition are proposed in the order of the calls.
//! Never names a protocol.
mod append;
mod compact;
pub(crate) mod entries;
pub(crate) mod linger;
mod locate;
mod offsets;
pub(crate) mod quiesce;
mod read;
pub(crate) mod retention;
mod scan;
mod types;
mod wake;

use std::ops::Deref;
use std::sync::Arc;

use crate::base::Base;

pub(crate) use read::bounds;
pub use read::bytes_of;
pub use types::*;
pub use wake::Wake;

/// A handle on the logs of this node; cheap to clone.
#[derive(Clone)]
pub struct Log(Arc<Base>);

impl Log {
    pub(crate) fn new(base: Arc<Base>) -> Self {
        Self(base)
    }
}

impl Deref for Log {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0
    }
}
