//! Publishing to one queue: a task that pipelines messages over one link, and the retries of its callers.
//! Invariant: `Ok` follows only a node's ack of a routed message. The task repeats nothing, so a caller that gives up
//! leaves no retry behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};
use wire::amqp::method::{Method, basic, confirm};

use crate::dialer::{Dialer, Pause};
use crate::error::{Error, Result};
use crate::limits::{ANSWER_TIME, FULL_PAUSE_MAX, PAUSE_MAX, ROUND_MESSAGES_MAX, UNCONFIRMED_BYTES_MAX};

/// One try to publish one message.
struct Request {
    frames: Bytes,
    reply: oneshot::Sender<Result<()>>,
    _room: OwnedSemaphorePermit,
}

/// The task ends with the last clone.
#[derive(Clone)]
pub struct Publisher {
    /// Bounded by `room`.
    requests: mpsc::UnboundedSender<Request>,
    room: Arc<Semaphore>,
}

impl Publisher {
    pub fn start(dialer: Arc<Dialer>, queue: Arc<str>) -> Self {
        let (requests, inbox) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let task = Task { dialer: &dialer, queue, inbox, in_flight: BTreeMap::new() };
            tokio::select! {
                biased;
                _ = dialer.closed.wait() => {}
                () = task.run() => {}
            }
        });
        Self { requests, room: Arc::new(Semaphore::new(UNCONFIRMED_BYTES_MAX)) }
    }

    /// Sends the encoded messages in order, and repeats those that fail until all are confirmed or `deadline` passes.
    pub async fn publish(&self, mut messages: Vec<Bytes>, deadline: Option<Instant>) -> Result<()> {
        let mut pause = Pause::default();
        // Once a try ends in doubt, a later `Full` no longer means that the message is not stored.
        let mut doubt = None;
        // A try sends twice as many as the last one stored, so that a full queue is not flooded with repeats.
        let mut window = messages.len();
        while !messages.is_empty() {
            let tried: Vec<Bytes> = messages.drain(..window.min(messages.len())).collect();
            let outcomes = match deadline {
                Some(deadline) => timeout_at(deadline.max(Instant::now() + ANSWER_TIME), self.try_once(&tried))
                    .await
                    .map_err(|_| Error::lost("no node responded before the timeout"))?,
                None => self.try_once(&tried).await,
            };

            let mut failed = Vec::new();
            let mut pause_max = FULL_PAUSE_MAX;
            for (message, outcome) in tried.iter().zip(outcomes) {
                match outcome {
                    Ok(()) => pause = Pause::default(),
                    Err(Error::Full) => failed.push(message.clone()),
                    Err(error) if error.is_lost() => {
                        failed.push(message.clone());
                        doubt = Some(error);
                        pause_max = PAUSE_MAX;
                    }
                    Err(error) => return Err(error),
                }
            }
            window = (2 * (tried.len() - failed.len())).max(1);
            if failed.is_empty() {
                continue;
            }
            messages.splice(..0, failed);

            let pause = pause.next(pause_max);
            match deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) {
                Some(left) if left.is_zero() => return Err(doubt.unwrap_or(Error::Full)),
                left => sleep(left.map_or(pause, |left| left.min(pause))).await,
            }
        }
        Ok(())
    }

    async fn try_once(&self, messages: &[Bytes]) -> Vec<Result<()>> {
        let mut replies = Vec::with_capacity(messages.len());
        for frames in messages {
            let (reply, replied) = oneshot::channel();
            let bytes = frames.len().min(UNCONFIRMED_BYTES_MAX) as u32;
            if let Ok(room) = self.room.clone().acquire_many_owned(bytes).await {
                let _or_closed = self.requests.send(Request { frames: frames.clone(), reply, _room: room });
            }
            replies.push(replied);
        }

        let mut outcomes = Vec::with_capacity(replies.len());
        for replied in replies {
            outcomes.push(tokio::select! {
                biased;
                Ok(outcome) = replied => outcome,
                () = self.requests.closed() => Err(Error::Closed),
            });
        }
        outcomes
    }
}

struct Task<'a> {
    dialer: &'a Dialer,
    queue: Arc<str>,
    inbox: mpsc::UnboundedReceiver<Request>,
    /// By their numbers on the current link.
    in_flight: BTreeMap<u64, Request>,
}

impl Task<'_> {
    /// Connects when there is something to publish. A link that fails takes all waiting requests with it.
    async fn run(mut self) {
        let mut waiting = Vec::new();
        while self.inbox.recv_many(&mut waiting, ROUND_MESSAGES_MAX).await > 0 {
            let Err(error) = self.serve(&mut waiting).await else { continue };
            tracing::warn!(queue = &*self.queue, %error, "publishing is interrupted");

            waiting.extend(std::iter::from_fn(|| self.inbox.try_recv().ok()));
            for request in std::mem::take(&mut self.in_flight).into_values().chain(waiting.drain(..)) {
                let _caller_has_gone = request.reply.send(Err(error.clone()));
            }
        }
    }

    /// Publishes on one link, until the handles are dropped or the node fails to confirm a message.
    async fn serve(&mut self, waiting: &mut Vec<Request>) -> Result<()> {
        let mut link = self.dialer.dial(&self.queue).await?;
        link.call(confirm::Select { no_wait: false }).await?;

        let mut confirms = Confirms::default();
        loop {
            for request in waiting.drain(..).filter(|request| !request.reply.is_closed()) {
                link.send_frames(&request.frames);
                confirms.sent += 1;
                self.in_flight.insert(confirms.sent, request);
            }
            tokio::select! {
                count = self.inbox.recv_many(waiting, ROUND_MESSAGES_MAX), if !confirms.is_failing => if count == 0 {
                    break;
                },
                next = link.next() => self.confirm(&next?.0, &mut confirms),
            }
            // This node may be cut off from its cluster, so the retries go to the next one.
            if confirms.is_failing && self.in_flight.is_empty() {
                break;
            }
        }
        link.close().await;
        Ok(())
    }

    fn confirm(&mut self, method: &Method, confirms: &mut Confirms) {
        let (tag, multiple, outcome) = match method {
            Method::Basic(basic::Method::Ack(ack)) => (ack.delivery_tag, ack.multiple, Ok(())),
            Method::Basic(basic::Method::Nack(nack)) if nack.requeue => {
                (nack.delivery_tag, nack.multiple, Err(Error::Full))
            }
            Method::Basic(basic::Method::Nack(nack)) => {
                confirms.is_failing = true;
                let why = "the queue has no leader or the disk is full; check the node's log for the cause";
                (nack.delivery_tag, nack.multiple, Err(Error::lost(why)))
            }
            Method::Basic(basic::Method::Return(_)) => return confirms.unroutable = confirms.sent,
            _ => return,
        };

        let first = if multiple { 0 } else { tag };
        for (number, request) in self.in_flight.extract_if(first..=tag, |_, _| true) {
            let outcome = match &outcome {
                Ok(()) if number <= confirms.unroutable => Err(Error::Missing(self.queue.to_string())),
                outcome => outcome.clone(),
            };
            let _caller_has_gone = request.reply.send(outcome);
        }
    }
}

/// The state of one link.
#[derive(Default)]
struct Confirms {
    /// The number of the last message that was sent.
    sent: u64,
    /// A return does not name its message, so every message up to this number counts as returned.
    unroutable: u64,
    is_failing: bool,
}
