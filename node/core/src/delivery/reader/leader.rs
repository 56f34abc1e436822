//! The life of the readers of a log that is led here: opening, expiring, committing their positions now and then, and
//! making one a named cursor when it is to change. Invariant: only a sweep looks at all readers, and none comes sooner
//! than a reader may expire.
pub(crate) mod pull;
pub(crate) mod roster;

use std::time::Duration;

use model::cursor::ackset::Ranges;
use model::limits::CURSOR_SETTLE_MAX;
use model::named::Named;
use model::stream::{Command, ConsumerConflict, Reader, ReaderCommand, ReaderRef, StreamRefusal};
use parking_lot::MutexGuard;
use tokio::time::{Instant, timeout};

use crate::delivery::Handle;
use crate::delivery::dispatch::stream_calls::Result;
use crate::rpc::streams::{CallError, Outcome};
use crate::rpc::subjects::{Interest, PushConsumer, Role};
use roster::{LiveReader, Roster};

/// What a reader repeats at most, if its gateway dies together with the leader.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// The least time between two sweeps, or readers that expire one by one would each cost a look at all.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The readers that one command names, so that an entry stays small.
const NAMED_MAX: usize = 4_096;
/// How long a description waits for a page that is on its way.
const SENDING_TIMEOUT: Duration = Duration::from_secs(1);
/// In a full log, so many readers give way at once that have had no subscriber for this long.
const EVICTED_MAX: usize = 1_024;
const ABANDONED_DELAY: Duration = Duration::from_secs(10);

impl Handle {
    /// Each term begins with an empty roster. Never call this while the machine is read.
    pub(crate) fn roster(&self) -> MutexGuard<'_, Roster> {
        let term = self.local.raft().status_now().term;
        let mut roster = self.of_named.roster.lock();
        if roster.term < term {
            *roster = Roster::of_term(term);
        }
        roster
    }

    pub(crate) fn reader_named(&self, name: &str) -> Result<Option<ReaderRef>> {
        self.machine(|machine| machine.stream().reader(name).map(|(reader, _)| reader.which()))
    }

    /// Brings the roster up to date with the log for one reader, and changes it there. `None` if it has ended.
    pub(crate) fn with_reader<R>(
        &self,
        which: &ReaderRef,
        change: impl FnOnce(&mut LiveReader) -> R,
    ) -> Result<Option<R>> {
        let mut roster = self.roster();
        let has_changed = self.machine(|machine| match machine.stream().reader_at(which) {
            Some(_) if roster.live.contains_key(which) => false,
            Some((reader, committed)) => {
                roster.insert(which.clone(), LiveReader::new(reader, committed, self.offer_of(reader)));
                true
            }
            None => roster.remove(which),
        })?;

        let live = roster.live.get_mut(which);
        if has_changed {
            self.of_named.needs_maintenance.notify_one();
            if live.is_none() {
                self.local.pulse();
            }
        }
        Ok(live.map(change))
    }

    pub(crate) fn follow_reader(&self, which: &ReaderRef) -> Result<()> {
        self.with_reader(which, |_| ()).map(drop)
    }

    fn offer_of(&self, reader: &Reader) -> Option<Interest> {
        Some(self.offer(&reader.name, reader.generation, reader.leases()?.pushes_to.clone()?))
    }

    /// The offer of a cursor or a reader that pushes to `subject`.
    pub(crate) fn offer(&self, name: &str, generation: u64, subject: String) -> Interest {
        let source = PushConsumer { stream: self.queue.name.clone(), cursor: name.to_owned(), generation };
        Interest { vhost: self.queue.vhost.clone(), subject, role: Role::Source(source) }
    }

    pub(crate) async fn open_reader(&self, reader: Reader, from: i64) -> Result<Outcome> {
        let name = reader.name.clone();
        let is_bounded = reader.leases().is_some_and(|leases| leases.consumers_max.is_some());
        let open = Command::Reader(ReaderCommand::Open { reader: Box::new(Named(reader)), from });

        let mut opened = self.change(open.clone()).await;
        let is_full = opened == Err(StreamRefusal::Conflict(ConsumerConflict::ConsumersMax).into()) && !is_bounded;
        if is_full {
            self.close_abandoned().await?;
            opened = self.change(open).await;
        }
        if let Some(which) = self.reader_named(&name)? {
            self.follow_reader(&which)?;
        }
        opened
    }

    pub(crate) async fn close_abandoned(&self) -> Result<()> {
        let abandoned = self.abandoned();
        self.close_readers(&abandoned).await
    }

    /// The longest abandoned first.
    fn abandoned(&self) -> Vec<ReaderRef> {
        let roster = self.roster();
        let all = roster.live.iter().filter_map(|(which, live)| Some((live.abandoned_since()?, which)));
        let mut all: Vec<_> = all.filter(|(since, _)| since.elapsed() >= ABANDONED_DELAY).collect();
        all.sort_unstable();
        all.into_iter().take(EVICTED_MAX).map(|(_, which)| which.clone()).collect()
    }

    pub(crate) async fn close_readers(&self, readers: &[ReaderRef]) -> Result<()> {
        for some in readers.chunks(NAMED_MAX) {
            self.change(Command::Reader(ReaderCommand::Close(some.to_vec()))).await?;
            some.iter().try_for_each(|which| self.follow_reader(which))?;
        }
        Ok(())
    }

    /// Waits briefly until the gateway of a page that is on its way has told what it has sent.
    pub(crate) async fn await_sent(&self, which: &ReaderRef) {
        let token = || self.roster().live.get(which).and_then(|live| Some(live.held()?.token));
        let Some(held) = token() else { return };
        let released = async {
            loop {
                let noted = self.of_named.has_notes.notified();
                if token() != Some(held) {
                    return;
                }
                noted.await;
            }
        };
        let _or_as_it_is = timeout(SENDING_TIMEOUT, released).await;
    }

    /// The cursor passes over what lies before and between the ascending offsets `lasts`.
    pub(crate) async fn promote(&self, which: &ReaderRef, lasts: &[i64]) -> Result<()> {
        let delivered = self.with_reader(which, |live| live.sent)?.ok_or(CallError::Retry)?;
        let firsts = [delivered.next].into_iter().chain(lasts.iter().map(|last| last + 1));
        let between = firsts.zip(lasts.iter().copied()).filter(|(from, to)| from < to);
        let skipped = Ranges::of(between.take(CURSOR_SETTLE_MAX));

        match self.change(Command::Reader(ReaderCommand::Promote { which: which.clone(), delivered, skipped })).await {
            // Another call may have promoted the reader meanwhile.
            Ok(_) | Err(CallError::Refused(StreamRefusal::NoCursor)) => self.follow_reader(which),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn commit_positions(&self) -> Result<()> {
        let moved: Vec<_> = {
            let roster = self.roster();
            let moved = roster.live.iter().filter(|(_, live)| live.sent != live.committed);
            moved.map(|(which, live)| (which.clone(), live.sent)).collect()
        };
        for some in moved.chunks(NAMED_MAX) {
            self.change(Command::Reader(ReaderCommand::Advance(some.to_vec()))).await?;
            for (which, sent) in some {
                self.with_reader(which, |live| live.committed = *sent)?;
            }
        }
        Ok(())
    }

    /// Sweeps if that is due, and returns when it is next; `None` if the log has no reader.
    pub(crate) async fn tend_readers(&self) -> Result<Option<Duration>> {
        let count = self.machine(|machine| machine.stream().readers().len())?;
        let now = Instant::now();
        let (known, sweep_at) = {
            let roster = self.roster();
            (roster.live.len(), roster.sweep_at)
        };
        if count == 0 && known == 0 {
            return Ok(None);
        }
        if let Some(at) = sweep_at.filter(|at| now < *at && count > 0) {
            return Ok(Some(at - now));
        }

        // A new leader knows no reader, and a call that is dropped tells nothing of its command.
        if known != count {
            let mut all: Vec<ReaderRef> = self.roster().live.keys().cloned().collect();
            self.machine(|machine| all.extend(machine.stream().readers().map(|(reader, _)| reader.which())))?;
            all.iter().try_for_each(|which| self.follow_reader(which))?;
        }
        let is_commit_due = *self.roster().commit_at.get_or_insert(now + COMMIT_INTERVAL) <= now;
        if is_commit_due {
            self.commit_positions().await?;
            self.roster().commit_at = Some(now + COMMIT_INTERVAL);
        }

        let (expired, next_at) = self.sweep();
        self.close_readers(&expired).await?;
        Ok(Some(next_at.saturating_duration_since(Instant::now())))
    }

    /// Returns the readers that have expired, and when the next sweep is due.
    fn sweep(&self) -> (Vec<ReaderRef>, Instant) {
        let now = Instant::now();
        let mut roster = self.roster();
        roster.drop_passed_lasts();

        let mut next_at = roster.commit_at.unwrap_or(now);
        let mut expired = Vec::new();
        for (which, live) in &roster.live {
            match live.expires_at() {
                Some(end) if end <= now => expired.push(which.clone()),
                Some(end) => next_at = next_at.min(end),
                None => {}
            }
        }
        let next_at = next_at.max(now + SWEEP_INTERVAL_MIN);
        roster.sweep_at = Some(next_at);
        (expired, next_at)
    }
}
