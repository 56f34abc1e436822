//! Lets the node store what it derives from a replica's log. Apply never reads those rows, and no checkpoint,
//! snapshot or backup holds them.

use std::io;

use storage::DerivedChange;

use crate::Group;
use crate::log_store::awaited;

impl Group {
    /// Returns once this change and all earlier ones can be read.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn change_derived(&self, change: DerivedChange) -> io::Result<()> {
        let (done, written) = awaited();
        self.writer().change_derived(self.id(), change, done);
        written.await
    }
}
