//! Answers the calls for the readers of a log that is led here. Invariant: a pull, a wait and a description write
//! nothing, and a pull that is repeated reads from the same place.
mod backlog;
mod describe;
mod lifecycle;
mod pull;
mod table;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use model::level::Level;
use model::named::Report;
use model::stream::{ConsumerView, Reader, ReaderRef, StreamRefusal};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::delivery::proposals::Result;
use crate::delivery::served_log::ServedLog;
use crate::delivery::stream::leader::StreamLeader;
use crate::delivery::subject_index::SubjectIndex;
use crate::rpc::streams::{CallError, CursorCall, Outcome, PullError, ReaderCall};
use crate::rpc::subjects::Interest;
use table::{LiveReader, ReaderTable};

pub(crate) use table::OFFER_PARTS;

/// Serves the readers of one log on its leader.
pub(crate) struct ReaderLeader {
    log: Arc<ServedLog>,
    index: Arc<SubjectIndex>,
    stream: Arc<StreamLeader>,
    table: Mutex<ReaderTable>,
    /// Notified when a gateway has told what it has sent of a reader.
    has_notes: Notify,
}

impl ReaderLeader {
    pub(crate) fn new(log: Arc<ServedLog>, index: Arc<SubjectIndex>, stream: Arc<StreamLeader>) -> Self {
        Self { log, index, stream, table: Mutex::default(), has_notes: Notify::new() }
    }

    pub(crate) async fn serve_readers(&self, call: ReaderCall) -> Result<(Outcome, Vec<Bytes>)> {
        let outcome = match call {
            ReaderCall::Pull { note, take, fit } => return self.pull(note, take, fit).await,
            ReaderCall::Open { .. } if self.log.context.image().require(Level::V5).is_err() => {
                return Err(CallError::Retry);
            }
            ReaderCall::Open { name, token, from, lasts_below, rules } => {
                self.open(Reader { name, generation: 0, token, rules: rules.0, lasts_below }, from).await?
            }
            ReaderCall::Note(notes) => {
                let now_ms = self.log.wall_ms();
                for note in &notes {
                    self.with_reader(&note.which, |live| live.note(note, now_ms))?;
                }
                self.has_notes.notify_waiters();
                Outcome::Changed(0)
            }
            ReaderCall::Wait { seen, with_subjects } => Outcome::News(self.news(seen, with_subjects).await?),
        };
        Ok((outcome, Vec::new()))
    }

    /// Answers a cursor's call for a reader. `None` if the call is left to a named cursor, which the reader may just
    /// have become.
    pub(crate) async fn serve_as_cursor(&self, which: ReaderRef, call: &CursorCall) -> Result<Option<Outcome>> {
        Ok(Some(match call {
            _ if call.is_for_group() => return self.log.confirm().await.and(Err(StreamRefusal::Exists.into())),
            CursorCall::Describe => {
                self.log.confirm().await?;
                // A client waits for as many messages as it is told of, so none that is too old may count.
                let _or_later = Box::pin(self.stream.trim_by_age()).await;
                self.await_sent(&which).await;
                Outcome::Cursors(Report(vec![self.reader_view(&which, true).await?]))
            }
            CursorCall::Consumers { .. } => {
                let puller = self.with_reader(&which, |live| {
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
                return self.log.confirm().await.and(Err(StreamRefusal::NoCursor.into()));
            }
            CursorCall::Close { .. } => self.close_readers(&[which]).await.map(|()| Outcome::Changed(1))?,
            CursorCall::Seek(_)
            | CursorCall::Skip(_)
            | CursorCall::Configure(_)
            | CursorCall::SetRules { .. }
            | CursorCall::Pause { .. } => {
                self.await_sent(&which).await;
                let unread = self.unread(&which).await?;
                self.promote(&which, &[unread.lasts(), &[unread.selection.lasts_below]].concat()).await?;
                return Ok(None);
            }

            CursorCall::Pull { .. } | CursorCall::PullOrWait { .. } | CursorCall::AwaitWakeUps { .. } => {
                return Err(PullError::Reconfigured.into());
            }
            CursorCall::Settle(_) | CursorCall::SettleGeneration { .. } => {
                self.with_reader(&which, LiveReader::note_use)?;
                Outcome::Changed(0)
            }
            CursorCall::GiveBack(_) | CursorCall::Revive(_) | CursorCall::Leave { .. } => Outcome::Changed(0),
            CursorCall::Take { .. }
            | CursorCall::TakeOrWait { .. }
            | CursorCall::Claim { .. }
            | CursorCall::Accept(_)
            | CursorCall::AcceptAndDelete(..)
            | CursorCall::ClaimIdle { .. }
            | CursorCall::Replace { .. }
            | CursorCall::AddConsumer(_)
            | CursorCall::RemoveConsumer(_) => return Err(StreamRefusal::Exists.into()),
        }))
    }

    pub(crate) fn reader_named(&self, name: &str) -> Result<Option<ReaderRef>> {
        self.log.machine(|machine| machine.stream().reader(name).map(|(reader, _)| reader.which()))
    }

    pub(crate) fn sync_reader(&self, which: &ReaderRef) -> Result<()> {
        self.with_reader(which, |_| ()).map(drop)
    }

    /// The offers of the readers that push, in up to `OFFER_PARTS` parts.
    pub(crate) fn offers(&self) -> BTreeMap<u8, Arc<BTreeSet<Interest>>> {
        self.table().offers.clone()
    }

    /// Forgets all reader state that is not in the log.
    pub(crate) fn clear(&self) {
        *self.table.lock() = ReaderTable::default();
    }

    /// Each term begins with an empty roster. Never call this while the machine is read.
    fn table(&self) -> MutexGuard<'_, ReaderTable> {
        let term = self.log.local.raft().status_now().term;
        let mut table = self.table.lock();
        if table.term < term {
            *table = ReaderTable::of_term(term);
        }
        table
    }

    /// Brings the roster up to date with the log for one reader, and changes it there. `None` if it has ended.
    fn with_reader<R>(&self, which: &ReaderRef, change: impl FnOnce(&mut LiveReader) -> R) -> Result<Option<R>> {
        let mut table = self.table();
        let has_changed = self.log.machine(|machine| match machine.stream().reader_at(which) {
            Some(_) if table.live.contains_key(which) => false,
            Some((reader, committed)) => {
                table.insert(which.clone(), LiveReader::new(reader, committed, self.offer_of(reader)));
                true
            }
            None => table.remove(which),
        })?;

        let live = table.live.get_mut(which);
        if has_changed {
            self.log.needs_maintenance.notify_one();
            if live.is_none() {
                self.log.local.pulse();
            }
        }
        Ok(live.map(change))
    }

    fn offer_of(&self, reader: &Reader) -> Option<Interest> {
        Some(self.log.offer(&reader.name, reader.generation, reader.leases()?.pushes_to.clone()?))
    }
}
