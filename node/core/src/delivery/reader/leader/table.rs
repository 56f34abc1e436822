//! What the leader of a log remembers of its readers: how far each has come, when it was used, and where it pushes to.
//! Invariant: a position moves only by a gateway's word that it has sent the messages, so no failure leaves a gap.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use model::stream::{Delivered, Reader, ReaderRef};
use tokio::time::Instant;

use crate::rpc::streams::ReaderNote;
use crate::rpc::subjects::Interest;

/// How long a page on its way keeps other gateways from reading. Then they repeat it, since its gateway may be dead.
const HOLD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the note of a waiting client counts. A gateway repeats it sooner.
const WAITING_TIMEOUT: Duration = Duration::from_secs(2);
/// The ended readers that are named to the gateways. One that is further behind wakes all its readers.
const ENDED_MAX: usize = 4_096;
/// The offsets in all lists of last records. Beyond it the lists are dropped, and made again when they are needed.
const LASTS_MAX: usize = 2 << 20;
/// A new reader copies only its own part of the offers.
pub(crate) const OFFER_PARTS: u8 = 64;

/// Which records a reader gets, and how much of each.
pub(super) struct ReaderFilter {
    pub(super) patterns: Vec<String>,
    pub(super) lasts_below: i64,
    pub(super) is_headers_only: bool,
}

/// A pull whose gateway has yet to tell what it has sent.
pub(super) struct Hold {
    pub(super) token: u64,
    until: Instant,
}

pub(super) struct LiveReader {
    pub(super) selection: Arc<ReaderFilter>,
    pub(super) sent: Delivered,
    pub(super) committed: Delivered,
    /// No record for the reader lies between `sent` and this offset.
    skipped_to: i64,
    hold: Option<Hold>,
    /// The gateway of the last pull, and when that was, in ms since 1970.
    pub(super) puller: Option<(String, i64)>,
    /// When a message was last sent, in ms since 1970.
    pub(super) active_ms: Option<i64>,
    used: Instant,
    is_waiting: bool,
    expires: Option<Duration>,
    offer: Option<Interest>,
}

#[derive(Default)]
pub(super) struct ReaderTable {
    pub(super) term: u64,
    /// Tells this roster's count of ended readers from another's. Drawn when a gateway first asks.
    pub(super) epoch: Option<u64>,
    pub(super) live: BTreeMap<ReaderRef, LiveReader>,
    pub(super) offers: BTreeMap<u8, Arc<BTreeSet<Interest>>>,
    /// The readers that have ended last, and how many have in all.
    ended: VecDeque<ReaderRef>,
    pub(super) ended_count: u64,
    /// The offsets of the last records of each subject, and how many were entered since the lists were dropped.
    pub(super) lasts: BTreeMap<ReaderRef, Arc<[i64]>>,
    lasts_entered: usize,
    /// When all readers are next looked at; `None` for at once.
    pub(super) sweep_at: Option<Instant>,
    pub(super) commit_at: Option<Instant>,
}

impl LiveReader {
    pub(super) fn new(reader: &Reader, committed: Delivered, offer: Option<Interest>) -> Self {
        let patterns = reader.leases().map(|leases| leases.subjects.clone()).unwrap_or_default();
        let expires_ms = reader.leases().and_then(|leases| leases.expires_ms);
        let is_headers_only = reader.leases().is_some_and(|leases| leases.is_headers_only());
        Self {
            selection: Arc::new(ReaderFilter { patterns, lasts_below: reader.lasts_below, is_headers_only }),
            sent: committed,
            committed,
            skipped_to: 0,
            hold: None,
            puller: None,
            active_ms: None,
            used: Instant::now(),
            is_waiting: false,
            expires: expires_ms
                .map(|ms| Duration::from_millis(ms.clamp(0, model::limits::QUEUE_MS_MAX).unsigned_abs())),
            offer,
        }
    }

    /// The offset at which the next read begins.
    pub(super) fn next(&self) -> i64 {
        self.sent.next.max(self.skipped_to)
    }

    pub(super) fn skip_to(&mut self, offset: i64) {
        self.skipped_to = self.skipped_to.max(offset);
    }

    pub(super) fn note_use(&mut self) {
        self.used = self.used.max(Instant::now());
    }

    pub(super) fn note(&mut self, note: &ReaderNote, now_ms: i64) {
        if note.sent.sequence > self.sent.sequence {
            self.active_ms = Some(now_ms);
        }
        self.sent = self.sent.max(note.sent);
        self.hold.take_if(|hold| hold.token == note.token);

        self.is_waiting = note.is_waiting;
        self.used = self.used.max(Instant::now() + if note.is_waiting { WAITING_TIMEOUT } else { Duration::ZERO });
    }

    pub(super) fn held(&self) -> Option<&Hold> {
        self.hold.as_ref().filter(|hold| Instant::now() < hold.until)
    }

    /// Returns false while another gateway's page is on its way. A gateway makes one pull of a reader at a time.
    pub(super) fn begin_pull(&mut self, token: u64, gateway: &str, now_ms: i64) -> bool {
        if self.held().is_some() && self.puller.as_ref().is_some_and(|(puller, _)| puller != gateway) {
            return false;
        }
        self.hold = Some(Hold { token, until: Instant::now() + HOLD_TIMEOUT });
        self.puller = Some((gateway.to_owned(), now_ms));
        true
    }

    pub(super) fn expires_at(&self) -> Option<Instant> {
        let end = self.used + self.expires?;
        Some(self.hold.as_ref().map_or(end, |hold| end.max(hold.until)))
    }

    /// Since when a reader that pushes has had no subscriber, as one that a listing of keys has left behind.
    pub(super) fn abandoned_since(&self) -> Option<Instant> {
        Some(self.used).filter(|_| self.offer.is_some() && !self.is_waiting)
    }
}

impl ReaderTable {
    pub(super) fn of_term(term: u64) -> Self {
        Self { term, ..Self::default() }
    }

    pub(super) fn insert(&mut self, which: ReaderRef, live: LiveReader) {
        if let Some(offer) = &live.offer {
            Arc::make_mut(self.offers.entry(part_of(&which)).or_default()).insert(offer.clone());
        }
        self.sweep_at = self.sweep_at.map(|at| live.expires_at().map_or(at, |end| end.min(at)));
        self.live.insert(which, live);
    }

    /// Returns whether the reader was known.
    pub(super) fn remove(&mut self, which: &ReaderRef) -> bool {
        let Some(live) = self.live.remove(which) else { return false };
        if let Some((offer, offers)) = live.offer.zip(self.offers.get_mut(&part_of(which))) {
            Arc::make_mut(offers).remove(&offer);
        }
        self.lasts.remove(which);

        if self.ended.len() >= ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back(which.clone());
        self.ended_count += 1;
        true
    }

    /// The readers that have ended after the first `count`; `None` if some of them are forgotten.
    pub(super) fn ended_after(&self, count: u64) -> Option<Vec<ReaderRef>> {
        let newer = usize::try_from(self.ended_count.checked_sub(count)?).ok()?;
        Some(self.ended.range(self.ended.len().checked_sub(newer)?..).cloned().collect())
    }

    pub(super) fn cache_lasts(&mut self, which: ReaderRef, lasts: Arc<[i64]>) {
        if self.lasts_entered + lasts.len() > LASTS_MAX {
            self.lasts.clear();
            self.lasts_entered = 0;
        }
        self.lasts_entered += lasts.len();
        self.lasts.insert(which, lasts);
    }

    /// Drops the lists that their readers have passed.
    pub(super) fn drop_passed_lasts(&mut self) {
        self.lasts.retain(|which, lasts| {
            let Some(live) = self.live.get_mut(which) else { return false };
            let is_needed = lasts.last().is_some_and(|last| *last >= live.next());
            if !is_needed {
                live.skip_to(live.selection.lasts_below);
            }
            is_needed
        });
        self.lasts_entered = self.lasts.values().map(|lasts| lasts.len()).sum();
    }
}

fn part_of(which: &ReaderRef) -> u8 {
    which.name.bytes().fold(0_u8, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte)) % OFFER_PARTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_page_on_its_way_keeps_other_gateways_out_until_it_is_told_of_or_overdue() {
        let mut live = LiveReader::new(&Reader::default(), Delivered::default(), None);
        let sent = Delivered { sequence: 2, next: 7 };
        let note = |token| ReaderNote { which: Reader::default().which(), sent, token, is_waiting: false };
        assert!(live.begin_pull(1, "one", 0) && live.begin_pull(2, "one", 0));

        live.note(&note(1), 0);
        assert!(!live.begin_pull(3, "two", 0), "a late note ends no later pull");
        live.note(&note(2), 0);
        assert!(live.begin_pull(3, "two", 0));

        tokio::time::sleep(HOLD_TIMEOUT).await;
        assert!(live.begin_pull(4, "one", 0));
        assert_eq!(live.next(), 7);
    }
}
