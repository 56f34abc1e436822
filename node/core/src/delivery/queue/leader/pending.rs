//! The changes that a queue's leader gathers while an entry is in flight, and then proposes as one entry. Callers get
//! their reply after the commit, or a refusal if it may never come. If a proposal fails while this node still leads, it
//! is proposed again; its messages are not delivered until then.
use std::collections::BTreeSet;

use futures::future::BoxFuture;
use model::Reply as MachineReply;
use model::command::{Payload, Tag};
use model::cursor::ackset::{AckSet, AckSetRefusal, Command, Config, Ranges, Reply, Settlement, Verdict};
use model::cursor::{Batch, CursorCommand, CursorRefusal};
use model::planted::{self, Bug};
use raft::ProposeError;
use storage::codec;

use super::{CURSOR, ReplySender};
use crate::delivery::served_log;
use crate::peer::clock::TimeOfDay;
use crate::rpc::queues::Response;

/// Settlements in one entry; below the limit of a cursor command.
const SETTLED_MAX: usize = model::limits::CURSOR_SETTLE_MAX / 2;

/// A command whose caller waits for the number of changed messages.
pub(super) enum Change {
    /// Drops the messages that are ready when it is proposed.
    Purge,
    Seek(i64),
}

#[derive(Default)]
pub(super) struct PendingCommit {
    settlements: Vec<(Verdict, BTreeSet<i64>)>,
    count: usize,
    /// Answers that are sent after the commit.
    waiters: Vec<(ReplySender, Response)>,
    commands: Vec<CursorCommand>,
    changes: Vec<(Change, ReplySender)>,
}

pub(super) struct InFlight {
    decided: BoxFuture<'static, Result<Vec<Result<Reply, CursorRefusal>>, NotCommitted>>,
    pending: PendingCommit,
    /// The index of the first [`Change`] among the entry's commands.
    first_change: usize,
}

pub(super) enum Decided {
    Committed {
        /// The messages whose settlement is decided, without those in `refused`.
        ranges: Vec<(i64, i64)>,
        /// The lowest offset that a seek moved to.
        rewind: Option<i64>,
        /// A purge or a seek was among the commands.
        has_changes: bool,
        /// Settlements that a full cursor refused; the leader proposes them again later.
        refused: PendingCommit,
        /// Another command was refused, so dead letters pause.
        strained: bool,
    },
    /// The proposal may not be committed: its changes, and the reason.
    Failed(PendingCommit, NotCommitted),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum NotCommitted {
    #[error(transparent)]
    Proposal(#[from] ProposeError),
    /// The entry is in the log, and the state machine did not take it as commands of a cursor.
    #[error("the log entry was committed but had no effect: {0:?}")]
    DeadEntry(MachineReply),
}

impl PendingCommit {
    pub(super) fn is_empty(&self) -> bool {
        let settles = self.count > 0 || !self.waiters.is_empty();
        !settles && self.commands.is_empty() && self.changes.is_empty()
    }

    pub(super) fn settlements(&self) -> usize {
        self.count
    }

    /// Whether any settlement has a matching verdict.
    pub(super) fn settles(&self, verdict: impl Fn(Verdict) -> bool) -> bool {
        self.settlements.iter().any(|(ordered, _)| verdict(*ordered))
    }

    /// How many messages these settlements reject or expire.
    pub(super) fn deaths(&self) -> usize {
        let fatal =
            self.settlements.iter().filter(|(verdict, _)| matches!(verdict, Verdict::Reject(_) | Verdict::Expire));
        fatal.map(|(_, offsets)| offsets.len()).sum()
    }

    pub(super) fn configures(&self) -> bool {
        self.commands.iter().any(|command| matches!(command, CursorCommand::Open { .. }))
    }

    pub(super) fn purges(&self) -> bool {
        self.changes.iter().any(|(change, _)| matches!(change, Change::Purge))
    }

    /// The lowest offset that a seek moves to.
    pub(super) fn seeks_to(&self) -> Option<i64> {
        self.changes.iter().filter_map(|(change, _)| if let Change::Seek(to) = change { Some(*to) } else { None }).min()
    }

    /// Opens the cursor with `config`, replacing a pending open.
    pub(super) fn open(&mut self, config: Config) {
        self.commands.retain(|command| !matches!(command, CursorCommand::Open { .. }));
        self.commands.push(CursorCommand::Open { cursor: CURSOR, config });
    }

    pub(super) fn settle(&mut self, offset: i64, verdict: Verdict) {
        let place = self.settlements.iter().position(|(ordered, _)| *ordered == verdict).unwrap_or_else(|| {
            self.settlements.push((verdict, BTreeSet::new()));
            self.settlements.len() - 1
        });
        self.count += usize::from(self.settlements[place].1.insert(offset));
    }

    /// Replies `Done` once all settlements so far are committed.
    pub(super) fn reply_when_committed(&mut self, responder: ReplySender) {
        if self.count == 0 && self.waiters.is_empty() || planted::is(Bug::SettledBeforeCommit) {
            let _gone = responder.send(Response::Done);
        } else {
            self.answer_after_commit(responder, Response::Done);
        }
    }

    /// Sends `answer` when the next entry is committed.
    pub(super) fn answer_after_commit(&mut self, responder: ReplySender, answer: Response) {
        self.waiters.push((responder, answer));
    }

    pub(super) fn add(&mut self, command: CursorCommand) {
        self.commands.push(command);
    }

    pub(super) fn change(&mut self, change: Change, responder: ReplySender) {
        self.changes.push((change, responder));
    }

    /// Puts earlier changes back in front of these.
    pub(super) fn put_back(&mut self, before: PendingCommit) {
        let later = std::mem::replace(self, before);
        self.append(later);
    }

    pub(super) fn append(&mut self, later: PendingCommit) {
        for (verdict, offsets) in later.settlements {
            offsets.into_iter().for_each(|offset| self.settle(offset, verdict));
        }
        self.waiters.extend(later.waiters);
        self.commands.extend(later.commands);
        self.changes.extend(later.changes);
    }

    /// Takes as many settlements from `deferred` as there is room for.
    pub(super) fn take_from(&mut self, deferred: &mut PendingCommit, room: impl FnOnce() -> usize) {
        if deferred.is_empty() {
            return;
        }
        let mut room = room();
        for (verdict, offsets) in &mut deferred.settlements {
            while room > 0
                && let Some(offset) = offsets.pop_first()
            {
                self.settle(offset, *verdict);
                deferred.count -= 1;
                room -= 1;
            }
        }
    }

    /// Requeues without a failure or a delay, which a nearly full cursor has no room to note.
    pub(super) fn forgive(&mut self) {
        for (verdict, _) in &mut self.settlements {
            if needs_note(*verdict) {
                *verdict = Verdict::Release { counted: false, delay_ms: None };
            }
        }
    }

    /// Answers all waiting callers with `NotHere`.
    pub(super) fn dismiss(&mut self) {
        let changes = self.changes.drain(..).map(|(_, responder)| responder);
        self.waiters
            .drain(..)
            .map(|(responder, _)| responder)
            .chain(changes)
            .for_each(|responder| drop(responder.send(Response::NotHere)));
    }

    /// Proposes one entry, and returns it with the settlements that did not fit. A purge drops the messages below `end`
    /// except `keep`.
    pub(super) fn propose(
        mut self,
        raft: &raft::Group,
        now: TimeOfDay,
        end: i64,
        keep: Ranges,
    ) -> (InFlight, PendingCommit) {
        let rest = self.split();
        let run = |command| CursorCommand::Run { cursor: CURSOR, command };
        let settlement = |(verdict, offsets): &(Verdict, BTreeSet<i64>)| {
            // Apply expires by the entry's time, and also counts delays from it. They must count from the latest time.
            let later = match now.spread_ms() {
                0 => None,
                by_ms => {
                    raft.partition(|machine| postponed(*verdict, offsets, machine.cursor(CURSOR)?, by_ms)).flatten()
                }
            };
            let ranges = Ranges::of(offsets.iter().map(|offset| (*offset, offset + 1)));
            Settlement { verdict: later.unwrap_or(*verdict), ranges }
        };
        let settlements: Vec<Settlement> = self.settlements.iter().map(settlement).collect();
        // Open comes first: the other commands need an open cursor.
        let is_open = |command: &CursorCommand| matches!(command, CursorCommand::Open { .. });
        let (mut commands, others): (Vec<_>, Vec<_>) = self.commands.iter().cloned().partition(is_open);
        if !settlements.is_empty() {
            commands.push(run(Command::Settle(settlements)));
        }
        let first_change = commands.len();
        commands.extend(self.changes.iter().map(|(change, _)| {
            run(match change {
                Change::Purge => Command::Purge { to: end, keep: keep.clone() },
                Change::Seek(to) => Command::Seek { to: *to },
            })
        }));
        commands.extend(others);
        let payload = Payload::command(Tag::CursorBatch, now.earliest_ms, codec::encode(&Batch(commands)));
        let decided = Box::pin(commit(raft.clone(), payload));
        (InFlight { decided, pending: self, first_change }, rest)
    }

    /// Answers the waiting callers; the replies to changes begin at `first_change`. Callers do not wait for settlements
    /// that a full cursor refused: if the leader dies before it retries them, their messages stay unsettled.
    fn committed(mut self, mut replies: Vec<Result<Reply, CursorRefusal>>, first_change: usize) -> Decided {
        let changed = replies.split_off(first_change.min(replies.len()));
        let strained = changed.iter().skip(self.changes.len()).any(Result::is_err);
        let mut refused = PendingCommit::default();
        if let Some(Ok(Reply::Settled(each))) = replies.last() {
            let mut each = each.iter();
            let full = |_: &mut (Verdict, BTreeSet<i64>)| matches!(each.next(), Some(Err(AckSetRefusal::Full)));
            for (verdict, offsets) in self.settlements.extract_if(.., full) {
                offsets.into_iter().for_each(|offset| refused.settle(offset, verdict));
            }
        }
        self.waiters.into_iter().for_each(|(responder, answer)| drop(responder.send(answer)));
        let has_changes = !self.changes.is_empty();
        let mut rewind = None;
        for ((change, responder), reply) in self.changes.into_iter().zip(changed) {
            let response = match (change, reply) {
                (Change::Purge, Ok(Reply::Changed(count))) => Response::Purged(count),
                (Change::Seek(to), Ok(Reply::Changed(count))) => {
                    rewind = rewind.into_iter().chain([to]).min();
                    Response::Sought(count)
                }
                _ => Response::NotHere,
            };
            let _gone = responder.send(response);
        }
        let offsets = self.settlements.into_iter().flat_map(|(_, offsets)| offsets);
        let ranges = offsets.map(|offset| (offset, offset + 1)).collect();
        Decided::Committed { ranges, rewind, has_changes, refused, strained }
    }

    /// Splits off the settlements that do not fit into one entry. All waiting replies move with them.
    fn split(&mut self) -> PendingCommit {
        let mut rest = PendingCommit::default();
        if self.count <= SETTLED_MAX {
            return rest;
        }
        let mut room = SETTLED_MAX;
        for (verdict, offsets) in std::mem::take(&mut self.settlements) {
            let (now, later): (Vec<i64>, Vec<i64>) = {
                let mut offsets = offsets.into_iter();
                (offsets.by_ref().take(room).collect(), offsets.collect())
            };
            room -= now.len();
            if !now.is_empty() {
                self.settlements.push((verdict, now.into_iter().collect()));
            }
            later.into_iter().for_each(|offset| rest.settle(offset, verdict));
        }
        self.count -= rest.count;
        rest.waiters = std::mem::take(&mut self.waiters);
        rest
    }
}

/// Whether the verdict requeues a message with a failure or a delay.
pub(super) fn needs_note(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Release { counted, delay_ms } if counted || delay_ms.is_some())
}

/// The verdict with a longer delay, if it delays its messages. They all wait as long as the one that has failed most.
fn postponed(verdict: Verdict, offsets: &BTreeSet<i64>, cursor: &AckSet, by_ms: i64) -> Option<Verdict> {
    let Verdict::Release { counted, delay_ms } = verdict else { return None };
    let failures = offsets.iter().map(|offset| cursor.exception(*offset).failures).max()?.saturating_add(1);
    let by_rule = cursor.config().backoff.filter(|_| counted).map(|backoff| backoff.delay_ms(failures));
    let delay_ms = delay_ms.or(by_rule).filter(|delay_ms| *delay_ms > 0)?;
    Some(Verdict::Release { counted, delay_ms: Some(delay_ms.saturating_add(by_ms)) })
}

pub(super) async fn commit(
    raft: raft::Group,
    payload: Payload,
) -> Result<Vec<Result<Reply, CursorRefusal>>, NotCommitted> {
    match served_log::commit(&raft, payload).await? {
        MachineReply::Cursors(replies) => Ok(replies),
        reply => Err(NotCommitted::DeadEntry(reply)),
    }
}

/// Waits for the proposal that is under way.
pub(super) async fn decided(in_flight: &mut Option<InFlight>) -> Decided {
    let Some(under_way) = in_flight else { return std::future::pending().await };
    let outcome = (&mut under_way.decided).await;
    let Some(InFlight { pending, first_change, .. }) = in_flight.take() else { return std::future::pending().await };
    match outcome {
        Ok(replies) => pending.committed(replies, first_change),
        Err(why) => Decided::Failed(pending, why),
    }
}

impl InFlight {
    pub(super) fn configures(&self) -> bool {
        self.pending.configures()
    }

    pub(super) fn deaths(&self) -> usize {
        self.pending.deaths()
    }

    pub(super) fn seeks_to(&self) -> Option<i64> {
        self.pending.seeks_to()
    }

    /// Whether any settlement has a matching verdict.
    pub(super) fn settles(&self, verdict: impl Fn(Verdict) -> bool) -> bool {
        self.pending.settles(verdict)
    }

    /// Replies `Done` once all settlements so far are committed.
    pub(super) fn reply_when_committed(&mut self, responder: ReplySender) {
        self.pending.answer_after_commit(responder, Response::Done);
    }

    /// Answers all waiting callers with `NotHere`.
    pub(super) fn refuse(mut self) {
        self.pending.dismiss();
    }
}

/// The offsets of ranges that the leader made itself.
pub(super) fn offsets(ranges: &Ranges) -> Vec<i64> {
    ranges.within(i64::MAX).unwrap_or_default().into_iter().flat_map(|(from, to)| from..to).collect()
}

#[cfg(test)]
mod tests {
    use model::cursor::ackset::Backoff;
    use model::machine::At;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn only_a_verdict_that_delays_is_postponed() {
        let release = |counted, delay_ms| Verdict::Release { counted, delay_ms };
        let backoff = Some(Backoff { first_ms: 100, max_ms: 800 });
        let mut cursor = AckSet::default();
        for command in [
            Command::Configure(Config { backoff, ..Config::default() }),
            Command::Publish { next: 2, facts: Vec::new() },
            Command::Settle(vec![Settlement { verdict: release(true, None), ranges: Ranges::of([(1, 2)]) }]),
        ] {
            cursor.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Vec::new()).unwrap();
        }

        let later = |verdict| postponed(verdict, &BTreeSet::from([0, 1]), &cursor, 5_000);
        assert_eq!(later(release(true, None)), Some(release(true, Some(5_200))));
        assert_eq!(later(release(false, Some(7))), Some(release(false, Some(5_007))));
        for at_once in [release(false, None), release(true, Some(0)), Verdict::Expire] {
            assert_eq!(later(at_once), None);
        }
    }

    #[test]
    fn a_failed_commit_is_put_back_with_its_waiting_responders() {
        let (responder, mut answer) = oneshot::channel();
        let (mut failed, mut later) = (PendingCommit::default(), PendingCommit::default());
        failed.settle(3, Verdict::Accept);
        failed.reply_when_committed(responder);
        later.settle(5, Verdict::Accept);
        later.put_back(failed);
        assert_eq!(later.settlements(), 2);
        assert!(answer.try_recv().is_err(), "nothing is committed yet");
        later.dismiss();
        assert_eq!(answer.try_recv(), Ok(Response::NotHere));
        let Decided::Committed { ranges, .. } = later.committed(Vec::new(), 0) else { panic!("it is committed") };
        assert_eq!(ranges, [(3, 4), (5, 6)]);
    }

    #[test]
    fn a_settlement_refused_for_lack_of_room_is_kept_for_a_retry() {
        let mut pending = PendingCommit::default();
        pending.settle(3, Verdict::Accept);
        pending.settle(5, Verdict::Expire);
        let replies = vec![Ok(Reply::Settled(vec![Ok(1), Err(AckSetRefusal::Full)]))];
        let Decided::Committed { ranges, refused, .. } = pending.committed(replies, 1) else {
            panic!("it is committed")
        };
        assert_eq!(ranges, [(3, 4)]);
        assert!(refused.settles(|verdict| verdict == Verdict::Expire) && refused.settlements() == 1);
    }

    #[test]
    fn deferred_settlements_come_back_as_far_as_there_is_room() {
        let mut deferred = PendingCommit::default();
        (0..5).for_each(|offset| deferred.settle(offset, Verdict::Expire));
        let mut pending = PendingCommit::default();
        for (room, taken) in [(0, 0), (2, 2), (9, 5)] {
            pending.take_from(&mut deferred, || room);
            assert_eq!((pending.settlements(), deferred.settlements()), (taken, 5 - taken));
        }
        assert!(deferred.is_empty());
    }
}
