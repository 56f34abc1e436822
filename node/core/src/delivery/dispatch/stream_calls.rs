//! The leader's side of streams and named cursors: answers the calls of gateways. What a call changes goes through
//! `turns`, and is answered after its commit. Keeps no state except a cache, the lines of waiting consumers and the
//! roster of readers.
//! Invariant: for whatever reads, waits or counts, the log ends at its last stable offset; see [`extent_of`].

use std::time::Duration;

use bytes::Bytes;
use futures::future::join;
use model::controller::topology::LogOperation;
use model::named::{Named, Report};
use model::partition::PartitionMachine;
use model::planted::{self, Bug};
use model::stream::{
    Command, Cursor, DeadlineCommand, Ephemeral, Extent, Head, IdRefusal, Reply, Rules, StreamRefusal, UnmetCondition,
    Usage,
};
use tokio::time::timeout;

use crate::delivery::records::Visible;
use crate::delivery::{
    CursorStart, Cursors, Handle, Page, RangeBound, ReadRange, ReadWatermark, StreamCounters, TrimRequest, TrimStrategy,
};
use crate::peer::clock::SharedClock;
use crate::rpc::streams::{Call, CallError, CursorCall, Outcome};

/// How long a wait lasts at the leader: a link gives up on a peer that answers nothing for 5 s.
pub(crate) const WAIT: Duration = Duration::from_secs(2);

pub(crate) type Result<T> = std::result::Result<T, CallError>;

impl Handle {
    pub(crate) fn machine<R>(&self, read: impl FnOnce(&PartitionMachine) -> R) -> Result<R> {
        self.local.raft().partition(read).ok_or(CallError::Retry)
    }

    /// A deposed leader may be behind, so what it knows must not end a client's work.
    pub(crate) async fn confirm(&self) -> Result<()> {
        if self.is_confirmed().await { Ok(()) } else { Err(CallError::Retry) }
    }

    /// For a call that may find nothing to do: no commit then shows that this node still leads.
    pub(crate) async fn confirm_idle(&self) -> Result<()> {
        if planted::is(Bug::IdleUnconfirmed) { Ok(()) } else { self.confirm().await }
    }

    pub(crate) async fn confirmed<R>(&self, read: impl FnOnce(&PartitionMachine) -> R) -> Result<R> {
        self.confirm().await?;
        self.machine(read)
    }

    /// Refuses what a closed, expired or loading log does not answer.
    pub(crate) async fn check_serves(&self, call: &Call) -> Result<()> {
        if !self.is_open() && !matches!(call, Call::Seen(_)) {
            return Err(CallError::Retry);
        }
        if self.has_expired() {
            return Err(StreamRefusal::Id(UnmetCondition::Expired.into()).into());
        }
        // A loading log still has its removed records, and lacks others.
        let reads = matches!(
            call,
            Call::Read(_) | Call::Fetch(_) | Call::Search(..) | Call::Subjects { .. } | Call::Keyed { .. }
        );
        if reads && self.machine(|machine| machine.stream().is_loading())? {
            self.confirm().await?;
            return Err(StreamRefusal::Id(UnmetCondition::Sealed.into()).into());
        }
        Ok(())
    }

    pub(crate) async fn change(&self, command: Command) -> Result<Outcome> {
        match self.of_named.turns.run(command).await? {
            Reply::Changed(count) => Ok(Outcome::Changed(count)),
            Reply::Claimed(claimed) => Ok(Outcome::Claimed(claimed, None)),
            Reply::Deleted(results) => Ok(Outcome::Deleted(results)),
        }
    }

    /// Waits until the stable part of the log has grown since `seen`; or until the cursor has a due message, or unread
    /// ones and something has happened since.
    pub(crate) async fn wait(&self, cursor: Option<&str>, seen: ReadWatermark, clock: &SharedClock) -> Result<Outcome> {
        let until_news = |machine: &PartitionMachine| {
            let Some(name) = cursor else {
                return Some(if machine.last_stable_offset() > seen.next { Duration::ZERO } else { WAIT });
            };
            let (_, cursor) = machine.stream().cursor(name)?;
            let has_unread = cursor.credit() > 0 && cursor.unread(machine.stable_extent()).next().is_some();
            if machine.applied().0 > seen.applied && has_unread {
                return Some(Duration::ZERO);
            }
            Some(crate::delivery::consumer::leader::pull::until_due(cursor, machine, clock.wall_ms()).unwrap_or(WAIT))
        };

        let mut news = self.local.news();
        let waiting = async {
            while self.is_open() {
                match self.machine(until_news)? {
                    Some(Duration::ZERO) => return Ok(()),
                    Some(pause) => {
                        timeout(pause, news.changed()).await.unwrap_or(Ok(())).map_err(|_| CallError::Retry)?
                    }
                    None => return self.confirmed(until_news).await?.map(drop).ok_or(StreamRefusal::NoCursor.into()),
                }
            }
            Err(CallError::Retry)
        };
        if let Ok(woken) = timeout(WAIT, waiting).await {
            return woken.map(|()| Outcome::Woken(true));
        }

        // No entry tells an ordered cursor that the node's budget lets it look further ahead; only a take finds out.
        let is_blocked = |machine: &PartitionMachine| {
            cursor.and_then(|name| machine.stream().cursor(name)).is_some_and(|(_, cursor)| {
                cursor.rules().ordered_by.is_some() && cursor.unread(machine.stable_extent()).next().is_some()
            })
        };
        self.machine(is_blocked).map(Outcome::Woken)
    }
}

/// The log as a cursor sees it. Only a share group may read beyond the last stable offset.
pub(crate) fn extent_of(cursor: &Cursor, machine: &PartitionMachine) -> Extent {
    if Visible::of(cursor) == Visible::Committed { machine.stable_extent() } else { machine.extent() }
}

pub(crate) fn seen(machine: &PartitionMachine) -> ReadWatermark {
    ReadWatermark { next: machine.last_stable_offset(), applied: machine.applied().0 }
}

pub(crate) fn packed(page: Page) -> (Outcome, Vec<Bytes>) {
    let (packed, parts) = page.pack();
    (Outcome::Page(packed), parts)
}

impl Cursors {
    pub(crate) async fn serve_call(&self, handle: &Handle, call: Call) -> Result<(Outcome, Vec<Bytes>)> {
        handle.check_serves(&call).await?;

        let outcome = match call {
            Call::Read(span) => return self.read_here(handle, span).await.map(packed),
            Call::Fetch(offsets) => return self.fetch_here(handle, &offsets).await.map(packed),
            Call::Search(span, pattern) => return self.search_here(handle, span, &pattern).await.map(packed),
            Call::Keyed { keys, with_values } => return Box::pin(self.keyed_here(handle, &keys, with_values)).await,
            Call::Reader(call) => return Box::pin(self.serve_readers(handle, call)).await,
            Call::Cursor(name, call) => return self.serve_consumer(handle, &name, call).await,
            Call::AfterReceipts { name, receipts, call } => {
                // Both calls are queued before either commits, so they share an entry.
                let settle = Box::pin(self.serve_consumer(handle, &name, CursorCall::Settle(receipts)));
                let (settled, served) = join(settle, Box::pin(self.serve_consumer(handle, &name, call))).await;
                return settled.and(served);
            }

            Call::Describe => {
                Outcome::Stream(handle.confirmed(|machine| machine.stream().view(machine.stable_extent())).await?)
            }
            Call::Usage => Outcome::Usage(Report(self.usage_here(handle).await?)),
            Call::Subjects { patterns, span } => {
                handle.confirm().await?;
                Outcome::Subjects(Report(self.subjects_here(handle, &patterns, span).await?))
            }
            Call::Cursors => return self.cursors_here(handle).await,
            Call::Wait { cursor, seen } => {
                cursor.iter().for_each(|name| handle.note_use(name, WAIT));
                handle.wait(cursor.as_deref(), seen, self.clock().as_ref()).await?
            }
            Call::Seen(notice) => {
                handle.note_seen(notice);
                Outcome::Changed(0)
            }

            Call::Lifetime(of) => self.lifetime_here(handle, of).await?,
            Call::Renew(renewal) => handle.change(Command::Deadline(DeadlineCommand::Renew(renewal))).await?,

            Call::Trim(trim) => self.trim_here(handle, trim).await?,
            Call::Remove(ids) => handle.change(Command::Remove(self.positions(handle, &ids).await?)).await?,
            Call::Erase(records) => handle.change(Command::Remove(records)).await?,
            Call::Delete(ids, policy) => self.delete_here(handle, None, ids, policy).await?,
            Call::PlanTrim(trim, policy) => self.plan_trim_here(handle, trim, policy).await?,
            Call::TrimStep(step) => handle.change(Command::TrimStep(step)).await?,
            Call::SetLast(last) => self.set_last_here(handle, last).await?,
            Call::Open { name, token, from } => self.open_here(handle, name, token, from, Rules::default()).await?,
            Call::OpenWith { name, token, from, rules } => self.open_here(handle, name, token, from, rules.0).await?,
        };
        Ok((outcome, Vec::new()))
    }

    /// The readers travel in the parts.
    pub(crate) async fn cursors_here(&self, handle: &Handle) -> Result<(Outcome, Vec<Bytes>)> {
        let views = handle.confirmed(|machine| {
            let stream = machine.stream();
            stream.cursors().map(|(_, cursor)| cursor.view(stream, extent_of(cursor, machine))).collect()
        });
        Ok((Outcome::Cursors(Report(views.await?)), Box::pin(self.reader_views(handle)).await?))
    }

    pub(crate) async fn usage_here(&self, handle: &Handle) -> Result<Usage> {
        let read =
            |machine: &PartitionMachine| (machine.stream().usage(machine.stable_extent()), machine.max_timestamp().0);
        let (usage, newest_ms) = handle.confirmed(read).await?;
        // A busy stream may be trimmed faster than its first record is read.
        let first_ms = self.0.log.timestamp_at(&handle.local, usage.view.start).await.unwrap_or_default();
        let keys = if usage.keys.is_some() { usage.keys } else { self.subject_total(handle, usage.view).await };
        let last_ms = Some(newest_ms).filter(|ms| *ms >= 0);
        let has_transactions = handle.machine(PartitionMachine::has_transactions)?;
        Ok(Usage { keys, first_ms, last_ms, has_transactions, ..usage })
    }

    pub(crate) async fn trim_here(&self, handle: &Handle, trim: TrimRequest) -> Result<Outcome> {
        // Only a trim that ends within the applied log is the same on a deposed leader.
        let applied_end = handle.machine(PartitionMachine::next_offset)?;
        if trim.as_of.is_none_or(|end| end > applied_end) {
            handle.confirm_idle().await?;
        }
        let extent = handle.machine(PartitionMachine::extent)?;
        let end = trim.as_of.map_or(extent.next, |end| end.min(extent.next));
        let wanted = match trim.keep {
            TrimStrategy::Newest(count) => {
                handle.machine(|machine| machine.stream().back_from(end, count, machine.extent()))?
            }
            TrimStrategy::From(id) => self.locate(handle, RangeBound::Id(id)).await?.min(end),
        };

        let limited = trim.limit.map_or(wanted, |limit| wanted.min(extent.start.saturating_add_unsigned(limit)));
        let block = i64::try_from(trim.block).unwrap_or(i64::MAX).max(1);
        let before = if limited == end { end } else { limited - limited % block };
        if before <= extent.start && self.image.borrow().allows(&handle.queue, LogOperation::GovernTopic) {
            return Ok(Outcome::Changed(0));
        }
        handle.change(Command::Trim { before }).await
    }

    pub(crate) async fn set_last_here(&self, handle: &Handle, last: StreamCounters) -> Result<Outcome> {
        let view = handle.confirmed(|machine| machine.stream().view(machine.extent())).await?;
        let newest = ReadRange { backwards: true, ..ReadRange::tail(RangeBound::START, 1) };
        if self.read_here(handle, newest).await?.entries.first().is_some_and(|top| top.position.id > last.id) {
            return Err(StreamRefusal::Id(IdRefusal::NotGreater).into());
        }

        let added = i64::try_from(last.added.unwrap_or(view.added)).unwrap_or(i64::MAX);
        let last_removed = last.removed.unwrap_or(view.last_removed);
        let head = Head { last: last.id, last_removed, added_before: added - view.next };
        handle.change(Command::SetHead { head, checked: view.next }).await
    }

    pub(crate) async fn open_here(
        &self,
        handle: &Handle,
        name: String,
        token: u64,
        from: CursorStart,
        rules: Rules,
    ) -> Result<Outcome> {
        let max = self.config().limits.cursors_max;
        let of =
            |local: &crate::router::LocalPartition| local.raft().partition(|machine| machine.stream().cursor_count());
        let is_new = handle.machine(|machine| machine.stream().cursor(&name).is_none())?;
        if is_new && self.router.locals().iter().filter_map(|local| of(local)).sum::<usize>() >= max {
            return Err(CallError::CursorsMax(max));
        }

        let start = self.start_at(handle, from, rules.leases.is_some()).await?;
        let yielding = handle.machine(|machine| {
            let (which, known) = machine.stream().cursor(&name)?;
            Ephemeral::of(known.rules())?.yields_name.then_some(which)
        })?;
        let yielding_reader = handle.machine(|machine| {
            let (known, _) = machine.stream().reader(&name)?;
            Ephemeral::of(&known.rules)?.yields_name.then(|| known.which())
        })?;
        let replaces = Ephemeral::of(&rules).is_none();
        let open = handle.change(Command::Open { name, token, start, rules: Named(rules) });
        // Both commands are queued before either commits, so the reader's client has no time to take the name back.
        match (yielding, yielding_reader) {
            (Some(which), _) if replaces => Box::pin(join(handle.close(which), open)).await.1,
            (_, Some(which)) if replaces => Box::pin(join(handle.close_readers(&[which]), open)).await.1,
            _ => open.await,
        }
    }
}
