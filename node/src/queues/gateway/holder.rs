//! Who holds messages of a queue on this node: consumers, and whoever asked for one message. Owns what each holds, and who hears of its end.
//! Invariant: what is settled stays held until that is reported committed.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use model::cursor::ackset::Verdict;
use tokio::sync::{mpsc, oneshot};

use crate::peer::queues::{Attendant, Hold};
use crate::queues::types::{CREDIT_MAX, ConsumeError, ConsumerSpec, QueueEvent};

/// A message that a consumer holds.
pub(super) struct Held {
    pub(super) failures: u32,
    /// Which delivery: the same message may come again before the last settlement of it is reported.
    pub(super) serial: u64,
    pub(super) settled: Option<Verdict>,
}

impl Held {
    /// Whether a leader that does not know of it must be told: not of what its consumer gave back as if it had never had it.
    fn is_claimed(&self) -> bool {
        !matches!(self.settled, Some(Verdict::Release { counted: false, .. }))
    }
}

/// Who waits for the end of a consumer.
#[derive(Default)]
pub(super) struct Watchers {
    /// Hears when all that it held is back in the queue, or settled.
    pub(super) departed: Option<oneshot::Sender<()>>,
    /// Hears why its messages are not its own any more.
    pub(super) lost: Option<oneshot::Sender<String>>,
}

/// A consumer, or whoever asked for one message.
pub(super) struct Consumer {
    pub(super) credit: u32,
    priority: i32,
    pub(super) exclusive: bool,
    max_rate: Option<u32>,
    pub(super) gets: bool,
    pub(super) held: BTreeMap<i64, Held>,
    pub(super) paused: bool,
    pub(super) unread: Arc<AtomicUsize>,
    pub(super) events: mpsc::UnboundedSender<QueueEvent>,
    joined: Option<oneshot::Sender<Result<(), ConsumeError>>>,
    pub(super) watchers: Watchers,
}

impl Consumer {
    /// One that holds nothing; `joined` hears whether the leader takes it.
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
            unread: Arc::default(),
            events,
            joined: Some(joined),
            watchers: Watchers::default(),
        }
    }

    /// Somebody who asks for one message.
    pub(super) fn asking() -> Self {
        let (events, joined) = (mpsc::unbounded_channel().0, oneshot::channel().0);
        Self { gets: true, joined: None, ..Self::new(&ConsumerSpec::default(), events, joined) }
    }

    /// As a leader is told.
    pub(super) fn attendant(&self, consumer: u64, with_holds: bool) -> Attendant {
        let credit = if self.paused { 0 } else { self.credit };
        let Self { priority, exclusive, max_rate, gets, .. } = *self;
        let holds = if with_holds { holds(&self.held) } else { Vec::new() };
        Attendant { consumer, credit, priority, exclusive, max_rate, gets, holds }
    }

    /// Whether a leader takes it, if nobody has said so yet.
    pub(super) fn tell(&mut self, joined: Result<(), ConsumeError>) {
        if let Some(told) = self.joined.take() {
            let _gone = told.send(joined);
        }
    }

    /// The leader does not take it. One that it had taken has lost what it held: others were served while this node was silent. Whether
    /// that is so.
    pub(super) fn refuse(mut self, why_lost: &str) -> bool {
        if self.joined.is_some() {
            self.tell(Err(ConsumeError::Exclusive));
            return false;
        }
        match self.watchers.lost.take() {
            Some(lost) => drop(lost.send(why_lost.to_owned())),
            None => drop(self.events.send(QueueEvent::Cancelled(why_lost.to_owned()))),
        }
        true
    }
}

/// Who has left, as a leader is told: it gets nothing more and counts as nobody.
pub(super) fn ghost(consumer: u64, holds: Vec<Hold>) -> Attendant {
    Attendant { consumer, credit: 0, priority: 0, exclusive: false, max_rate: None, gets: true, holds }
}

/// As a leader is told.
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
