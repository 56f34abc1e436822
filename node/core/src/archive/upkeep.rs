//! The archiver's long work beside its rounds: checking what is stored, pruning, and beginning new generations.
//! Invariant: none of it holds up a round, and no failure of it stops the points.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::ages::Ages;
use super::chain::Chain;
use super::copying::{PROBES, Purpose, RoundError};
use super::error::FormatError;
use super::listing::Listing;
use super::place::Archive;
use super::session::{ArchiverSession, Basis};
use crate::rpc::requests::Sizes;

/// A pass lists the archive, so it follows a round only after this part of `keep`, or after an hour.
const PASS_PART: u32 = 20;
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// Shorter than the alert waits, so that one failed request raises none.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);
/// The interval between two comparisons of the listing with the points.
const DAY: Duration = Duration::from_secs(86_400);
/// A smaller generation ends only by its age.
const GENERATION_BYTES_MIN: u64 = 1 << 30;

struct Upkeep {
    session: Arc<ArchiverSession>,
    ages: Ages,
    /// The first round has compared the points, or begun a generation.
    compared: Instant,
    /// Why pruning has failed, and when to try again.
    unpruned: Option<(String, Instant)>,
}

impl ArchiverSession {
    pub(super) async fn keep_up(self: Arc<Self>) {
        let mut upkeep = Upkeep { session: self.clone(), ages: Ages::default(), compared: self.began, unpruned: None };
        let mut passed: Option<Instant> = None;
        let mut interval_max = PASS_INTERVAL_MAX;
        loop {
            self.round_ended.notified().await;
            if passed.is_some_and(|at| at.elapsed() < (upkeep.keep() / PASS_PART).min(interval_max)) {
                continue;
            }
            // The rounds report a place that is down.
            let Ok(archive) = self.archiver.open().await else { continue };

            let failed = upkeep.pass(&archive).await.err();
            passed = Some(Instant::now());
            interval_max = if failed.is_some() { RETRY_DELAY_MAX } else { PASS_INTERVAL_MAX };

            let failed = failed.map(|error| format!("archive verification or a new full backup failed: {error}"));
            let error = failed.or_else(|| upkeep.unpruned.as_ref().map(|(words, _)| words.clone()));
            let before = std::mem::replace(&mut self.archiver.state().report.upkeep_error, error.clone());
            if let Some(error) = error.filter(|error| before.as_ref() != Some(error)) {
                tracing::warn!(error, "archive maintenance failed");
            }
        }
    }
}

/// A term also ends in the middle of a copy.
impl Drop for Upkeep {
    fn drop(&mut self) {
        let mut state = self.session.archiver.state();
        state.renewal = None;
        state.report.upkeep_error = None;
    }
}

impl Upkeep {
    fn keep(&self) -> Duration {
        Duration::from_millis(self.session.archiver.settings().keep_ms)
    }

    /// The present chain, unless the next round replaces it.
    fn chain(&self) -> Option<Chain> {
        let head = self.session.head.lock();
        head.chain().filter(|_| head.replacement.is_none()).cloned()
    }

    async fn pass(&mut self, archive: &Archive) -> Result<(), RoundError> {
        let archiver = self.session.archiver.clone();
        // A listing from before the chain's last point would lack that point.
        let chain = self.chain();
        let listing = archive.list(&archiver.cluster.cluster_id()).await?;
        self.ages.follow(listing.points(), archiver.cluster.clock().wall_ms(), archiver.settings().keep_ms);

        if let Some(chain) = chain {
            match self.check(archive, &listing, &chain).await {
                Err(error @ FormatError::Damaged { .. }) => self.session.note_damage(archive, &error).await?,
                checked => checked?,
            }
        }
        // Pruning comes first, since a full place takes no new generation.
        self.prune(archive, &listing.cluster_id).await?;

        let is_round_good = archiver.state().report.error.is_none();
        if let Some(chain) = self.chain().filter(|_| is_round_good)
            && self.is_spent(&chain).await
        {
            self.renew(archive, chain).await?;
        }
        Ok(())
    }

    async fn check(&mut self, archive: &Archive, listing: &Listing, chain: &Chain) -> Result<(), FormatError> {
        let unread = self.session.head.lock().unread.clone();
        if let Some(first) = unread.filter(|first| first.generation == chain.generation) {
            archive.read_back(listing, &first, &mut |_, _| Ok(()), &|_| ()).await?;
            self.session.head.lock().unread.take_if(|unread| *unread == first);
        }

        if let Some(last) = chain.last.as_ref().filter(|_| self.compared.elapsed() >= DAY) {
            archive.resume(listing, last).await?;
            self.compared = Instant::now();
        }
        Ok(())
    }

    async fn prune(&mut self, archive: &Archive, cluster_id: &str) -> Result<(), FormatError> {
        if self.unpruned.as_ref().is_some_and(|(_, retry)| Instant::now() < *retry) {
            return Ok(());
        }

        // Pruning reads a whole generation before it deletes, so it is neither begun in vain nor repeated at once.
        let keep_ms = self.session.archiver.settings().keep_ms;
        let ages = &self.ages;
        let (pruned, delay) = match archive.store.delete(&format!("{PROBES}absent")).await {
            Ok(()) => {
                let pruned = archive.prune(cluster_id, &|point| ages.is_old(point, keep_ms)).await;
                (pruned, self.keep().min(DAY))
            }
            Err(error) => (Err(error.into()), Duration::ZERO),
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

    /// A generation of one point holds nothing that the cluster has deleted, and a partial cluster gives no new one.
    async fn is_spent(&self, chain: &Chain) -> bool {
        let archiver = &self.session.archiver;
        let (Some(first), Some(last)) = (&chain.first, &chain.last) else { return false };
        if first == last || last.is_partial {
            return false;
        }
        if self.ages.is_old(first, archiver.settings().keep_ms) {
            return true;
        }
        if chain.bytes <= GENERATION_BYTES_MIN {
            return false;
        }

        let mut logs = BTreeMap::new();
        for (group, bytes) in archiver.cluster.ask_all(Sizes {}).await.into_iter().flatten() {
            let largest = logs.entry(group).or_insert(0);
            *largest = bytes.max(*largest);
        }
        chain.bytes / 2 > logs.values().sum::<u64>()
    }

    async fn renew(&self, archive: &Archive, old: Chain) -> Result<(), RoundError> {
        let archiver = &self.session.archiver;
        let empty = archive.begin(&archive.list(&old.generation.cluster_id).await?);
        let copied = archiver.copy(archive, empty, Purpose::Renewal).await;
        archiver.state().renewal = None;

        let chain = copied?;
        tracing::info!(generation = %chain.generation, "completed a new archive generation (full backup)");
        let mut head = self.session.head.lock();
        head.unread.clone_from(&chain.first);
        head.replacement = Some((old.generation, Basis::Chain(Box::new(chain))));
        Ok(())
    }
}
