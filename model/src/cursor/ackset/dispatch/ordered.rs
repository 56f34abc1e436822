//! Dispatch in the order of keys: the window chooses the next message, and hears of every message that is taken or
//! comes back. Invariant: a message blocks its key while it is taken, whatever the cursor says of it.

use super::Dispatch;
use crate::cursor::ackset::AckSet;
use crate::cursor::ackset::keys::{Status, Window};

impl Dispatch {
    /// Delivers by key from here on, with a window that knows no key yet.
    pub fn order_by_key(&mut self) {
        self.keys = Some(Box::new(Window::new(self.taken.runs().flat_map(|(from, to)| from..to))));
    }

    /// `None` unless messages are ordered by key.
    pub fn keys(&mut self) -> Option<&mut Window> {
        self.keys.as_deref_mut()
    }

    /// Whether no message can be delivered until further keys are read.
    pub fn needs_keys(&mut self, cursor: &AckSet, now: i64) -> bool {
        let end = self.end(cursor);
        self.next_free(cursor, now).is_none() && self.keys().is_some_and(|keys| keys.can_read(end))
    }

    pub(super) fn next_free(&mut self, cursor: &AckSet, now: i64) -> Option<i64> {
        let mut keys = self.keys.take()?;
        keys.follow(cursor.state().floor);
        let free = keys.free(1, now, |offset| self.status(cursor, offset, now)).pop();
        self.keys = Some(keys);
        free
    }

    fn status(&self, cursor: &AckSet, offset: i64, now: i64) -> Status {
        // The leader is about to take an expired message.
        let is_expired = self.was_offered(offset) && cursor.expires_at(offset).is_some_and(|time| time <= now);
        if self.taken.contains(offset) || is_expired {
            return Status::Held;
        }
        match cursor.due.get(offset) {
            _ if !cursor.is_live(offset) => Status::Over,
            Some(time) if time > now => Status::Delayed(time),
            _ => Status::Ready,
        }
    }

    pub(super) fn touch(&mut self, from: i64, to: i64) {
        if let Some(keys) = self.keys() {
            keys.touch(from, to);
        }
    }
}
