//! A gateway's record of one queue consumer or `basic.get`, with the messages that it holds.
//!
//! Invariant: a settled message stays held until the leader confirms that the settlement is committed.
use std::collections::BTreeMap;
use std::sync::Arc;

use model::cursor::ackset::Verdict;
use node_peer::rpc::queues::{ConsumerState, ConsumerStatus, Hold, Rank};
use tokio::sync::{mpsc, oneshot};

use crate::consumer_memory::ConsumerMemory;
use crate::types::{AnswerDelay, CREDIT_MAX, ConsumeError, ConsumerSpec, MessagesLost, QueueEvent};

/// A delivered message whose settlement is not known to be committed.
pub(super) struct Held {
    pub(super) failures: u32,
    /// Distinguishes deliveries of the same offset. A requeued message can arrive again before the leader has confirmed
    /// the requeue.
    pub(super) serial: u64,
    pub(super) settled: Option<Verdict>,
}

impl Held {
    /// Returns whether the gateway reports this message to a leader as held. A message that was requeued without
    /// counting a failure is left out, since the leader may simply deliver it again.
    fn is_claimed(&self) -> bool {
        !matches!(self.settled, Some(Verdict::Release { counted: false, .. }))
    }
}

#[derive(Default)]
pub(super) struct ConsumerSignals {
    /// Fires once the consumer has left and all its messages are requeued or settled.
    pub(super) departed: Option<oneshot::Sender<()>>,
    /// Fires if the leader redelivers this consumer's messages because this node was unresponsive.
    pub(super) lost: Option<oneshot::Sender<MessagesLost>>,
}

/// A consumer on this gateway. Each `basic.get` also has such an entry, which holds the fetched message.
pub(super) struct Consumer {
    pub(super) credit: u32,
    priority: i32,
    pub(super) exclusive: bool,
    max_rate: Option<u32>,
    /// Whether this entry only holds messages (for a get, or after a cancel), and does not count as a consumer.
    pub(super) gets: bool,
    pub(super) held: BTreeMap<i64, Held>,
    /// Whether the leader is told a credit of zero, until the consumer has memory for more messages.
    pub(super) paused: bool,
    pub(super) answer_delay: AnswerDelay,
    pub(super) memory: Option<Arc<ConsumerMemory>>,
    pub(super) events: mpsc::UnboundedSender<QueueEvent>,
    joined: Option<oneshot::Sender<Result<(), ConsumeError>>>,
    pub(super) signals: ConsumerSignals,
    pub(super) rank: Option<Rank>,
}

impl Consumer {
    /// Creates a consumer that no leader has admitted yet. `joined` receives the leader's decision.
    pub(super) fn new(
        spec: &ConsumerSpec,
        events: mpsc::UnboundedSender<QueueEvent>,
        joined: oneshot::Sender<Result<(), ConsumeError>>,
    ) -> Self {
        Self {
            credit: spec.credit.min(CREDIT_MAX),
            priority: spec.priority,
            exclusive: spec.exclusive,
            max_rate: spec.max_rate,
            gets: false,
            held: BTreeMap::new(),
            paused: false,
            answer_delay: AnswerDelay::None,
            memory: None,
            events,
            joined: Some(joined),
            signals: ConsumerSignals::default(),
            rank: None,
        }
    }

    /// Creates the entry that holds the message of one `basic.get`.
    pub(super) fn asking() -> Self {
        let events = mpsc::unbounded_channel().0;
        let joined = oneshot::channel().0;
        Self { gets: true, joined: None, ..Self::new(&ConsumerSpec::default(), events, joined) }
    }

    pub(super) fn consumer_state(&self, consumer: u64, with_holds: bool) -> ConsumerState {
        let credit = if self.paused || self.answer_delay == AnswerDelay::Long { 0 } else { self.credit };
        let Self { priority, exclusive, max_rate, gets, .. } = *self;
        let holds = if with_holds { holds(&self.held) } else { Vec::new() };

        let settles = with_holds && self.held.values().any(|held| held.settled.is_some());
        let renews = self.answer_delay != AnswerDelay::None;
        let status =
            (!gets || renews).then_some(ConsumerStatus { joins: self.joins(), settles, rank: self.rank, renews });
        ConsumerState { consumer, credit, priority, exclusive, max_rate, gets, holds, status }
    }

    /// Returns whether the consumer still waits for its first admission by a leader.
    pub(super) fn joins(&self) -> bool {
        self.joined.is_some()
    }

    /// Tells the caller of `consume` whether the consumer was admitted. Only the first call has an effect.
    pub(super) fn finish_join(&mut self, joined: Result<(), ConsumeError>) {
        if let Some(responder) = self.joined.take() {
            let _gone = responder.send(joined);
        }
    }

    /// Notifies the consumer that it no longer holds its messages of `queue`.
    pub(super) fn report_loss(self, queue: &str) {
        let lost = MessagesLost { queue: queue.to_owned() };
        match self.signals.lost {
            Some(watcher) => drop(watcher.send(lost)),
            None => drop(self.events.send(QueueEvent::Cancelled(lost.to_string()))),
        }
    }
}

/// Builds the state to report for a consumer that has left with uncommitted settlements. The entry keeps its messages
/// from being redelivered, but has no credit and does not count as a consumer.
pub(super) fn departed_state(consumer: u64, holds: Vec<Hold>) -> ConsumerState {
    ConsumerState { consumer, gets: true, holds, ..ConsumerState::default() }
}

/// Packs the held messages that a leader must know about into ranges of consecutive offsets with equal failure counts.
pub(super) fn holds(all: &BTreeMap<i64, Held>) -> Vec<Hold> {
    let mut holds: Vec<Hold> = Vec::new();
    for (offset, Held { failures, .. }) in all.iter().filter(|(_, held)| held.is_claimed()) {
        match holds.last_mut() {
            Some(hold) if (hold.end, hold.failures) == (*offset, *failures) => hold.end += 1,
            _ => holds.push(Hold { first: *offset, end: *offset + 1, failures: *failures }),
        }
    }
    holds
}
