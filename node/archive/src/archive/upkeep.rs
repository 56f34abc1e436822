//! The archiver's long work beside its rounds: checking what is stored, pruning, renewing and scrubbing.
//! Invariants: none of it holds up a round, and no failure of it stops the points. The steps run one after another, so
//! the rounds keep half of `archive.bytes_per_second`.
use std::sync::Arc;
use std::time::Duration;

use model::planted::{self, Bug};
use tokio::time::Instant;

use super::ages::Ages;
use super::chain::Chain;
use super::copying::PROBES;
use super::error::FormatError;
use super::listing::Listing;
use super::place::Archive;
use super::prune::Orphans;
use super::renewal::{RETRY_DELAY_MAX, Renewal};
use super::scrub::Scrubber;
use super::session::ArchiverSession;

/// A pass lists the archive, so it follows a round only after this part of `keep` or of the scrub interval.
const PASS_PART: u32 = 20;
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// The interval between two comparisons of the listing with the points.
const DAY: Duration = Duration::from_secs(86_400);

struct Upkeep {
    session: Arc<ArchiverSession>,
    ages: Ages,
    orphans: Orphans,
    renewal: Renewal,
    scrubber: Scrubber,
    /// When the listing was last compared with the points; `None` before the first pass that has a chain.
    compared: Option<Instant>,
    /// Why pruning has failed, and when to try again.
    unpruned: Option<(String, Instant)>,
}

impl ArchiverSession {
    pub(super) async fn keep_up(self: Arc<Self>) {
        let mut upkeep = Upkeep {
            session: self.clone(),
            ages: Ages::default(),
            orphans: Orphans::default(),
            renewal: Renewal::default(),
            scrubber: Scrubber::default(),
            compared: None,
            unpruned: None,
        };
        let mut passed: Option<Instant> = None;
        let mut failure: Option<FormatError> = None;
        loop {
            self.upkeep_due.notified().await;
            let has_unread = self.head.lock().unread.is_some();
            let interval = match failure {
                Some(_) => upkeep.pass_interval().min(RETRY_DELAY_MAX),
                None if has_unread && self.current().is_some() => Duration::ZERO,
                None => upkeep.pass_interval(),
            };
            if passed.is_some_and(|at| at.elapsed() < interval) {
                upkeep.renewal.run_if_due(&self, &upkeep.ages).await;
                continue;
            }
            // The rounds report a place that is down.
            let Ok(archive) = self.archiver.open().await else { continue };

            failure = Box::pin(upkeep.pass(&archive)).await.err();
            passed = Some(Instant::now());

            let failed = failure.as_ref().map(|error| format!("archive verification failed: {error}"));
            let error = failed.or_else(|| upkeep.unpruned.as_ref().map(|(words, _)| words.clone()));
            let before = std::mem::replace(&mut self.archiver.state().report.upkeep_error, error.clone());
            if let Some(error) = error.filter(|error| before.as_ref() != Some(error)) {
                tracing::warn!(error, "archive maintenance failed");
            }
        }
    }
}

/// A session can end in the middle of a copy.
impl Drop for Upkeep {
    fn drop(&mut self) {
        let mut state = self.session.archiver.state();
        state.renewal = None;
        state.renewal_error = None;
        state.conflict = None;
        state.report.upkeep_error = None;
    }
}

impl Upkeep {
    fn keep(&self) -> Duration {
        Duration::from_millis(self.session.archiver.settings().keep_ms)
    }

    fn scrub_interval(&self) -> Option<Duration> {
        let interval = self.session.archiver.scrub_interval.unwrap_or_else(|| self.keep());
        (!interval.is_zero()).then_some(interval)
    }

    fn pass_interval(&self) -> Duration {
        let shortest = self.keep().min(self.scrub_interval().unwrap_or(Duration::MAX));
        (shortest / PASS_PART).min(PASS_INTERVAL_MAX)
    }

    /// A step that fails does not prevent the later steps.
    async fn pass(&mut self, archive: &Archive) -> Result<(), FormatError> {
        let session = self.session.clone();
        let archiver = &session.archiver;
        // A listing from before the chain's last point would lack that point.
        let current = session.current();
        let archive = &current.as_ref().map_or_else(|| archive.clone(), |current| current.unlock(archive));
        let listing = archive.list(&archiver.cluster.cluster_id()).await?;
        self.ages.follow(listing.points(), archiver.cluster.clock().wall_ms(), archiver.settings().keep_ms);

        session.store_damage_markers(archive, &listing).await;

        // Pruning precedes the renewal, since a full place takes no new generation.
        let mut result = self.prune(archive, &listing).await;
        if let Some(current) = &current {
            let checked = match self.check(archive, &listing, &current.chain).await {
                Err(error @ FormatError::Damaged { .. }) => session.note_damage(archive, &error).await,
                checked => checked,
            };
            result = result.and(checked);
        }

        if let Some(interval) = self.scrub_interval().filter(|_| !planted::is(Bug::ArchiveNotScrubbed)) {
            let step = self.pass_interval();
            self.scrubber.plan(&session, &listing, interval, step);
        }
        self.renewal.run_if_due(&session, &self.ages).await;
        let scrubbed = self.scrubber.run(&session, archive, listing).await;
        result.and(scrubbed)
    }

    async fn check(&mut self, archive: &Archive, listing: &Listing, chain: &Chain) -> Result<(), FormatError> {
        let archiver = &self.session.archiver;
        if self.compared.is_none() {
            let has_later = listing.generations.iter().any(|other| other.name.number > chain.generation.number);
            self.renewal.is_unfinished = has_later && archiver.state().conflict.is_none();
        }
        // The first round has compared the points, or begun a generation.
        let compared = *self.compared.get_or_insert(self.session.began);

        let unread = self.session.head.lock().unread.clone();
        if let Some(first) = unread.filter(|first| first.generation == chain.generation) {
            let read = archive.read_back(listing, &first, &mut |_, _| Ok(()), &|_| ()).await;
            match read {
                Ok(_) => self.renewal.failures = 0,
                Err(error @ FormatError::Damaged { .. }) => {
                    self.session.note_damage(archive, &error).await?;
                    // A store that damages every full copy must not be filled with them.
                    self.renewal.back_off(archiver.every(), DAY);
                    archiver.state().renewal_error = Some(error.to_string());
                }
                Err(error) => return Err(error),
            }
            self.session.head.lock().unread.take_if(|unread| *unread == first);
        }

        if let Some(last) = chain.last.as_ref().filter(|_| compared.elapsed() >= DAY) {
            archive.resume(listing, last).await?;
            self.compared = Some(Instant::now());
        }
        Ok(())
    }

    async fn prune(&mut self, archive: &Archive, listing: &Listing) -> Result<(), FormatError> {
        let archiver = &self.session.archiver;
        let orphans = self.orphans.expired(listing, archiver.cluster.clock().wall_ms());
        let conflict = archive.conflict(listing).await?;
        archiver.state().conflict = conflict;
        if conflict.is_some() || self.unpruned.as_ref().is_some_and(|(_, retry)| Instant::now() < *retry) {
            return Ok(());
        }

        // Pruning reads a whole generation before it deletes, so it is neither begun in vain nor repeated at once.
        let keep_ms = archiver.settings().keep_ms;
        let ages = &self.ages;
        let probe_and_orphans = [vec![format!("{PROBES}absent")], orphans].concat();
        let (pruned, delay) = match archive.delete_all(&probe_and_orphans).await {
            Ok(()) => {
                let pruned = archive.prune(&listing.cluster_id, &|point| ages.is_old(point, keep_ms)).await;
                (pruned, self.keep().min(DAY))
            }
            Err(error) => (Err(error), Duration::ZERO),
        };

        self.unpruned = None;
        match pruned {
            Ok(0) => {}
            Ok(objects) => tracing::info!(objects, "deleted expired objects from the archive"),
            Err(error) => {
                self.session.note_damage(archive, &error).await?;
                self.unpruned = Some((format!("cannot delete old recovery points: {error}"), Instant::now() + delay));
            }
        }
        Ok(())
    }
}
