//! The life of the readers of a log that is led here: opening, expiring, committing their positions now and then, and
//! making one a named cursor when it is to change. Invariant: only a sweep looks at all readers, and none comes sooner
//! than a reader may expire.
use std::time::Duration;

use model::cursor::ackset::Ranges;
use model::limits::CURSOR_SETTLE_MAX;
use model::named::Named;
use model::partition::PartitionMachine;
use model::stream::{Command, ConsumerConflict, Reader, ReaderCommand, ReaderRef, StreamRefusal};
use tokio::time::Instant;

use super::ReaderLeader;
use crate::delivery::proposals::Result;
use crate::rpc::streams::{CallError, Outcome};

/// What a reader repeats at most, if its gateway dies together with the leader.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// The least time between two sweeps, or readers that expire one by one would each cost a look at all.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The readers that one command names, so that an entry stays small.
const NAMED_MAX: usize = 4_096;
/// In a full log, so many readers give way at once that have had no subscriber for this long.
const EVICTED_MAX: usize = 1_024;
const ABANDONED_DELAY: Duration = Duration::from_secs(10);

impl ReaderLeader {
    pub(super) async fn open(&self, reader: Reader, from: i64) -> Result<Outcome> {
        let max = self.log.context.config().limits.cursors_max;
        if self.readers_on_node() >= max && self.reader_named(&reader.name)?.is_none() {
            self.close_abandoned().await?;
            if self.readers_on_node() >= max {
                return Err(CallError::CursorsMax(max));
            }
        }

        if reader.lasts_below <= from {
            return self.open_reader(reader, from.max(self.log.machine(PartitionMachine::log_start)?)).await;
        }
        let patterns = reader.leases().map(|leases| leases.subjects.clone()).unwrap_or_default();
        let lasts = self.index.last_of_subjects(&patterns, reader.lasts_below).await?;
        let first = lasts.first().copied().unwrap_or(reader.lasts_below);

        let (name, token) = (reader.name.clone(), reader.token);
        let opened = self.open_reader(reader, first).await?;
        let own = self.log.machine(|machine| {
            machine.stream().reader(&name).filter(|(known, _)| known.token == token).map(|(known, _)| known.which())
        })?;
        if let Some(which) = own {
            self.table().cache_lasts(which, lasts.into());
        }
        Ok(opened)
    }

    /// The readers in the replicas of this node.
    fn readers_on_node(&self) -> usize {
        let count = |machine: &PartitionMachine| machine.stream().readers().len();
        self.log.context.router.locals().iter().filter_map(|local| local.raft().partition(count)).sum()
    }

    async fn open_reader(&self, reader: Reader, from: i64) -> Result<Outcome> {
        let name = reader.name.clone();
        let is_bounded = reader.leases().is_some_and(|leases| leases.consumers_max.is_some());
        let open = Command::Reader(ReaderCommand::Open { reader: Box::new(Named(reader)), from });

        let mut opened = self.log.change(open.clone()).await;
        let is_full = opened == Err(StreamRefusal::Conflict(ConsumerConflict::ConsumersMax).into()) && !is_bounded;
        if is_full {
            self.close_abandoned().await?;
            opened = self.log.change(open).await;
        }
        if let Some(which) = self.reader_named(&name)? {
            self.sync_reader(&which)?;
        }
        opened
    }

    async fn close_abandoned(&self) -> Result<()> {
        let abandoned = self.abandoned();
        self.close_readers(&abandoned).await
    }

    /// The longest abandoned first.
    fn abandoned(&self) -> Vec<ReaderRef> {
        let table = self.table();
        let all = table.live.iter().filter_map(|(which, live)| Some((live.abandoned_since()?, which)));
        let mut all: Vec<_> = all.filter(|(since, _)| since.elapsed() >= ABANDONED_DELAY).collect();
        all.sort_unstable();
        all.into_iter().take(EVICTED_MAX).map(|(_, which)| which.clone()).collect()
    }

    pub(crate) async fn close_readers(&self, readers: &[ReaderRef]) -> Result<()> {
        for some in readers.chunks(NAMED_MAX) {
            self.log.change(Command::Reader(ReaderCommand::Close(some.to_vec()))).await?;
            some.iter().try_for_each(|which| self.sync_reader(which))?;
        }
        Ok(())
    }

    /// The cursor passes over what lies before and between the ascending offsets `lasts`.
    pub(super) async fn promote(&self, which: &ReaderRef, lasts: &[i64]) -> Result<()> {
        let delivered = self.with_reader(which, |live| live.sent)?.ok_or(CallError::Retry)?;
        let firsts = [delivered.next].into_iter().chain(lasts.iter().map(|last| last + 1));
        let between = firsts.zip(lasts.iter().copied()).filter(|(from, to)| from < to);
        let skipped = Ranges::of(between.take(CURSOR_SETTLE_MAX));

        match self
            .log
            .change(Command::Reader(ReaderCommand::Promote { which: which.clone(), delivered, skipped }))
            .await
        {
            // Another call may have promoted the reader meanwhile.
            Ok(_) | Err(CallError::Refused(StreamRefusal::NoCursor)) => self.sync_reader(which),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn commit_positions(&self) -> Result<()> {
        let moved: Vec<_> = {
            let table = self.table();
            let moved = table.live.iter().filter(|(_, live)| live.sent != live.committed);
            moved.map(|(which, live)| (which.clone(), live.sent)).collect()
        };
        for some in moved.chunks(NAMED_MAX) {
            self.log.change(Command::Reader(ReaderCommand::Advance(some.to_vec()))).await?;
            for (which, sent) in some {
                self.with_reader(which, |live| live.committed = *sent)?;
            }
        }
        Ok(())
    }

    /// Sweeps if that is due, and returns when it is next; `None` if the log has no reader.
    pub(crate) async fn maintain(&self) -> Result<Option<Duration>> {
        let count = self.log.machine(|machine| machine.stream().readers().len())?;
        let now = Instant::now();
        let (known, sweep_at) = {
            let table = self.table();
            (table.live.len(), table.sweep_at)
        };
        if count == 0 && known == 0 {
            return Ok(None);
        }
        if let Some(at) = sweep_at.filter(|at| now < *at && count > 0) {
            return Ok(Some(at - now));
        }

        // A new leader knows no reader, and a call that is dropped tells nothing of its command.
        if known != count {
            let mut all: Vec<ReaderRef> = self.table().live.keys().cloned().collect();
            self.log.machine(|machine| all.extend(machine.stream().readers().map(|(reader, _)| reader.which())))?;
            all.iter().try_for_each(|which| self.sync_reader(which))?;
        }
        let is_commit_due = *self.table().commit_at.get_or_insert(now + COMMIT_INTERVAL) <= now;
        if is_commit_due {
            self.commit_positions().await?;
            self.table().commit_at = Some(now + COMMIT_INTERVAL);
        }

        let (expired, next_at) = self.sweep();
        self.close_readers(&expired).await?;
        Ok(Some(next_at.saturating_duration_since(Instant::now())))
    }

    /// Returns the readers that have expired, and when the next sweep is due.
    fn sweep(&self) -> (Vec<ReaderRef>, Instant) {
        let now = Instant::now();
        let mut table = self.table();
        table.drop_passed_lasts();

        let mut next_at = table.commit_at.unwrap_or(now);
        let mut expired = Vec::new();
        for (which, live) in &table.live {
            match live.expires_at() {
                Some(end) if end <= now => expired.push(which.clone()),
                Some(end) => next_at = next_at.min(end),
                None => {}
            }
        }
        let next_at = next_at.max(now + SWEEP_INTERVAL_MIN);
        table.sweep_at = Some(next_at);
        (expired, next_at)
    }
}
