//! The switch by which a log gets the rules of storage level 5 (ADR 027), and the state that only those rules have.
//! Invariants: a log that is not upgraded applies each command as level 4 does; the upgrade itself removes no record.

use serde::{Deserialize, Serialize};

use super::{Extent, Key, StreamState};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgraded {
    /// The offset of the first record that was appended under these rules.
    pub from: i64,
}

impl StreamState {
    pub fn is_upgraded(&self) -> bool {
        self.upgraded.is_some()
    }

    pub(crate) fn upgrade(&mut self, extent: Extent) {
        if !self.is_upgraded() {
            self.upgraded = Some(Upgraded { from: extent.next });
            self.touched.insert(Key::Upgraded);
        }
    }
}
