//! What the leader of a log does unasked: gives a stream its limits, trims it by age, closes unused cursors, advances
//! cursors past filtered records and transactions' markers, retires spent messages, and announces push consumers to the
//! nodes of their subscribers. A log that needs none of this costs nothing.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use model::GroupId;
use model::named::Named;
use model::stream::{Command, ReaderRef, RetentionPolicy};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::consumer::leader::ConsumerLeader;
use super::leases::millis;
use super::proposals::Result;
use super::reader::leader::{OFFER_PARTS, ReaderLeader};
use super::served_log::ServedLog;
use super::share_group::leader::ShareGroupLeader;
use super::stream::leader::StreamLeader;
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

/// The loop that does the background work of one log's leader.
pub(crate) struct Maintenance {
    log: Arc<ServedLog>,
    stream: Arc<StreamLeader>,
    consumers: Arc<ConsumerLeader>,
    readers: Arc<ReaderLeader>,
    share_groups: Arc<ShareGroupLeader>,
}

impl Maintenance {
    pub(crate) fn new(
        log: Arc<ServedLog>,
        stream: Arc<StreamLeader>,
        consumers: Arc<ConsumerLeader>,
        readers: Arc<ReaderLeader>,
        share_groups: Arc<ShareGroupLeader>,
    ) -> Self {
        Self { log, stream, consumers, readers, share_groups }
    }

    /// Wakes the loop if the log has work that no command announces.
    pub(crate) fn wake_if_needed(&self) {
        if self.log.is_open() && (self.newer_rules().is_some() || self.log.needs_entry() || self.may_lag_by_markers()) {
            self.log.needs_maintenance.notify_one();
        }
    }

    /// Never returns. The leader wakes this loop when it opens, and so does a change of rules or cursors.
    pub(crate) async fn run(&self, all_offers: &watch::Sender<Offers>) {
        let mut offered: BTreeMap<u8, Offered<'_>> = BTreeMap::new();
        let mut news = self.log.local.news();
        loop {
            let is_leading = self.log.open.load(Ordering::Acquire);
            if !is_leading {
                self.readers.clear();
            }
            let parts = if is_leading { self.offers() } else { BTreeMap::new() };
            offered.retain(|part, _| parts.contains_key(part));
            for (part, offers) in parts {
                let new = || Offered { all: all_offers, part: (self.log.local.group(), part), own: Arc::default() };
                offered.entry(part).or_insert_with(new).replace(offers);
            }
            let round = if is_leading { Box::pin(self.round()).await } else { Ok(None) };
            let until_expiry = self.consumers.take_until_expiry();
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
                () = self.log.needs_maintenance.notified() => {}
                () = due => {}
            }
        }
    }

    /// Returns when the next round is due if the log stays as it is; `None` if the log needs no maintenance.
    async fn round(&self) -> Result<Option<Duration>> {
        self.commit_rules().await?;
        self.log.commit_upkeep().await?;
        let limits =
            self.log.context.image().subject_stream(&self.log.queue).map(|stream| stream.limits).unwrap_or_default();
        let of_readers = self.readers.maintain().await?;
        let mut cursors = self.consumers.maintained();
        if cursors.is_empty() && limits.age_ms.is_none() {
            return Ok(of_readers);
        }

        self.share_groups.await_recall().await?;
        // A log that refuses this must still be trimmed.
        let until_exhausted = self.consumers.retire_exhausted().await.unwrap_or(REST);
        let until_resumed = self.consumers.announce_resumed()?;
        let mut pause = self.consumers.expire(self.log.wall_ms()).await?.min(millis(self.stream.trim_by_age().await?));

        // One passing message tells a cursor's lag. Only a stream that waits for all cursors needs more.
        let wanted = if limits.retention == RetentionPolicy::Interest { u64::MAX } else { 0 };
        let until = Instant::now() + REST;
        let filters = self.consumers.filters();
        cursors.sort_by_cached_key(|which| filters.position(*which));
        for which in cursors {
            let filtered = filters.apply_filter(which, wanted, until).await;
            if filtered.is_err() || filters.skip_markers(which).await.is_err() {
                pause = REST;
            }
        }
        if limits.retention == RetentionPolicy::Interest {
            filters.trim_behind_filters().await?;
        }
        Ok(Some(pause.min(until_exhausted).min(until_resumed).min(of_readers.unwrap_or(PAUSE_MAX))))
    }

    /// The named cursors have the last part, so a reader that has become one is withdrawn before it is offered again.
    fn offers(&self) -> BTreeMap<u8, Arc<BTreeSet<Interest>>> {
        let pushing = self.log.machine(|machine| {
            let pushing = machine.stream().cursors().filter_map(|(which, cursor)| {
                let name = cursor.name().to_owned();
                Some((ReaderRef { name, generation: which.generation }, cursor.leases()?.pushes_to.clone()?))
            });
            pushing.collect::<Vec<_>>()
        });

        let mut of_cursors = BTreeSet::new();
        for (which, subject) in pushing.unwrap_or_default() {
            let _or_no_leader = self.readers.sync_reader(&which);
            of_cursors.insert(self.log.offer(&which.name, which.generation, subject));
        }
        let mut parts = self.readers.offers();
        parts.insert(OFFER_PARTS, Arc::new(of_cursors));
        parts
    }

    /// Whether cursors must be advanced past markers and aborted records. Those would stay as lag behind the last
    /// message that a consumer takes, and later count as lost.
    fn may_lag_by_markers(&self) -> bool {
        self.log.machine(|machine| machine.has_transactions() && machine.stream().cursor_count() > 0) == Ok(true)
    }

    /// The rules that the image has for the stream, if they are newer than the log's.
    fn newer_rules(&self) -> Option<Command> {
        let limits = self.log.context.image.borrow().subject_stream(&self.log.queue)?.limits;
        let version = self.log.machine(|machine| machine.stream().limits().version).ok()?;
        (version < limits.version).then_some(Command::Keep(Named(limits)))
    }

    pub(crate) async fn commit_rules(&self) -> Result<()> {
        let Some(command) = self.newer_rules() else { return Ok(()) };
        // New rules may make the readers named cursors, which begin at the committed positions.
        self.readers.commit_positions().await?;
        self.log.proposals.run(command).await.map(drop)
    }
}
