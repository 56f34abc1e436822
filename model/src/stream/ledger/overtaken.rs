//! A cursor is *overtaken* if it has lost messages and every record of the log is waiting for it, as happens to an
//! abandoned cursor without a filter. A deletion affects all such cursors alike, so the ledger counts it once.
//! Invariant: every command of a cursor moves the cursor's part of the shared counts into its account.

use serde::{Deserialize, Serialize};

use super::{Account, Cause, RecentCount};
use crate::stream::{Extent, StreamState};

/// The records that were deleted while any cursor was overtaken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedCounts {
    removed: u64,
    lost: u64,
    recently_lost: RecentCount,
}

impl SharedCounts {
    pub(super) fn add(&mut self, count: u64, cause: Cause) {
        match cause {
            Cause::Intended => self.removed = self.removed.wrapping_add(count),
            Cause::Retention { now_ms } => {
                self.lost = self.lost.wrapping_add(count);
                self.recently_lost.add(count, now_ms);
            }
        }
    }

    /// Returns the account with the deletions since its cursor was overtaken.
    pub(super) fn added_to(self, mut account: Account) -> Account {
        if let Some(before) = account.overtaken_at.take() {
            let lost = self.lost.wrapping_sub(before.lost);
            account.removed = account.removed.wrapping_add(self.removed.wrapping_sub(before.removed));
            account.lost = account.lost.wrapping_add(lost);
            account.recently_lost.add(lost.min(self.recently_lost.count), self.recently_lost.last_ms);
        }
        account
    }
}

/// Finds the cursors that a trim has overtaken. `extent` is the log after the trim.
pub(crate) fn note_overtaken(stream: &mut StreamState, extent: Extent) {
    let StreamState { ledger, cursors, gone, .. } = stream;
    let shared = ledger.head.shared;
    for number in Vec::from_iter(ledger.unfiltered.iter().copied()) {
        let Some(cursor) = cursors.open.get(&number) else { continue };
        if ledger.accounts.get(&number).is_some_and(|account| account.lost > 0)
            && cursor.is_unread(extent.start, extent)
            && cursor.progress.sought <= extent.next
            && cursor.owners.offsets.next_run(extent.start).is_none()
            && ledger.waiting(number, cursor, gone, extent) == super::present(gone, extent)
        {
            ledger.edit(number, cursor, |account| account.overtaken_at = Some(shared));
        }
    }
}
