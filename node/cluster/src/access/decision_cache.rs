//! What a caller was allowed since security last changed, so that a request costs the same with any number of rules.
use std::collections::BTreeSet;

use model::controller::security::Permission;
use model::planted::{self, Bug};

/// What one caller may remember: some hundred names.
const BYTES_MAX: usize = 32 << 10;

#[derive(Debug, Default)]
pub(super) struct DecisionCache {
    changes: u64,
    permissions: BTreeSet<Permission<'static>>,
    bytes: usize,
}

impl DecisionCache {
    /// Forgets everything if the count of the changes of security has moved.
    pub(super) fn follow(&mut self, changes: u64) {
        if self.changes != changes && !planted::is(Bug::AllowedOnceIsAllowed) {
            *self = Self { changes, ..Self::default() };
        }
    }

    pub(super) fn has(&self, permission: &Permission<'_>) -> bool {
        let permissions: &BTreeSet<Permission<'_>> = &self.permissions;
        permissions.contains(permission)
    }

    pub(super) fn add(&mut self, permission: &Permission<'_>) {
        let bytes = self.bytes + size_of::<Permission<'_>>() + permission.resource.bytes();
        if bytes <= BYTES_MAX {
            self.bytes = bytes;
            self.permissions.insert(permission.owned());
        }
    }
}
