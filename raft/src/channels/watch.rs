//! A value, and the tasks that wait for its next change.
//! Invariants: the version changes only while the value is locked for writing. A receiver compares the version while it
//! holds `waiting`, and a sender takes `waiting` after the change, so no wake-up is lost.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::task::{Context, Poll, Waker};

use openraft::async_runtime::watch::{self, RecvError, SendError, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::task::coop::cooperative;

pub(crate) struct Watch;

struct Shared<T> {
    value: RwLock<T>,
    version: AtomicUsize,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// Gives each receiver its number.
    subscriptions: AtomicUsize,
    /// At most one waker for each receiver, with its number.
    waiting: Mutex<Vec<(usize, Waker)>>,
}

pub(crate) struct Sender<T>(Arc<Shared<T>>);

pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    number: usize,
    /// The version that counts as seen.
    seen: usize,
}

impl watch::Watch for Watch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender(Arc::new(Shared {
            value: RwLock::new(value),
            version: AtomicUsize::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            subscriptions: AtomicUsize::new(0),
            waiting: Mutex::default(),
        }));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T> Shared<T> {
    fn receiver(self: &Arc<Self>, seen: usize) -> Receiver<T> {
        self.receivers.fetch_add(1, AcqRel);
        Receiver { shared: self.clone(), number: self.subscriptions.fetch_add(1, AcqRel), seen }
    }

    fn wake_all(&self) {
        self.waiting.lock().drain(..).for_each(|(_, waker)| waker.wake());
    }
}

impl<T: Send + Sync> WatchSender<Watch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Acquire) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, AcqRel);
        drop(value);

        self.0.wake_all();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.receiver(self.0.version.load(Acquire))
    }
}

impl<T> Receiver<T> {
    fn poll_changed(&mut self, context: &Context<'_>) -> Poll<Result<(), RecvError>> {
        let mut waiting = self.shared.waiting.lock();
        // Read first, so that the last change of a sender that ends is not missed.
        let is_closed = self.shared.senders.load(Acquire) == 0;
        let version = self.shared.version.load(Acquire);
        if std::mem::replace(&mut self.seen, version) != version {
            return Poll::Ready(Ok(()));
        }
        if is_closed {
            return Poll::Ready(Err(RecvError(())));
        }

        match waiting.iter_mut().find(|(number, _)| *number == self.number) {
            Some((_, waker)) => waker.clone_from(context.waker()),
            None => waiting.push((self.number, context.waker().clone())),
        }
        Poll::Pending
    }
}

impl<T: Send + Sync> WatchReceiver<Watch, T> for Receiver<T> {
    /// Spends the task's budget, so that a loop over a closed channel lets other tasks run.
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        cooperative(poll_fn(|context| self.poll_changed(context)))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version.load(Acquire);
        value
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, AcqRel);
        Self(self.0.clone())
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.receiver(self.seen)
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, AcqRel) == 1 {
            self.0.wake_all();
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, AcqRel);
        self.shared.waiting.lock().retain(|(number, _)| *number != self.number);
    }
}
