//! A bounded queue with one receiver, under one lock.
//! Invariants: a send that finds room completes in its first poll; sends that wait for room keep no order. When the
//! receiver is dropped, so are the queued messages, which tells their callers that no response comes.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use openraft::async_runtime::mpsc::{self, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use parking_lot::Mutex;
use tokio::task::coop::cooperative;

pub(crate) struct Mpsc;

struct Queue<T> {
    messages: VecDeque<T>,
    capacity: usize,
    senders: usize,
    has_receiver: bool,
    /// The receiver, while it waits for a message.
    receiving: Option<Waker>,
    /// The senders that wait for room.
    sending: Vec<Waker>,
}

type Shared<T> = Arc<Mutex<Queue<T>>>;

pub(crate) struct Sender<T>(Shared<T>);
/// Does not keep the queue open.
pub(crate) struct WeakSender<T>(Shared<T>);
pub(crate) struct Receiver<T>(Shared<T>);

impl mpsc::Mpsc for Mpsc {
    type Sender<T: Send> = Sender<T>;
    type Receiver<T: Send> = Receiver<T>;
    type WeakSender<T: Send> = WeakSender<T>;

    fn channel<T: Send>(capacity: usize) -> (Sender<T>, Receiver<T>) {
        let messages = VecDeque::new();
        let queue = Queue { messages, capacity, senders: 1, has_receiver: true, receiving: None, sending: Vec::new() };
        let shared = Arc::new(Mutex::new(queue));
        (Sender(shared.clone()), Receiver(shared))
    }
}

impl<T> Queue<T> {
    fn is_full(&self) -> bool {
        self.messages.len() >= self.capacity
    }

    fn take(&mut self) -> Result<T, TryRecvError> {
        self.sending.drain(..).for_each(Waker::wake);
        match self.messages.pop_front() {
            Some(message) => Ok(message),
            None if self.senders == 0 => Err(TryRecvError::Disconnected),
            None => Err(TryRecvError::Empty),
        }
    }
}

impl<T> Sender<T> {
    /// Takes the message out of `unsent` once its fate is decided.
    fn poll_send(&self, unsent: &mut Option<T>, context: &Context<'_>) -> Poll<Result<(), SendError<T>>> {
        let mut queue = self.0.lock();
        if queue.is_full() {
            queue.sending.push(context.waker().clone());
            return Poll::Pending;
        }
        let message = unsent.take().expect("a future is not polled after its end");
        if !queue.has_receiver {
            return Poll::Ready(Err(SendError(message)));
        }

        queue.messages.push_back(message);
        let receiving = queue.receiving.take();
        drop(queue);
        if let Some(receiving) = receiving {
            receiving.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: Send> MpscSender<Mpsc, T> for Sender<T> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let mut unsent = Some(message);
        poll_fn(move |context| self.poll_send(&mut unsent, context))
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.clone())
    }
}

impl<T: Send> MpscWeakSender<Mpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut queue = self.0.lock();
        if queue.senders == 0 {
            return None;
        }
        queue.senders += 1;
        Some(Sender(self.0.clone()))
    }
}

impl<T: Send> MpscReceiver<T> for Receiver<T> {
    /// Spends the task's budget, so that a group that always has messages lets other tasks run.
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        cooperative(poll_fn(|context| {
            let mut queue = self.0.lock();
            match queue.take() {
                Err(TryRecvError::Empty) => {
                    queue.receiving = Some(context.waker().clone());
                    Poll::Pending
                }
                taken => Poll::Ready(taken.ok()),
            }
        }))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.lock().take()
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.senders -= 1;
        if queue.senders == 0
            && let Some(receiving) = queue.receiving.take()
        {
            receiving.wake();
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.has_receiver = false;
        queue.sending.drain(..).for_each(Waker::wake);
        let unread = std::mem::take(&mut queue.messages);

        // A message may hold a sender, whose drop takes the lock.
        drop(queue);
        drop(unread);
    }
}
