//! Takes back the deliveries that a gateway has never sent to its client, so that they count against no limit.
//! Invariant: a delivery is known by its token, so a repeated or late command changes no other delivery.

use super::{Cursor, Lease, Owner, Position, Unsent};
use crate::planted::{self, Bug};

impl Cursor {
    /// A message with a lease is due at once. Without one it is unread again, unless it was pending before.
    pub(super) fn give_back(&mut self, unsent: Unsent) -> u64 {
        let mut messages = self.owners.with_token(unsent.token);
        messages.retain(|message| message.offset >= unsent.from);

        let mut unread = Vec::new();
        for message @ Position { offset, id } in messages.iter().copied() {
            let lease = self.lease(offset);
            let Some(owner) = self.owners.remove(id) else { continue };
            let deliveries = owner.deliveries.saturating_sub(u64::from(!planted::is(Bug::UnsentCounted)));
            if deliveries == 0 && lease.is_none() {
                unread.push(offset);
                continue;
            }

            self.owners.put(id, Owner { token: 0, deliveries, ..owner });
            if let Some(lease) = lease {
                self.owners.lease(message, Lease { due_ms: 0, ..lease });
            }
        }
        self.set.revive(&unread, &mut self.set_rows);
        messages.len() as u64
    }
}
