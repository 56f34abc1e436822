//! Charges the deliveries of one consumer to the node's budget, and decides when the consumer must pause (ADR 083).
//!
//! A consumer reads ahead into its part of `Share::Responses`, toward which the unsent bytes of its connection count
//! too. It is *behind* above half of that part, and then pauses. Messages that do not fit are *declined*: they stay in
//! their log. A consumer that is not behind may take one message of any size, as soon as the share has room for it.
//!
//! A frozen client looks healthy until the kernel's buffers are full, and then keeps its last message. Such clients can
//! fill three quarters of the share. The rest is kept for these consumers, in this order:
//!
//! 1. *Responsive* consumers, which have settled a message since their last delivery.
//! 2. The consumer that has its log's *turn*. The turn passes on once the client has read the message, so consumers
//!    that acknowledge automatically or in batches continue, and the frozen consumers of a log get only one message.
//! 3. New consumers, for their first message.
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use node_base::memory::{Account, Charge};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::time::timeout;

use crate::types::{ConsumerAccounts, Delivered};

/// What a waiting message costs beside its batch.
const MESSAGE_BYTES: usize = 128;
/// How long memory stays reserved for a declined message, plus a second for each MiB. The message may never come again.
const RESERVATION_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a consumer that is behind checks whether its part of the share has changed.
const PART_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// What a consumer with the turn, and a new consumer, leave to those that come before them, in 32nds of the share.
const TURN_MARGIN: usize = 2;
const NEW_MARGIN: usize = 3;

/// Shared by the consumers of one log on this node.
pub(crate) type Turns = Arc<tokio::sync::Mutex<()>>;

pub(crate) struct ConsumerMemory {
    accounts: ConsumerAccounts,
    turns: Turns,
    turn: Mutex<Option<OwnedMutexGuard<()>>>,
    is_new: AtomicBool,
    is_responsive: AtomicBool,
    responded: Notify,
    paused: Notify,
    /// The size of the first declined message, or 0.
    declined_bytes: AtomicUsize,
    /// The memory for that message's next delivery.
    reserved: Mutex<Option<Charge>>,
}

/// Where the messages of one delivery come from.
#[derive(Clone, Copy)]
pub(crate) struct Offer {
    /// Whether the sender can deliver a declined message later.
    pub(crate) may_decline: bool,
    /// Whether the messages can share an allocation with those of other consumers.
    pub(crate) is_shared: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Admission {
    /// The offset of the first declined message.
    pub(crate) declined_from: Option<i64>,
    /// Whether the consumer must get nothing more until [`ConsumerMemory::catch_up`] returns.
    pub(crate) must_pause: bool,
}

/// A batch that releases a charge when its last reference is dropped.
struct ChargedBatch {
    batch: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBatch {
    fn as_ref(&self) -> &[u8] {
        &self.batch
    }
}

impl ConsumerMemory {
    pub(crate) fn new(accounts: ConsumerAccounts, turns: Turns) -> Self {
        Self {
            accounts,
            turns,
            turn: Mutex::default(),
            is_new: AtomicBool::new(true),
            is_responsive: AtomicBool::new(false),
            responded: Notify::new(),
            paused: Notify::new(),
            declined_bytes: AtomicUsize::new(0),
            reserved: Mutex::default(),
        }
    }

    /// Charges the first of `messages` that fit, and removes the others. The charge ends when the protocol drops the
    /// last of the remaining messages.
    pub(crate) fn admit(&self, messages: &mut Vec<Delivered>, offer: Offer) -> Admission {
        let reserved = self.reserved.lock().take();
        let turn = self.turn.lock().take();
        let Some(first_bytes) = messages.first().map(size) else { return Admission::default() };
        let reserved = reserved.filter(|charge| charge.bytes() >= first_bytes);

        let ConsumerAccounts { waiting, output, .. } = &self.accounts;
        let part = waiting.part();
        let backlog = waiting.held().saturating_sub(reserved.as_ref().map_or(0, Charge::bytes));
        let held = backlog + output.as_ref().map_or(0, Account::held);
        let room = if offer.may_decline { part.saturating_sub(held) } else { usize::MAX };

        let (count, charge) = match fitting(messages, room) {
            (0, _) if reserved.is_some() => (1, reserved),
            (0, _) if held <= part / 2 => (1, self.try_take_one(first_bytes)),
            (0, _) => (0, None),
            (count, bytes) => (count, Some(waiting.charge(bytes))),
        };
        let declined = messages.split_off(if charge.is_some() { count } else { 0 });
        if let Some(first) = declined.first() {
            self.declined_bytes.store(size(first), Relaxed);
        }

        let charged = charge.as_ref().map_or(0, Charge::bytes);
        if let Some(charge) = charge {
            self.is_new.store(false, Relaxed);
            self.is_responsive.store(false, Relaxed);
            // A message that has to wait must not keep the rest of its push or page in memory.
            attach(messages, charge, !declined.is_empty() || (offer.is_shared && backlog > 0));
        }
        let declined_from = declined.first().map(|message| message.offset);
        let must_pause = declined_from.is_some() || held + charged > part / 2;
        if must_pause {
            *self.turn.lock() = turn;
        }
        Admission { declined_from, must_pause }
    }

    /// Takes the memory for one message that does not fit into the consumer's part.
    fn try_take_one(&self, bytes: usize) -> Option<Charge> {
        let waiting = &self.accounts.waiting;
        let charge = waiting.try_take_lasting(bytes, self.is_responsive.load(Relaxed));
        if charge.is_some() || !self.is_new.load(Relaxed) {
            return charge;
        }

        let mut charge = waiting.try_take_lasting(self.with_margin(bytes, NEW_MARGIN), true)?;
        charge.shrink_to(bytes);
        Some(charge)
    }

    /// Waits for the log's turn, and then for the memory for one message.
    async fn take_in_turn(&self, bytes: usize) -> Charge {
        let turn = self.turns.clone().lock_owned().await;
        let mut charge = self.accounts.waiting.take_lasting(self.with_margin(bytes, TURN_MARGIN), true).await;
        charge.shrink_to(bytes);
        *self.turn.lock() = Some(turn);
        charge
    }

    fn with_margin(&self, bytes: usize, margin: usize) -> usize {
        bytes + self.accounts.waiting.capacity() / 32 * margin
    }

    pub(crate) fn note_settlement(&self) {
        if self.accounts.acknowledges && !self.is_responsive.swap(true, Relaxed) {
            self.responded.notify_waiters();
        }
    }

    /// Ends the wait in [`Self::until_paused`].
    pub(crate) fn note_pause(&self) {
        self.paused.notify_one();
    }

    /// Waits for the next pause. Meanwhile, gives up a reservation and a turn that no message uses in time.
    pub(crate) async fn until_paused(&self) {
        let reserved_bytes = self.reserved.lock().as_ref().map_or(0, Charge::bytes);
        let limit = RESERVATION_TIMEOUT + Duration::from_secs((reserved_bytes >> 20) as u64);
        if timeout(limit, self.paused.notified()).await.is_err() {
            self.cancel_reservation();
            self.paused.notified().await;
        }
    }

    pub(crate) fn cancel_reservation(&self) {
        *self.reserved.lock() = None;
        *self.turn.lock() = None;
    }

    /// Waits until the client has read most of its messages, and then reserves memory for the first declined one.
    pub(crate) async fn catch_up(&self) {
        *self.reserved.lock() = None;
        while timeout(PART_CHECK_INTERVAL, self.until_read()).await.is_err() {}
        *self.turn.lock() = None;

        let bytes = self.declined_bytes.swap(0, Relaxed);
        if bytes == 0 {
            return;
        }
        let charge = loop {
            let responded = self.responded.notified();
            let is_responsive = self.is_responsive.load(Relaxed);
            tokio::select! {
                biased;
                charge = self.accounts.waiting.take_lasting(bytes, is_responsive) => break charge,
                charge = self.take_in_turn(bytes), if !is_responsive => break charge,
                () = responded, if !is_responsive => {}
            }
        };
        *self.reserved.lock() = Some(charge);
    }

    async fn until_read(&self) {
        let ConsumerAccounts { waiting, output, .. } = &self.accounts;
        let part = waiting.part();
        waiting.until_at_most(part / 8).await;
        if let Some(output) = output {
            output.until_at_most(part / 3).await;
        }
    }
}

impl fmt::Debug for ConsumerMemory {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ConsumerMemory({} bytes)", self.accounts.waiting.held())
    }
}

fn size(message: &Delivered) -> usize {
    message.record.len() + MESSAGE_BYTES
}

/// Returns the number and the size of the first messages that fit into `room`.
fn fitting(messages: &[Delivered], room: usize) -> (usize, usize) {
    let mut bytes = 0;
    for (count, message) in messages.iter().enumerate() {
        if bytes + size(message) > room {
            return (count, bytes);
        }
        bytes += size(message);
    }
    (messages.len(), bytes)
}

/// Ties `charge` to the last of `messages`. With `copies`, each message first gets an allocation of its own.
fn attach(messages: &mut [Delivered], charge: Charge, copies: bool) {
    if copies {
        for message in &mut *messages {
            message.record = Bytes::copy_from_slice(&message.record);
        }
    }
    if let Some(last) = messages.last_mut() {
        last.record = Bytes::from_owner(ChargedBatch { batch: std::mem::take(&mut last.record), _charge: charge });
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use futures::FutureExt;
    use node_base::config::Limits;
    use node_base::memory::{Holder, Memory, Share};
    use tokio::task::unconstrained;

    use super::*;

    const OFFER: Offer = Offer { may_decline: true, is_shared: false };
    const BYTES: usize = 200_000;

    pub(crate) fn consumer_of(memory: &Memory, log: &Turns) -> ConsumerMemory {
        let waiting = memory.account(Share::Responses, Holder::Connection(1));
        let accounts = ConsumerAccounts { output: Some(waiting.sibling()), waiting, acknowledges: true };
        ConsumerMemory::new(accounts, log.clone())
    }

    /// Offers `count` messages, and returns the accepted ones.
    fn offer(consumer: &ConsumerMemory, count: i64, bytes: usize) -> Vec<Delivered> {
        let record = Bytes::from(vec![0; bytes]);
        let message = |offset| Delivered { offset, failures: 0, redelivered: false, record: record.clone() };
        let mut messages = Vec::from_iter((0..count).map(message));
        consumer.admit(&mut messages, OFFER);
        messages
    }

    fn catches_up(consumer: &ConsumerMemory) -> bool {
        unconstrained(consumer.catch_up()).now_or_never().is_some()
    }

    /// Returns the messages of consumers that have received one message before, and then stop reading.
    fn freeze(memory: &Memory, count: usize) -> Vec<Vec<Delivered>> {
        let consumers = Vec::from_iter((0..count).map(|_| consumer_of(memory, &Turns::default())));
        for consumer in &consumers {
            assert_eq!(offer(consumer, 1, 100).len(), 1);
        }
        consumers.iter().map(|consumer| offer(consumer, 50, BYTES)).collect()
    }

    #[tokio::test]
    async fn frozen_consumers_leave_room_for_one_that_acknowledges() {
        let memory = Memory::new(&Limits::default());
        let frozen = freeze(&memory, 1_000);
        assert!(memory.usage(Share::Responses).used <= 48 << 20);

        let log = Turns::default();
        let _turn_of_a_frozen_consumer = log.try_lock().unwrap();
        let healthy = consumer_of(&memory, &log);
        assert_eq!(offer(&healthy, 2, BYTES).len(), 1);
        assert!(!catches_up(&healthy));
        assert_eq!(offer(&healthy, 1, 100).len(), 1);
        assert!(offer(&healthy, 1, BYTES).is_empty());
        healthy.note_settlement();
        assert!(catches_up(&healthy));
        assert_eq!(offer(&healthy, 2, BYTES).len(), 1);

        drop(frozen);
        assert_eq!(memory.usage(Share::Responses).used, 0);
    }

    #[tokio::test]
    async fn consumers_that_freeze_at_once_leave_room_for_those_of_another_log_that_never_acknowledge() {
        let memory = Memory::new(&Limits::default());
        let [stalled_log, healthy_log] = [(); 2].map(|()| Turns::default());
        let frozen = Vec::from_iter((0..1_000).map(|_| consumer_of(&memory, &stalled_log)));
        let mut unread = Vec::new();
        for consumer in &frozen {
            unread.push(offer(consumer, 50, BYTES));
            if catches_up(consumer) {
                unread.push(offer(consumer, 50, BYTES));
            }
        }
        assert!(memory.usage(Share::Responses).used < 51 << 20);

        let [first, second] = [(); 2].map(|()| consumer_of(&memory, &healthy_log));
        for consumer in [&first, &second, &first] {
            assert!(offer(consumer, 1, BYTES).is_empty() && catches_up(consumer));
            assert_eq!(offer(consumer, 1, BYTES).len(), 1);
            assert!(healthy_log.try_lock().is_err());
            assert!(catches_up(consumer));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_above_the_share_gets_a_reservation_that_expires() {
        let memory = Memory::new(&Limits { request_memory_bytes: 1 << 10, ..Limits::default() });
        let consumer = consumer_of(&memory, &Turns::default());
        let frozen = freeze(&memory, 1);
        assert!(offer(&consumer, 1, BYTES).is_empty() && !catches_up(&consumer));

        drop(frozen);
        assert_eq!(offer(&consumer, 2, BYTES).len(), 1);
        assert!(catches_up(&consumer));
        assert!(memory.usage(Share::Responses).used > BYTES);
        assert!(timeout(2 * RESERVATION_TIMEOUT, consumer.until_paused()).await.is_err());
        assert_eq!(memory.usage(Share::Responses).used, 0);
    }

    #[tokio::test]
    async fn a_consumer_waits_for_the_unsent_bytes_of_its_connection() {
        let consumer = consumer_of(&Memory::new(&Limits::default()), &Turns::default());
        let unsent = consumer.accounts.output.as_ref().unwrap().charge(4 << 20);
        assert!(offer(&consumer, 1, 100).is_empty() && !catches_up(&consumer));
        drop(unsent);
        assert!(catches_up(&consumer));
    }
}
