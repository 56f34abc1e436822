//! The calls that wait for a turn of their log's loop. Bounded by `WAITING_MAX`; beyond that a gateway asks again.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use model::stream::{Change, Command, CursorRef, Reply};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::delivery::{Acquired, ByteLimit, Page, TakeRequest};
use crate::rpc::streams::{CallError, WaiterId};

const WAITING_MAX: usize = 4_096;
/// The calls of one entry. Each names a page of messages at most, so the entry stays within its limit.
pub(crate) const BATCH_MAX: usize = 512;
/// The ranges of the waiting acknowledgements of share groups, beyond which only small ones are let in. A byte of a
/// request can become a range of 20 bytes in the entry, and an entry that fails costs all members their messages.
const RANGES_MAX: usize = 1 << 18;
const SMALL_RANGES_MAX: usize = RANGES_MAX / BATCH_MAX;

pub(crate) type Result<T> = std::result::Result<T, CallError>;
type Responder<T> = oneshot::Sender<Result<T>>;

pub(crate) struct QueuedTake {
    pub(crate) take: TakeRequest,
    pub(crate) fit: Option<ByteLimit>,
    pub(crate) token: u64,
    pub(crate) waiter_id: Option<WaiterId>,
    /// The most messages that the take gets.
    pub(crate) allotment: usize,
    /// The take wants more than its share, but the other messages are dealt to other consumers.
    pub(crate) is_capped: bool,
    /// Otherwise a share group's take goes on to the end of its last batch.
    pub(crate) is_exact: bool,
    pub(crate) responder: Responder<TakeResult>,
}

pub(crate) struct TakeResult {
    pub(crate) page: Page,
    /// What a share group gets instead of the page's entries.
    pub(crate) acquired: Acquired,
}

pub(crate) enum Proposal {
    Run(Command, Responder<Reply>),
    Take(CursorRef, QueuedTake),
    Configure(CursorRef, Vec<(String, String)>, Responder<Reply>),
    Barrier(Responder<()>),
}

#[derive(Default)]
pub(crate) struct ProposalQueue {
    proposals: Mutex<VecDeque<Proposal>>,
    /// The loop has ended. Read and written under the lock of `proposals`.
    is_over: AtomicBool,
    has_proposals: Notify,
}

impl ProposalQueue {
    /// Returns the command's reply after its commit.
    pub(crate) async fn run(&self, command: Command) -> Result<Reply> {
        self.queue(command).await
    }

    /// As [`Self::run`], but queues the command before it returns. Dropping the future takes nothing back.
    pub(crate) fn queue(&self, command: Command) -> impl Future<Output = Result<Reply>> + use<> {
        answer_of(self.push(|responder| Proposal::Run(command, responder)))
    }

    /// Whether an acknowledgement of so many ranges may be queued.
    pub(crate) fn has_room_for(&self, ranges: usize) -> bool {
        let ranges_of = |proposal: &Proposal| match proposal {
            Proposal::Run(Command::Change(_, Change::Acknowledge(acknowledge)), _) => acknowledge.ranges.len(),
            _ => 0,
        };
        ranges <= SMALL_RANGES_MAX || self.proposals.lock().iter().map(ranges_of).sum::<usize>() + ranges <= RANGES_MAX
    }

    /// Returns once the loop has begun a turn, and so has done what must come first in its term.
    pub(crate) async fn barrier(&self) -> Result<()> {
        answer_of(self.push(Proposal::Barrier)).await
    }

    pub(crate) async fn take(
        &self,
        which: CursorRef,
        take: TakeRequest,
        fit: Option<ByteLimit>,
        token: u64,
        waiter_id: Option<WaiterId>,
        is_exact: bool,
    ) -> Result<TakeResult> {
        let allotment = take.count.max(1);
        let queued =
            |responder| QueuedTake { take, fit, token, waiter_id, allotment, is_capped: false, is_exact, responder };
        answer_of(self.push(|responder| Proposal::Take(which, queued(responder)))).await
    }

    /// Sets rules by name. The command holds all rules, so only the loop can make it without undoing another one.
    pub(crate) async fn configure(&self, which: CursorRef, changes: Vec<(String, String)>) -> Result<Reply> {
        answer_of(self.push(|responder| Proposal::Configure(which, changes, responder))).await
    }

    fn push<T>(&self, proposal: impl FnOnce(Responder<T>) -> Proposal) -> oneshot::Receiver<Result<T>> {
        let (responder, answer) = oneshot::channel();
        {
            let mut proposals = self.proposals.lock();
            if proposals.len() >= WAITING_MAX || self.is_over.load(Ordering::Relaxed) {
                return answer;
            }
            proposals.push_back(proposal(responder));
        }
        self.has_proposals.notify_one();
        answer
    }

    pub(crate) async fn next_batch(&self) -> Vec<Proposal> {
        loop {
            let some: Vec<Proposal> = {
                let mut proposals = self.proposals.lock();
                let count = proposals.len().min(BATCH_MAX);
                proposals.drain(..count).collect()
            };
            if !some.is_empty() {
                return some;
            }
            self.has_proposals.notified().await;
        }
    }

    /// Makes the waiting and all later callers ask again.
    pub(crate) fn close(&self) {
        let mut proposals = self.proposals.lock();
        self.is_over.store(true, Ordering::Relaxed);
        proposals.clear();
    }
}

async fn answer_of<T>(answer: oneshot::Receiver<Result<T>>) -> Result<T> {
    answer.await.unwrap_or(Err(CallError::Retry))
}

#[cfg(test)]
mod tests {
    use model::stream::{Acknowledge, Acknowledgement, LeaseVerdict};

    use super::*;

    #[test]
    fn large_acknowledgements_are_bounded_together_and_keep_no_small_one_out() {
        let queue = ProposalQueue::default();
        assert!(queue.has_room_for(RANGES_MAX));

        let ranges = vec![Acknowledgement { first: 0, last: 0, verdict: LeaseVerdict::Accept }; RANGES_MAX];
        let change = Change::Acknowledge(Acknowledge { consumer: "c".to_owned(), ranges });
        let _waiting = queue.queue(Command::Change(CursorRef { number: 1, generation: 9 }, change));
        assert!(!queue.has_room_for(SMALL_RANGES_MAX + 1));
        assert!(queue.has_room_for(SMALL_RANGES_MAX));
    }
}
