//! Answers the calls for the readers of a log that is led here. Invariant: a pull, a wait and a description write
//! nothing, and a pull that is repeated reads from the same place.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::level::Level;
use model::named::Report;
use model::partition::PartitionMachine;
use model::planted::{self, Bug};
use model::stream::{ConsumerView, Delivered, NamedCursorView, Reader, ReaderRef, StreamRefusal};
use tokio::time::{Instant, timeout};

use super::roster::{LiveReader, Selection};
use crate::delivery::dispatch::stream_calls::{Result, WAIT, seen};
use crate::delivery::page::{Fetched, PAGE_BYTES, PAGE_MAX};
use crate::delivery::{
    ByteLimit, Cursors, Delivery, Handle, Leased, Page, PullError, RangeBound, ReadRange, TakeRequest,
};
use crate::rpc::streams::{CallError, CursorCall, Outcome, ReaderCall, ReaderNote, ReadersMark, ReadersNews};

/// How long a list of readers counts their messages. The counts of the others ignore their filters.
const COUNTING_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a count follows records that are replaced while it runs.
const RECOUNTS_MAX: usize = 8;
/// A gateway that is so many records behind wakes all its readers, rather than learn each subject.
const BEHIND_MAX: i64 = 16 * PAGE_MAX as i64;

/// The records that a reader has yet to get.
struct Unread {
    selection: Arc<Selection>,
    /// The offsets of the last record of each subject, if some lie ahead.
    lasts: Arc<[i64]>,
    from: i64,
}

impl Unread {
    fn lasts(&self) -> &[i64] {
        &self.lasts[self.lasts.partition_point(|last| *last < self.from)..]
    }

    fn present_lasts(&self, machine: &PartitionMachine, count: usize) -> Vec<i64> {
        self.lasts()
            .iter()
            .copied()
            .filter(|last| machine.stream().has(*last, machine.stable_extent()))
            .take(count)
            .collect()
    }

    /// From this offset on, the reader gets every record that matches.
    fn rest(&self) -> i64 {
        self.from.max(self.selection.lasts_below)
    }
}

impl Cursors {
    pub(crate) async fn serve_readers(&self, handle: &Handle, call: ReaderCall) -> Result<(Outcome, Vec<Bytes>)> {
        let outcome = match call {
            ReaderCall::Pull { note, take, fit } => return self.pull_reader_here(handle, note, take, fit).await,
            ReaderCall::Open { .. } if self.image().require(Level::V5).is_err() => return Err(CallError::Retry),
            ReaderCall::Open { name, token, from, lasts_below, rules } => {
                self.open_reader_here(handle, Reader { name, generation: 0, token, rules: rules.0, lasts_below }, from)
                    .await?
            }
            ReaderCall::Note(notes) => {
                let now_ms = self.clock().wall_ms();
                for note in &notes {
                    handle.with_reader(&note.which, |live| live.note(note, now_ms))?;
                }
                handle.of_named.has_notes.notify_waiters();
                Outcome::Changed(0)
            }
            ReaderCall::Wait { seen, with_subjects } => Outcome::News(self.news(handle, seen, with_subjects).await?),
        };
        Ok((outcome, Vec::new()))
    }

    /// Answers for the reader or the named cursor of this name.
    pub(crate) async fn serve_consumer(
        &self,
        handle: &Handle,
        name: &str,
        call: CursorCall,
    ) -> Result<(Outcome, Vec<Bytes>)> {
        if let Some(reader) = handle.reader_named(name)?
            && let Some(outcome) = Box::pin(self.serve_as_cursor(handle, reader, &call)).await?
        {
            return Ok((outcome, Vec::new()));
        }
        self.serve_cursor(handle, name, call).await
    }

    /// Answers a cursor's call for a reader. `None` if the call is left to a named cursor, which the reader may just
    /// have become.
    async fn serve_as_cursor(&self, handle: &Handle, which: ReaderRef, call: &CursorCall) -> Result<Option<Outcome>> {
        Ok(Some(match call {
            _ if call.is_for_group() => return handle.confirm().await.and(Err(StreamRefusal::Exists.into())),
            CursorCall::Describe => {
                handle.confirm().await?;
                // A client waits for as many messages as it is told of, so none that is too old may count.
                let _or_later = Box::pin(self.trim_by_age(handle)).await;
                handle.await_sent(&which).await;
                Outcome::Cursors(Report(vec![self.reader_view(handle, &which, true).await?]))
            }
            CursorCall::Consumers { .. } => {
                let puller = handle.with_reader(&which, |live| {
                    let (name, seen_ms) = live.puller.clone()?;
                    Some(ConsumerView { name, pending: 0, seen_ms, active_ms: live.active_ms })
                })?;
                Outcome::Consumers(puller.flatten().into_iter().collect())
            }
            CursorCall::Pending(_) => Outcome::Pending(Vec::new()),

            CursorCall::Close { generation }
            | CursorCall::SetRules { generation, .. }
            | CursorCall::Pause { generation, .. }
                if *generation != which.generation =>
            {
                return handle.confirm().await.and(Err(StreamRefusal::NoCursor.into()));
            }
            CursorCall::Close { .. } => handle.close_readers(&[which]).await.map(|()| Outcome::Changed(1))?,
            CursorCall::Seek(_)
            | CursorCall::Skip(_)
            | CursorCall::Configure(_)
            | CursorCall::SetRules { .. }
            | CursorCall::Pause { .. } => {
                handle.await_sent(&which).await;
                let unread = self.unread(handle, &which).await?;
                handle.promote(&which, &[unread.lasts(), &[unread.selection.lasts_below]].concat()).await?;
                return Ok(None);
            }

            CursorCall::Pull { .. } | CursorCall::PullInLine { .. } | CursorCall::AwaitTurns { .. } => {
                return Err(PullError::Reconfigured.into());
            }
            CursorCall::Settle(_) | CursorCall::SettleGeneration { .. } => {
                handle.with_reader(&which, LiveReader::note_use)?;
                Outcome::Changed(0)
            }
            CursorCall::GiveBack(_) | CursorCall::Revive(_) | CursorCall::Leave { .. } => Outcome::Changed(0),
            CursorCall::Take { .. }
            | CursorCall::TakeInLine { .. }
            | CursorCall::Claim { .. }
            | CursorCall::Accept(_)
            | CursorCall::AcceptAndDelete(..)
            | CursorCall::ClaimIdle { .. }
            | CursorCall::Replace { .. }
            | CursorCall::AddConsumer(_)
            | CursorCall::RemoveConsumer(_) => return Err(StreamRefusal::Exists.into()),
        }))
    }

    async fn open_reader_here(&self, handle: &Handle, reader: Reader, from: i64) -> Result<Outcome> {
        let max = self.config().limits.cursors_max;
        if self.readers_here() >= max && handle.reader_named(&reader.name)?.is_none() {
            handle.close_abandoned().await?;
            if self.readers_here() >= max {
                return Err(CallError::CursorsMax(max));
            }
        }

        if reader.lasts_below <= from {
            return handle.open_reader(reader, from.max(handle.machine(PartitionMachine::log_start)?)).await;
        }
        let patterns = reader.leases().map(|leases| leases.subjects.clone()).unwrap_or_default();
        let lasts = self.last_of_subjects(handle, &patterns, reader.lasts_below).await?;
        let first = lasts.first().copied().unwrap_or(reader.lasts_below);

        let (name, token) = (reader.name.clone(), reader.token);
        let opened = handle.open_reader(reader, first).await?;
        let own = handle.machine(|machine| {
            machine.stream().reader(&name).filter(|(known, _)| known.token == token).map(|(known, _)| known.which())
        })?;
        if let Some(which) = own {
            handle.roster().keep_lasts(which, lasts.into());
        }
        Ok(opened)
    }

    /// The readers in the replicas of this node.
    fn readers_here(&self) -> usize {
        let count = |machine: &PartitionMachine| machine.stream().readers().len();
        self.router.locals().iter().filter_map(|local| local.raft().partition(count)).sum()
    }

    async fn unread(&self, handle: &Handle, which: &ReaderRef) -> Result<Unread> {
        let known = handle.with_reader(which, |live| (live.selection.clone(), live.next()))?;
        let (selection, from) = known.ok_or(CallError::Retry)?;
        let kept = handle.roster().lasts.get(which).cloned();
        let lasts: Arc<[i64]> = match kept {
            Some(lasts) => lasts,
            None if from >= selection.lasts_below => Vec::new().into(),
            None => {
                let lasts = self.last_of_subjects(handle, &selection.patterns, selection.lasts_below).await?;
                let lasts: Arc<[i64]> = lasts.into();
                handle.roster().keep_lasts(which.clone(), lasts.clone());
                lasts
            }
        };
        Ok(Unread { selection, lasts, from })
    }

    /// The next offsets, up to `count`, and the offset at which the search goes on.
    async fn first_unread(&self, handle: &Handle, unread: &Unread, count: usize) -> Result<(Vec<i64>, i64)> {
        let (lasts, extent) =
            handle.machine(|machine| (unread.present_lasts(machine, count), machine.stable_extent()))?;
        if let Some(next) = lasts.last().map(|last| last + 1) {
            return Ok((lasts, next));
        }
        let span = unread.rest().clamp(extent.start, extent.next)..extent.next;
        let found = self.matching(handle, &unread.selection.patterns, span, count, false).await?;
        Ok((found.offsets, if found.rest.is_empty() { extent.next } else { found.rest.start }))
    }

    async fn count_unread(&self, handle: &Handle, unread: &Unread) -> Result<u64> {
        let present = handle.machine(|machine| unread.present_lasts(machine, PAGE_MAX).len())?;
        let lasts = if present < PAGE_MAX { present } else { unread.lasts().len() };
        Ok(lasts as u64 + self.count_to_end(handle, &unread.selection.patterns, unread.rest()).await?)
    }

    /// Counts the matching records from an offset on; beyond a page of them, all records. A listing of keys ends at 0,
    /// so a record that is replaced during the count has its successor counted.
    pub(crate) async fn count_to_end(&self, handle: &Handle, patterns: &[String], mut from: i64) -> Result<u64> {
        for _ in 0..RECOUNTS_MAX {
            let present = |machine: &PartitionMachine, end: i64| {
                machine.stream().count(from.max(machine.log_start()).min(end), end)
            };
            let (extent, before) =
                handle.machine(|machine| (machine.stable_extent(), present(machine, machine.last_stable_offset())))?;
            if before == 0 || (patterns.is_empty() && !handle.machine(PartitionMachine::has_transactions)?) {
                return Ok(before);
            }

            let found = self.matching(handle, patterns, from..extent.next, PAGE_MAX, false).await?;
            let further =
                self.count_matching(handle, if found.offsets.is_empty() { patterns } else { &[] }, found.rest);
            let count = found.offsets.len() as u64 + further.await?;
            if count > 0 || handle.machine(|machine| present(machine, extent.next))? == before {
                return Ok(count);
            }
            from = extent.next;
        }
        Ok(0)
    }

    async fn pull_reader_here(
        &self,
        handle: &Handle,
        note: ReaderNote,
        take: TakeRequest,
        fit: ByteLimit,
    ) -> Result<(Outcome, Vec<Bytes>)> {
        let now_ms = self.clock().wall_ms();
        let which = &note.which;
        let begun = handle.with_reader(which, |live| {
            live.note(&note, now_ms);
            live.begin_pull(note.token, &take.consumer, now_ms).then_some(live.sent)
        })?;
        handle.of_named.has_notes.notify_waiters();
        let Some(begun) = begun else { return Err(handle.why_ended(&which.name).await?) };
        let sent = begun.ok_or(CallError::Retry)?;

        let seen = handle.machine(seen)?;
        let mut unread = self.unread(handle, which).await?;
        let (offsets, looked_to) = self.first_unread(handle, &unread, take.count.clamp(1, PAGE_MAX)).await?;
        let Fetched { mut entries, stopped_at } = self.entries(&handle.local, &offsets, PAGE_BYTES).await?;
        unread.from = stopped_at.unwrap_or(looked_to);
        let is_searching = entries.is_empty() && unread.from < seen.next;
        let beyond = if is_searching { 1 } else { self.count_unread(handle, &unread).await? };

        let total = beyond + entries.len() as u64;
        let names = fit.overhead.saturating_sub(ByteLimit::DELIVERY_BYTES);
        let mut deliveries = Vec::with_capacity(entries.len());
        let mut bytes = 0;
        for (entry, number) in entries.iter().zip(1..) {
            let delivery = Delivery { count: 1, sequence: sent.sequence + number };
            bytes += names + handle.delivery_size(entry, delivery, total - number, unread.selection.is_headers_only);
            if bytes > fit.bytes && (fit.is_strict || number > 1) {
                unread.from = entry.position.offset;
                break;
            }
            deliveries.push(delivery);
        }
        if deliveries.is_empty() && !entries.is_empty() {
            return Err(PullError::TooLarge.into());
        }
        entries.truncate(deliveries.len());
        let count = total - entries.len() as u64;

        handle.with_reader(which, |live| {
            live.skip_to(entries.first().map_or(unread.from, |first| first.position.offset));
            if planted::is(Bug::ReaderRunsAhead) {
                live.sent = Delivered { sequence: sent.sequence + entries.len() as u64, next: unread.from };
            }
        })?;
        if entries.is_empty() && count == 0 {
            handle.confirm_idle().await?;
        }

        let (packed, parts) = Page { entries, rest: 0..0, left: count, seen }.pack();
        Ok((Outcome::Pulled(packed, Leased { deliveries, unread: count, dead: Vec::new() }), parts))
    }

    /// Without `is_filtered` nothing is read, and the count of unread messages ignores the filter.
    pub(crate) async fn reader_view(
        &self,
        handle: &Handle,
        which: &ReaderRef,
        is_filtered: bool,
    ) -> Result<NamedCursorView> {
        let live = handle.with_reader(which, |live| (live.sent, live.active_ms, live.puller.is_some()))?;
        let (sent, active_ms, is_pulled) = live.ok_or(CallError::Retry)?;
        let view = handle.machine(|machine| {
            let (reader, _) = machine.stream().reader_at(which)?;
            Some(machine.reader_view(reader, sent))
        })?;
        let mut view = view.ok_or(CallError::Retry)?;
        view.leases.active_ms = active_ms;
        view.consumers = is_pulled.into();
        if !is_filtered || view.unread == 0 {
            return Ok(view);
        }

        let unread = self.unread(handle, which).await?;
        let (first, looked_to) = self.first_unread(handle, &unread, 1).await?;
        let from = first.first().copied().unwrap_or(looked_to);
        handle.with_reader(which, |live| live.skip_to(from))?;
        let unread = Unread { from, ..unread };
        view.unread = self.count_unread(handle, &unread).await?;
        if view.unread > PAGE_MAX as u64 {
            let rest = self.count_matching(handle, &unread.selection.patterns, unread.rest()..i64::MAX).await?;
            view.unread = view.unread.min(unread.lasts().len() as u64 + rest).max(1);
        }
        view.oldest = Some(from).filter(|_| view.unread > 0);
        Ok(view)
    }

    /// As the parts of a response, since its head has no room for all readers that a log may have.
    pub(crate) async fn reader_views(&self, handle: &Handle) -> Result<Vec<Bytes>> {
        let all: Vec<ReaderRef> =
            handle.machine(|machine| machine.stream().readers().map(|(reader, _)| reader.which()).collect())?;
        let until = Instant::now() + COUNTING_TIMEOUT;
        let mut views = Vec::with_capacity(all.len());
        for which in &all {
            match self.reader_view(handle, which, Instant::now() < until).await {
                Ok(view) => views.push(view),
                Err(_) if handle.with_reader(which, |_| ())?.is_none() => {}
                Err(error) => return Err(error),
            }
            tokio::task::coop::consume_budget().await;
        }
        let part = |some| serde_json::to_vec(some).map(Bytes::from).map_err(|_| CallError::Retry);
        views.chunks(PAGE_MAX).map(part).collect()
    }

    /// The first offsets from `from` on that the reader of this name has yet to get; `None` if there is no such reader.
    pub(crate) async fn peek_reader(
        &self,
        handle: &Handle,
        name: &str,
        from: i64,
        count: usize,
    ) -> Result<Option<Vec<i64>>> {
        let Some(which) = handle.reader_named(name)? else { return Ok(None) };
        let unread = self.unread(handle, &which).await?;
        let unread = Unread { from: unread.from.max(from), ..unread };
        Ok(Some(self.first_unread(handle, &unread, count).await?.0))
    }

    /// Waits until the log has grown or a reader has ended. A gateway's first call is answered at once.
    async fn news(&self, handle: &Handle, seen: Option<ReadersMark>, with_subjects: bool) -> Result<ReadersNews> {
        let mut pulses = handle.local.news();
        let waiting =
            async { while handle.is_open() && handle.readers_mark().ok() == seen && pulses.changed().await.is_ok() {} };
        let _or_no_news = timeout(WAIT, waiting).await;
        if !handle.is_open() {
            return Err(CallError::Retry);
        }

        let mark = handle.readers_mark()?;
        let for_all = ReadersNews { seen: mark, subjects: None, ended: Vec::new() };
        let Some(seen) = seen.filter(|seen| seen.epoch == mark.epoch) else { return Ok(for_all) };
        let Some(ended) = handle.roster().ended_after(seen.ended) else { return Ok(for_all) };
        if mark.next <= seen.next {
            return Ok(ReadersNews { seen: mark, subjects: Some(Vec::new()), ended });
        }
        if !with_subjects || mark.next - seen.next > BEHIND_MAX {
            return Ok(for_all);
        }

        let page = self.read_here(handle, ReadRange::tail(RangeBound::Offset(seen.next), PAGE_MAX)).await?;
        let subjects: BTreeSet<_> = page.entries.iter().map(|entry| entry.subject(&handle.queue.name)).collect();
        let subjects = Some(subjects.into_iter().map(String::from).collect());
        Ok(ReadersNews { seen: ReadersMark { next: page.rest.start, ..mark }, subjects, ended })
    }
}

impl Handle {
    fn readers_mark(&self) -> Result<ReadersMark> {
        let next = self.machine(PartitionMachine::last_stable_offset)?;
        let mut roster = self.roster();
        Ok(ReadersMark { epoch: *roster.epoch.get_or_insert_with(rand::random), next, ended: roster.ended_count })
    }

    /// What a pull is told of a reader that has ended.
    async fn why_ended(&self, name: &str) -> Result<CallError> {
        let has_successor = |machine: &PartitionMachine| {
            machine.stream().cursor(name).is_some() || machine.stream().reader(name).is_some()
        };
        let has_successor = self.confirmed(has_successor).await?;
        Ok(if has_successor { PullError::Reconfigured.into() } else { StreamRefusal::NoCursor.into() })
    }
}
