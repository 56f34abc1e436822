//! The queue of appends in front of a partition actor. Bounded in bytes by the admission that every job carries.
//! Invariant: jobs leave in arrival order. The actor is woken by the first job, and again when the queued bytes reach
//! the threshold that it has set, or a marker arrives.
//!
//! While the partition is a queue with a TTL or a limit that rejects publishes, producers' jobs are *held* in a second
//! list. The queue's leader takes them from there in order, and pushes those that it admits. It needs the current
//! [`Admitter`] for that, because an aborted task may still run beside its successor.
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use model::NodeId;
use model::cursor::MessageMeta;
use model::machine::AppendError;
use model::transaction::Step;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::chain::ChainGuard;
use crate::memory::Charge;

/// One caller's batches.
pub struct AppendJob {
    /// Verified batches.
    pub batches: Vec<Bytes>,
    /// The metadata of the first batch, if that goes to a queue, or begins or ends a transaction.
    pub note: Option<MessageMeta>,
    /// Stamp the leader's time on each batch (`message.timestamp.type=LogAppendTime`).
    pub stamp: bool,
    /// Bytes of the batches, counted against the node's budget.
    pub bytes: usize,
    /// Held until the outcome is known.
    pub admission: Charge,
    pub chain: ChainGuard,
    pub reply: oneshot::Sender<Result<Committed, Refused>>,
}

impl AppendJob {
    fn is_marker(&self) -> bool {
        matches!(self.note, Some(MessageMeta { transaction: Some(Step::End(_)), .. }))
    }
}

/// The outcome of a committed job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Offset of the job's first record.
    pub base_offset: i64,
    /// Whether the first batch was a duplicate, and so was not appended.
    pub is_duplicate: bool,
    /// Time stamped on it, if any.
    pub stamped_ms: Option<i64>,
    /// The id of that record, if the job has asked for it.
    pub id: Option<model::stream::Id>,
}

/// Why a job did not commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// This replica does not lead; the leader if known.
    NotLeader(Option<NodeId>),
    /// Leadership was lost after the job entered the log. The job may still commit.
    Unknown(Option<NodeId>),
    /// The partition's machine rejected a batch.
    Rejected(AppendError),
    /// Too many proposals are pending.
    Busy,
    /// The replica does not run.
    Stopped(String),
}

/// Why the inbox wakes its actor.
pub enum WakeReason {
    /// Appends are waiting.
    Appends,
    /// A request needs the delivery loops of the log.
    Delivery,
}

/// Wakes the actor.
type Signal = Box<dyn Fn(WakeReason) + Send + Sync>;

/// The right to take an inbox's held jobs and to end the hold. Each admitter has its own signal, so a replaced one
/// cannot consume a wake-up of its successor.
pub struct Admitter(Arc<Notify>);

impl Admitter {
    /// Waits until a job may be held. Jobs that were held before this admitter was created do not end the wait.
    pub async fn until_held(&self) {
        self.0.notified().await;
    }
}

#[derive(Default)]
pub struct Inbox {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    jobs: VecDeque<AppendJob>,
    bytes: usize,
    /// The queued markers. They never linger, since readers and the producer's next transaction wait for them.
    markers: usize,
    /// The actor is woken when the queued bytes reach this threshold.
    wanted: usize,
    signalled: bool,
    signal: Option<Signal>,
    /// Whether producers' jobs go to `held`, which is empty otherwise.
    is_holding: bool,
    held: VecDeque<AppendJob>,
    /// The signal of the current admitter, which also identifies that admitter.
    admitter: Option<Arc<Notify>>,
}

impl Inbox {
    /// Queues a job. Wakes the actor if it has not been signalled yet, or if the job reaches the threshold.
    pub fn push(&self, job: AppendJob) {
        self.inner.lock().push(job);
    }

    /// As [`Self::push`] for a producer's job, which is held if a queue's leader must admit it first.
    pub fn push_produced(&self, job: AppendJob) {
        let mut inner = self.inner.lock();
        if inner.is_holding {
            inner.held.push_back(job);
            if let Some(admitter) = &inner.admitter {
                admitter.notify_one();
            }
        } else {
            inner.push(job);
        }
    }

    /// Holds the producers' jobs until [`Self::release_held`], or until a later admitter ends the hold.
    pub fn hold_produced(&self) {
        let mut inner = self.inner.lock();
        inner.is_holding = true;
        inner.admitter = None;
    }

    /// Returns a new admitter, which inherits the hold and the held jobs. Earlier admitters lose their effect.
    pub fn replace_admitter(&self) -> Admitter {
        let signal = Arc::new(Notify::new());
        self.inner.lock().admitter = Some(signal.clone());
        Admitter(signal)
    }

    /// Holds the producers' jobs for `admitter`, unless it has been replaced.
    pub fn hold_for(&self, admitter: &Admitter) {
        let mut inner = self.inner.lock();
        if inner.is_current(admitter) {
            inner.is_holding = true;
        }
    }

    /// Takes the held jobs. If there are none, stops holding unless `must_hold` returns true. The caller has then dealt
    /// with all earlier jobs, so no later job overtakes them. A replaced admitter gets nothing and changes nothing.
    pub fn take_held(&self, admitter: &Admitter, must_hold: impl FnOnce() -> bool) -> VecDeque<AppendJob> {
        let mut inner = self.inner.lock();
        if !inner.is_current(admitter) {
            return VecDeque::new();
        }
        if inner.held.is_empty() && !must_hold() {
            inner.is_holding = false;
        }
        std::mem::take(&mut inner.held)
    }

    /// Stops holding, and queues the held jobs as they are. The current admitter loses its effect.
    pub fn release_held(&self) {
        let mut inner = self.inner.lock();
        inner.is_holding = false;
        inner.admitter = None;
        for job in std::mem::take(&mut inner.held) {
            inner.push(job);
        }
    }

    /// Sets how the actor is woken, and wakes it if jobs wait already.
    pub fn attach(&self, signal: Signal) {
        let mut inner = self.inner.lock();
        inner.signal = Some(signal);
        inner.signalled = false;
        if !inner.jobs.is_empty() {
            inner.wake();
        }
    }

    /// Asks the actor to start the delivery loops of its log.
    pub fn request_delivery(&self) {
        if let Some(signal) = &self.inner.lock().signal {
            signal(WakeReason::Delivery);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.inner.lock().jobs.is_empty()
    }

    /// Bytes that wait.
    pub fn bytes(&self) -> usize {
        self.inner.lock().bytes
    }

    /// Whether a marker or at least `bytes` are queued. Also sets `bytes` as the threshold for waking the actor.
    pub fn has(&self, bytes: usize) -> bool {
        let mut inner = self.inner.lock();
        inner.wanted = bytes;
        inner.bytes >= bytes || inner.markers > 0
    }

    /// Takes jobs from the front, at least one if any waits, until they hold `max_bytes` or `max_batches`. When nothing
    /// is left, the next push wakes the actor again.
    pub fn take(&self, max_bytes: usize, max_batches: usize) -> Vec<AppendJob> {
        let mut inner = self.inner.lock();
        let mut bytes = 0;
        let mut batches = 0;
        let mut taken = Vec::new();
        while let Some(next) = inner.jobs.front() {
            bytes += next.bytes;
            batches += next.batches.len();
            if !taken.is_empty() && (bytes > max_bytes || batches > max_batches) {
                break;
            }
            taken.extend(inner.jobs.pop_front());
        }
        inner.bytes -= taken.iter().map(|job| job.bytes).sum::<usize>();
        inner.markers -= taken.iter().filter(|job| job.is_marker()).count();
        if inner.jobs.is_empty() {
            inner.signalled = false;
        }
        taken
    }

    /// Takes everything, including the held jobs.
    pub fn drain(&self) -> Vec<AppendJob> {
        let mut jobs = self.take(usize::MAX, usize::MAX);
        jobs.extend(std::mem::take(&mut self.inner.lock().held));
        jobs
    }
}

impl Inner {
    fn is_current(&self, admitter: &Admitter) -> bool {
        self.admitter.as_ref().is_some_and(|current| Arc::ptr_eq(current, &admitter.0))
    }

    fn push(&mut self, job: AppendJob) {
        let before = self.bytes;
        let is_marker = job.is_marker();
        self.markers += usize::from(is_marker);
        self.bytes += job.bytes;
        self.jobs.push_back(job);
        if is_marker || (before < self.wanted && self.bytes >= self.wanted) {
            self.signalled = false;
        }
        self.wake();
    }

    fn wake(&mut self) {
        if !self.signalled
            && let Some(signal) = &self.signal
        {
            signal(WakeReason::Appends);
            self.signalled = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Waker};

    use model::transaction::{End, Outcome};

    use super::*;
    use crate::config::Limits;
    use crate::memory::{Holder, Memory, Share};

    fn job(bytes: usize) -> AppendJob {
        let admission = Memory::new(&Limits::default()).account(Share::Appends, Holder::Task("test")).charge(bytes);
        let batches = vec![Bytes::from(vec![0; bytes])];
        AppendJob {
            batches,
            note: None,
            stamp: false,
            bytes,
            admission,
            chain: ChainGuard::default(),
            reply: oneshot::channel().0,
        }
    }

    #[test]
    fn a_producers_job_never_overtakes_a_held_one() {
        let inbox = Inbox::default();
        let admitter = inbox.replace_admitter();
        let take_held = || Vec::from_iter(inbox.take_held(&admitter, || false).iter().map(|job| job.bytes));
        inbox.hold_for(&admitter);
        inbox.push_produced(job(1));
        assert_eq!(take_held(), [1]);
        inbox.push_produced(job(2));
        assert_eq!(take_held(), [2], "the first job may still wait for its admission");
        assert!(take_held().is_empty() && inbox.is_empty());

        inbox.push_produced(job(3));
        inbox.hold_produced();
        inbox.push_produced(job(4));
        inbox.push(job(5));
        inbox.release_held();
        inbox.push_produced(job(6));
        assert_eq!(Vec::from_iter(inbox.drain().iter().map(|job| job.bytes)), [3, 5, 4, 6]);
    }

    #[test]
    fn a_replaced_admitter_neither_ends_the_hold_nor_takes_its_jobs_or_wake_ups() {
        let is_woken = |admitter: &Admitter| {
            let waiting = pin!(admitter.until_held());
            waiting.poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        let inbox = Inbox::default();
        let old = inbox.replace_admitter();
        let new = inbox.replace_admitter();
        inbox.hold_for(&new);
        assert!(inbox.take_held(&old, || false).is_empty());

        inbox.push_produced(job(1));
        assert!(inbox.is_empty(), "the job has bypassed the queue's rules");
        assert_eq!([&old, &new].map(is_woken), [false, true]);
        assert_eq!([&old, &new].map(|admitter| inbox.take_held(admitter, || true).len()), [0, 1]);

        // A restarted actor holds the jobs before it has an admitter of its own.
        inbox.hold_produced();
        assert!(inbox.take_held(&new, || false).is_empty());
        inbox.push_produced(job(2));
        assert!(inbox.is_empty());
    }

    #[test]
    fn no_hold_outlasts_the_queue() {
        let inbox = Inbox::default();
        let queue = inbox.replace_admitter();
        inbox.hold_for(&queue);
        inbox.push_produced(job(1));

        let topic = inbox.replace_admitter();
        assert_eq!([(); 2].map(|()| inbox.take_held(&topic, || false).len()), [1, 0]);
        inbox.hold_for(&queue);
        inbox.push_produced(job(2));
        assert_eq!(inbox.bytes(), 2);

        inbox.release_held();
        inbox.hold_for(&topic);
        inbox.push_produced(job(3));
        assert_eq!(inbox.bytes(), 5);
    }

    #[test]
    fn one_signal_for_all_that_waits_and_jobs_stay_in_order() {
        let inbox = Inbox::default();
        inbox.push(job(10));
        let wakes = Arc::new(AtomicUsize::new(0));
        let counted = wakes.clone();
        inbox.attach(Box::new(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
        }));
        inbox.push(job(20));
        inbox.push(job(30));
        assert_eq!((wakes.load(Ordering::Relaxed), inbox.bytes()), (1, 60));
        let sizes = |jobs: Vec<AppendJob>| jobs.iter().map(|job| job.bytes).collect::<Vec<_>>();
        assert_eq!(sizes(inbox.take(30, 100)), [10, 20]);
        inbox.push(job(40));
        assert_eq!(wakes.load(Ordering::Relaxed), 1, "the actor still has work");
        assert_eq!(sizes(inbox.take(1, 1)), [30]);
        assert_eq!(sizes(inbox.drain()), [40]);
        inbox.push(job(50));
        assert_eq!(wakes.load(Ordering::Relaxed), 2);
        assert!(inbox.has(50) && !inbox.has(100));
        inbox.push(job(49));
        assert_eq!(wakes.load(Ordering::Relaxed), 2, "one byte is missing");
        inbox.push(job(1));
        inbox.push(job(1));
        assert_eq!(wakes.load(Ordering::Relaxed), 3, "as much waits as is wanted, told once");

        inbox.drain();
        inbox.push(job(1));
        assert!(!inbox.has(100));
        let end = Step::End(End { number: 5, outcome: Outcome::Commit, next_epoch: 0 });
        inbox
            .push(AppendJob { note: Some(MessageMeta { transaction: Some(end), ..MessageMeta::default() }), ..job(1) });
        assert_eq!((wakes.load(Ordering::Relaxed), inbox.has(100)), (5, true), "a marker never lingers");
        inbox.drain();
        assert!(!inbox.has(1));
    }
}
