//! Applies the commands of a log's stream and named cursors, which may move the log start.
//! Invariant: the queue's cursor and the stream share one budget, so that a checkpoint holds both.

use super::{Out, PartitionMachine, Reply, Write, mirror};
use crate::apply::At;
use crate::command::Payload;
use crate::cursor::ackset;
use crate::limits;
use crate::named::Named;
use crate::stream::{
    self, ApplyContext, Batch, Change, Command, DeadlineCommand, Delivered, Identity, NamedCursorView, Reader, Row,
    StreamRejection, StreamState,
};

impl PartitionMachine {
    pub fn stream(&self) -> &StreamState {
        &self.stream
    }

    /// A reader's position stays at its last message. The deleted offsets behind it may be markers and aborted records,
    /// so only those after the last marker and the last purge count as lost.
    pub fn reader_view(&self, reader: &Reader, delivered: Delivered) -> NamedCursorView {
        let mut view = self.stream.reader_view(reader, delivered, self.stable_extent());
        let from = self.transactions.markers_end().max(self.stream.ledger.head().purged_below);
        view.progress.lost = view.progress.lost.min(self.gaps.used(from.max(delivered.next), self.state.log_start));
        view
    }

    pub(super) fn run_stream(&mut self, at: At, payload: &Payload, batch: Batch, out: &mut Out) -> Reply {
        self.state.log_bytes = self.state.log_bytes.saturating_add(payload.len() as u64);
        self.stream.cost.count_entry(payload.len() as u64, self.state.log_start, self.state.next_offset);

        let mut rows = Vec::new();
        let replies = batch.0.into_iter().map(|command| self.stream_command(at, command, &mut rows, out)).collect();
        out.writes.extend(rows.into_iter().map(Write::Stream));
        Reply::Stream(replies)
    }

    fn stream_command(
        &mut self,
        at: At,
        command: Command,
        rows: &mut Vec<Row>,
        out: &mut Out,
    ) -> Result<stream::Reply, StreamRejection> {
        let context = self.prepare(&command, at, rows)?;
        let extent = context.extent;
        let changed = match command {
            Command::Begin => {
                self.stream.ids.begin(extent);
                0
            }
            Command::SetHead { head, checked } => self.stream.ids.replace_head(head, checked, extent).map(|()| 0)?,
            Command::Trim { before } => self.trim_before(before, context, out)?,
            Command::Remove(positions) => {
                let has_spare = self.has_spare();
                self.delete_records(context, out, |stream| stream.remove(&positions, extent, has_spare))?
            }
            Command::Open { name, token, start, rules: Named(rules) } => {
                return self.stream.open(Identity { name, generation: at.index, token, rules }, start, context, rows);
            }
            Command::Change(cursor, change) => {
                let reply = self.stream.change(cursor, change, context, rows);
                self.trim_to_rules(at, out);
                return reply;
            }
            Command::Keep(Named(limits)) => {
                self.stream.promote_readers_for(limits, context, rows);
                self.stream.keep(limits, extent);
                self.trim_to_rules(at, out);
                0
            }
            Command::Upgrade => {
                self.stream.status.upgrade(extent);
                0
            }
            Command::Evict(ranges) => {
                self.delete_records(context, out, |stream| stream.evict(&ranges, context, rows))?
            }
            Command::BeginLoad(Named(outline)) => self.begin_load(at, outline, out)?,
            Command::EndLoad(contents) => self.end_load(at, contents, out)?,
            Command::Reader(command) => self.stream.change_readers(command, context, rows)?,
            Command::Deadline(command) => self.change_deadlines(command, context, out)?,
            Command::Delete(deletion) => {
                let results = self.delete_records(context, out, |stream| stream.delete(deletion, context, rows))?;
                return Ok(stream::Reply::Deleted(results));
            }
            Command::Ledger(command) => {
                stream::ledger::apply(&mut self.stream, command, extent);
                0
            }
            Command::Mirror(epoch, Named(change)) => {
                mirror::apply(self, at, epoch, change, out).map_err(StreamRejection::Mirror)?;
                0
            }
            Command::ExpireProducers(before_ms) => self.transactions.forget(&self.producers.expire(before_ms), out),
            Command::TrimStep(step) => {
                self.delete_records(context, out, |stream| stream.trim_step(&step, context, rows))?
            }
        };
        Ok(stream::Reply::Changed(changed))
    }

    /// Rejects what a sealed, loading, mirrored or expired stream forbids, and otherwise makes room for the command.
    fn prepare(&mut self, command: &Command, at: At, rows: &mut Vec<Row>) -> Result<ApplyContext, StreamRejection> {
        if self.stream.is_sealed_against(command) {
            return Err(StreamRejection::Id(stream::UnmetCondition::Sealed.into()));
        }
        if stream::mirror::forbids(&self.stream, command) {
            return Err(StreamRejection::Id(stream::UnmetCondition::Mirrored.into()));
        }
        let adds = matches!(command, Command::Open { .. } | Command::Deadline(DeadlineCommand::Renew(_)));
        if adds && self.stream.status.has_expired() {
            return Err(StreamRejection::Id(stream::UnmetCondition::Expired.into()));
        }
        if self.stream.status.is_upgraded() {
            let room = self.room();
            self.stream.cursors.make_room(command, room, rows);
        }

        let extent = self.extent();
        if matches!(command, Command::Open { .. } | Command::Change(_, Change::Configure(_) | Change::Seek(_))) {
            self.stream.note_unfiltered(extent.next);
        }
        Ok(ApplyContext { at, extent, room: self.room() })
    }

    fn change_deadlines(
        &mut self,
        command: DeadlineCommand,
        context: ApplyContext,
        out: &mut Out,
    ) -> Result<u64, StreamRejection> {
        let changed = self.stream.change_deadlines(command, context)?;
        self.trim_to_rules(context.at, out);
        Ok(changed)
    }

    fn trim_before(&mut self, before: i64, context: ApplyContext, out: &mut Out) -> Result<u64, StreamRejection> {
        if !self.stream.ids.has_head() {
            return Err(StreamRejection::NotOwnTopic);
        }
        if before > context.extent.next {
            return Err(ackset::AckSetRejection::OutOfRange.into());
        }
        let trimmed = self.stream.count(context.extent.start, before.max(0));
        self.raise_log_start(context.at, before, out);
        Ok(trimmed)
    }

    /// The log start follows the records that `delete` removes at the beginning of the log.
    fn delete_records<R>(
        &mut self,
        context: ApplyContext,
        out: &mut Out,
        delete: impl FnOnce(&mut StreamState) -> Result<R, StreamRejection>,
    ) -> Result<R, StreamRejection> {
        let deleted = delete(&mut self.stream)?;
        self.raise_log_start(context.at, context.extent.start, out);
        Ok(deleted)
    }

    /// Moves the log start behind what the stream's rules do not keep.
    pub(super) fn trim_to_rules(&mut self, at: At, out: &mut Out) {
        let extent = self.extent();
        if self.stream.limits().version == 0 || extent.start == extent.next {
            return;
        }
        let start = self.stream.kept_from(extent);
        if start > extent.start || !self.stream.has(extent.start, extent) {
            self.raise_log_start(at, start, out);
        }
    }

    /// What is left of the log's budget.
    pub(super) fn room(&self) -> usize {
        let of_queue: usize = self.cursors().map(|(_, cursor)| cursor.own_bytes()).sum();
        limits::CURSOR_BYTES_MAX.saturating_sub(of_queue + self.stream.bytes())
    }

    /// Whether a command that deletes, or that adds no state, may pass the stream's own bounds.
    pub(super) fn has_spare(&self) -> bool {
        self.stream.status.is_upgraded() && self.room() > 0
    }

    /// Ends every apply: writes the stream's changed rows, and tells the queue's cursor what the stream takes.
    pub(super) fn finish_stream(&mut self, at: At, out: &mut Out) {
        let had_surplus = self.stream.status.has_surplus();
        self.stream.sweep();
        if had_surplus {
            self.trim_to_rules(at, out);
        }

        self.stream.ids.forget_runs(self.state.log_start);
        self.stream.sweep_deadlines(self.extent());
        let mut rows = Vec::new();
        self.stream.take_rows(&mut rows);
        out.writes.extend(rows.into_iter().map(Write::Stream));
        self.cursors.reserve(self.stream.bytes());
    }
}
