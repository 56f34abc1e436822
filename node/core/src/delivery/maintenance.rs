//! What the leader of a log does unasked: gives a stream its limits, trims it by age, closes unused cursors, advances
//! cursors past filtered records and transactions' markers, retires spent messages, and announces push consumers to the
//! nodes of their subscribers. A log that needs none of this costs nothing.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use model::GroupId;
use model::named::Named;
use model::stream::{Command, CursorRef, Leases, ReaderRef, RetentionPolicy};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::dispatch::stream_calls::Result;
use super::reader::leader::roster::{OFFER_PARTS, Roster};
use crate::delivery::{Cursors, Handle};
use crate::rpc::subjects::Interest;

/// The least time between two rounds, unless a cursor comes or goes; and the most that a round filters.
const REST: Duration = Duration::from_millis(250);
/// The least time between two rounds if a cursor expires sooner than that. A new push consumer begins within it.
const EXPIRY_REST: Duration = Duration::from_millis(100);
/// The most time between two rounds, since the wall clock may be set.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The cursors and readers that push to a subject, of the logs that are led here; by their log and their part.
pub type Offers = BTreeMap<(GroupId, u8), Arc<BTreeSet<Interest>>>;

/// One part of a log's offers, until this is dropped.
struct Offered<'a> {
    all: &'a watch::Sender<Offers>,
    part: (GroupId, u8),
    own: Arc<BTreeSet<Interest>>,
}

impl Offered<'_> {
    fn replace(&mut self, offers: Arc<BTreeSet<Interest>>) {
        if Arc::ptr_eq(&self.own, &offers) || self.own == offers {
            return;
        }
        let before = std::mem::replace(&mut self.own, offers);
        self.all.send_modify(|all| {
            if !self.own.is_empty() {
                all.insert(self.part, self.own.clone());
            // The loop that follows this one may have begun already.
            } else if all.get(&self.part).is_some_and(|known| Arc::ptr_eq(known, &before)) {
                all.remove(&self.part);
            }
        });
    }
}

impl Drop for Offered<'_> {
    fn drop(&mut self) {
        self.replace(Arc::default());
    }
}

impl Handle {
    /// The named cursors have the last part, so a reader that has become one is withdrawn before it is offered again.
    fn offers(&self) -> BTreeMap<u8, Arc<BTreeSet<Interest>>> {
        let pushing = self.machine(|machine| {
            let pushing = machine.stream().cursors().filter_map(|(which, cursor)| {
                let name = cursor.name().to_owned();
                Some((ReaderRef { name, generation: which.generation }, cursor.leases()?.pushes_to.clone()?))
            });
            pushing.collect::<Vec<_>>()
        });

        let mut of_cursors = BTreeSet::new();
        for (which, subject) in pushing.unwrap_or_default() {
            let _or_no_leader = self.follow_reader(&which);
            of_cursors.insert(self.offer(&which.name, which.generation, subject));
        }
        let mut parts = self.roster().offers.clone();
        parts.insert(OFFER_PARTS, Arc::new(of_cursors));
        parts
    }

    fn is_awaited(&self, which: CursorRef) -> bool {
        self.of_named.lines.with(which, |line| !line.is_empty())
    }

    /// Starts a push consumer's time to expire, if its last subscriber has left the line.
    pub(crate) fn note_left(&self, which: CursorRef) {
        let is_expiring_push = |leases: &Leases| leases.pushes_to.is_some() && leases.expires_ms.is_some();
        let may_expire = self.named(which, |cursor, _| cursor.leases().is_some_and(is_expiring_push));
        if may_expire == Ok(true) && !self.is_awaited(which) {
            let mut cache = self.of_named.cache();
            cache.used.insert(which, Instant::now());
            cache.abandoned.insert(which);
            self.of_named.needs_maintenance.notify_one();
        }
    }

    /// Closes the cursors that have expired, and returns when the next may. Waiting consumers and dead letters keep a
    /// cursor in use, and so does the start of this leader. So do pending messages, unless the cursor is abandoned.
    async fn expire(&self, now_ms: i64) -> Result<Duration> {
        let abandoned = self.of_named.cache().abandoned.clone();
        let expiring: Vec<(CursorRef, Duration, Duration)> = self.machine(|machine| {
            let expiring = machine.stream().cursors().filter_map(|(which, cursor)| {
                let leased = cursor.due_between().filter(|_| !abandoned.contains(&which));
                let leased_ms = leased.map_or(0, |(_, last_ms)| last_ms.saturating_sub(now_ms));
                let busy = if cursor.set().counts(0).dead_pending > 0 { PAUSE_MAX } else { millis(leased_ms) };
                Some((which, millis(cursor.leases()?.expires_ms?), busy))
            });
            expiring.collect()
        })?;

        let mut pause = PAUSE_MAX;
        for (which, after, busy) in expiring {
            let used = *self.of_named.cache().used.entry(which).or_insert_with(Instant::now);
            match (used + after).saturating_duration_since(Instant::now()).max(busy) {
                Duration::ZERO if self.is_awaited(which) => pause = pause.min(REST),
                Duration::ZERO => drop(self.close(which).await?),
                left => pause = pause.min(left),
            }
        }
        self.of_named.cache().until_expiry = Some(pause);
        Ok(pause)
    }

    /// Keeps the limits of an interest stream whose records apply could not filter, as far as all filters have come.
    async fn trim_behind_filters(&self) -> Result<()> {
        let filtered = self.of_named.cache().filtered.clone();
        let owed = self.machine(|machine| machine.stream().owed_trim(&filtered, machine.extent()))?;
        if let Some(before) = owed {
            self.of_named.turns.run(Command::Trim { before }).await?;
        }
        Ok(())
    }

    /// Whether cursors must be advanced past markers and aborted records. Those would stay as lag behind the last
    /// message that a consumer takes, and later count as lost.
    pub(crate) fn may_lag_by_markers(&self) -> bool {
        self.machine(|machine| machine.has_transactions() && machine.stream().cursor_count() > 0) == Ok(true)
    }

    /// The cursors with leases, and all of a log with transactions. What the leader has cached of others is dropped.
    fn maintained(&self) -> Vec<CursorRef> {
        let maintained = self.machine(|machine| {
            let all = machine.stream().cursors();
            let chosen = all.filter(|(_, cursor)| cursor.leases().is_some() || machine.has_transactions());
            chosen.map(|(which, _)| which).collect()
        });
        let maintained: Vec<CursorRef> = maintained.unwrap_or_default();
        let open: BTreeSet<CursorRef> = maintained.iter().copied().collect();
        let mut cache = self.of_named.cache();
        cache.used.retain(|of, _| open.contains(of));
        cache.abandoned.retain(|of| open.contains(of));
        cache.filtered.retain(|of, _| open.contains(of));
        cache.counted.retain(|of, _| open.contains(of));
        maintained
    }
}

impl Cursors {
    pub fn offers(&self) -> watch::Receiver<Offers> {
        self.0.offers.subscribe()
    }

    /// Never returns. The leader wakes this loop when it opens, and so does a change of rules or cursors.
    pub(crate) async fn maintain(self, handle: Arc<Handle>) {
        let mut offered: BTreeMap<u8, Offered<'_>> = BTreeMap::new();
        let mut news = handle.local.news();
        loop {
            let is_leading = handle.open.load(Ordering::Acquire);
            if !is_leading {
                *handle.of_named.roster.lock() = Roster::default();
            }
            let parts = if is_leading { handle.offers() } else { BTreeMap::new() };
            offered.retain(|part, _| parts.contains_key(part));
            for (part, offers) in parts {
                let new = || Offered { all: &self.0.offers, part: (handle.local.group(), part), own: Arc::default() };
                offered.entry(part).or_insert_with(new).replace(offers);
            }
            let round = if is_leading { Box::pin(self.maintenance_round(&handle)).await } else { Ok(None) };
            let until_expiry = handle.of_named.cache().until_expiry.take();
            let rest = until_expiry.map_or(REST, |left| left.clamp(EXPIRY_REST, REST));

            let due = async {
                match round {
                    Ok(None) => std::future::pending().await,
                    Ok(Some(pause)) => {
                        tokio::time::sleep(rest).await;
                        drop(timeout(pause.saturating_sub(rest), news.changed()).await);
                    }
                    Err(_) => tokio::time::sleep(REST).await,
                }
            };
            tokio::select! {
                biased;
                () = handle.of_named.needs_maintenance.notified() => {}
                () = due => {}
            }
        }
    }

    /// Returns when the next round is due if the log stays as it is; `None` if the log needs no maintenance.
    async fn maintenance_round(&self, handle: &Handle) -> Result<Option<Duration>> {
        self.give_rules(handle).await?;
        self.give_entries(handle).await?;
        let limits = self.image().subject_stream(&handle.queue).map(|stream| stream.limits).unwrap_or_default();
        let of_readers = handle.tend_readers().await?;
        let mut cursors = handle.maintained();
        if cursors.is_empty() && limits.age_ms.is_none() {
            return Ok(of_readers);
        }

        handle.await_recall().await?;
        // A log that refuses this must still be trimmed.
        let until_spent = self.retire_spent(handle).await.unwrap_or(REST);
        let until_resumed = self.announce_resumed(handle)?;
        let mut pause = handle.expire(self.clock().wall_ms()).await?.min(millis(self.trim_by_age(handle).await?));

        // One passing message tells a cursor's lag. Only a stream that waits for all cursors needs more.
        let wanted = if limits.retention == RetentionPolicy::Interest { u64::MAX } else { 0 };
        let until = Instant::now() + REST;
        cursors.sort_by_cached_key(|which| handle.of_named.cache().filtered.get(which).copied());
        for which in cursors {
            let filtered = self.apply_filter(handle, which, wanted, until).await;
            if filtered.is_err() || self.skip_markers(handle, which).await.is_err() {
                pause = REST;
            }
        }
        if limits.retention == RetentionPolicy::Interest {
            handle.trim_behind_filters().await?;
        }
        Ok(Some(pause.min(until_spent).min(until_resumed).min(of_readers.unwrap_or(PAUSE_MAX))))
    }

    /// The rules that the image has for the stream, if they are newer than the log's.
    pub(crate) fn newer_rules(&self, handle: &Handle) -> Option<Command> {
        let limits = self.image.borrow().subject_stream(&handle.queue)?.limits;
        let version = handle.machine(|machine| machine.stream().limits().version).ok()?;
        (version < limits.version).then_some(Command::Keep(Named(limits)))
    }

    pub(crate) async fn give_rules(&self, handle: &Handle) -> Result<()> {
        let Some(command) = self.newer_rules(handle) else { return Ok(()) };
        // New rules may make the readers named cursors, which begin at the committed positions.
        handle.commit_positions().await?;
        handle.of_named.turns.run(command).await.map(drop)
    }
}

fn millis(count: i64) -> Duration {
    Duration::from_millis(count.clamp(0, model::limits::QUEUE_MS_MAX).unsigned_abs())
}
