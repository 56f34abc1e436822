//! A running pool: consumes one queue, runs the handlers and settles their messages.
//! Invariants: a message is acknowledged only after its handler returned `Ok`, on the link that delivered it. It is
//! rejected for good only after its dead-letter queue was declared again, since a dead letter without one is dropped.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};
#[cfg(feature = "planted")]
use model::planted::{self, Bug};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;
use wire::amqp::method::{Method, basic, queue};
use wire::amqp::{ShortStr, Value};

use crate::client::{Declared, dead_letter_queue};
use crate::dialer::Pause;
use crate::error::{Error, Outcome, Reject, Result};
use crate::limits::{CLOSE_TIME, PAUSE_MAX};
use crate::link::{Content, Link, table};
use crate::message::Message;

const CONSUMER_TAG: &str = "workers";

pub type Handler = Arc<dyn Fn(Vec<Message>) -> BoxFuture<'static, Outcome> + Send + Sync>;
type Stop<'a> = Fuse<BoxFuture<'a, ()>>;

#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub workers: usize,
    pub attempts: u32,
    pub timeout: Option<Duration>,
    pub rate: Option<u32>,
    pub grace: Duration,
    pub batch_max: usize,
    pub linger: Duration,
}

/// Runs a pool until `until` ends or the client closes.
pub async fn run(queue: Declared, options: Options, until: BoxFuture<'static, ()>, handler: Handler) -> Result<()> {
    // `close` waits until this receiver is dropped.
    let mut closing = queue.client.closing.subscribe();
    if *closing.borrow() {
        return Err(Error::Closed);
    }
    let stop = async {
        tokio::select! {
            () = until => {}
            _ = closing.changed() => {}
        }
    };
    #[cfg(feature = "planted")]
    let queue = Declared { is_ordered: queue.is_ordered && !planted::is(Bug::HandlersOutliveLink), ..queue };
    let mut pool = Pool { queue, options, handler, running: JoinSet::new(), links: 0 };
    pool.run(&mut stop.boxed().fuse()).await
}

struct Pool {
    queue: Declared,
    options: Options,
    handler: Handler,
    running: JoinSet<Finished>,
    /// The number of the current link.
    links: u64,
}

/// A consumer on one link.
struct Consumer {
    link: Link,
    /// Deliveries that wait for a worker.
    ready: VecDeque<Delivery>,
    /// The tags that are rejected as soon as the dead-letter queue is declared.
    dying: Vec<u64>,
}

struct Delivery {
    tag: u64,
    message: Message,
    since: Instant,
}

/// One call of the handler that has ended.
struct Finished {
    link: u64,
    /// The delivery tag and the attempt of each message.
    messages: Vec<(u64, u32)>,
    verdict: Verdict,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Done,
    Failed,
    Rejected,
}

impl Pool {
    async fn run(&mut self, stop: &mut Stop<'_>) -> Result<()> {
        let mut pause = Pause::default();
        loop {
            let subscribed = tokio::select! {
                biased;
                () = &mut *stop => break,
                subscribed = self.subscribe(pause.next(PAUSE_MAX)) => subscribed,
            };
            let error = match subscribed {
                Ok(consumer) => {
                    pause = Pause::default();
                    let Err(error) = self.serve(consumer, stop).await else { return Ok(()) };
                    error
                }
                Err(error) => error,
            };

            // Other pools get these messages now, and their keys move on.
            if self.queue.is_ordered {
                self.running.abort_all();
            }
            if !pause.may_mend(&error) {
                self.let_finish().await;
                return Err(error);
            }
            tracing::warn!(queue = &*self.queue.name, %error, "a temporary error interrupted the workers");
            if stop.is_terminated() {
                break;
            }
        }
        self.let_finish().await;
        Ok(())
    }

    /// Gives the handlers of a lost link their grace, although their messages cannot be settled.
    async fn let_finish(&mut self) {
        let _or_cancelled = timeout(self.options.grace, self.all_ended()).await;
    }

    async fn all_ended(&mut self) {
        while self.running.join_next().await.is_some() {}
    }

    async fn subscribe(&mut self, pause: Duration) -> Result<Consumer> {
        if self.links > 0 {
            sleep(pause).await;
        }
        self.links += 1;
        if self.queue.is_ordered {
            self.all_ended().await;
        }

        let Options { workers, batch_max, rate, .. } = self.options;
        let prefetch_count = u16::try_from(workers.saturating_mul(batch_max * 2)).unwrap_or(u16::MAX);
        let consume = basic::Consume {
            queue: ShortStr::shortened(&self.queue.name),
            consumer_tag: ShortStr::shortened(CONSUMER_TAG),
            arguments: table(rate.map(|rate| ("x-max-rate", Value::I64(rate.into())))),
            ..Default::default()
        };
        let mut link = self.queue.client.dialer.dial(&self.queue.name).await?;
        link.call(basic::Qos { prefetch_count, ..Default::default() }).await?;
        link.call(consume).await?;
        Ok(Consumer { link, ready: VecDeque::new(), dying: Vec::new() })
    }

    /// Works until `stop`, and then ends in order.
    async fn serve(&mut self, mut consumer: Consumer, stop: &mut Stop<'_>) -> Result<()> {
        loop {
            let linger = self.start_handlers(&mut consumer.ready);
            tokio::select! {
                biased;
                () = &mut *stop => break,
                stepped = self.step(&mut consumer) => stepped?,
                () = async { sleep(linger.unwrap_or_default()).await }, if linger.is_some() => {}
            }
        }

        consumer.link.send(basic::Cancel { consumer_tag: ShortStr::shortened(CONSUMER_TAG), no_wait: true });
        let began = Instant::now();
        if let Ok(Err(error)) = timeout(self.options.grace, self.settle_all(&mut consumer)).await {
            // A link that is lost does not start the grace anew.
            self.options.grace = self.options.grace.saturating_sub(began.elapsed());
            return Err(error);
        }

        // Dropping the set cancels the handlers that are late, without waiting for one that blocks its thread.
        while let Some(finished) = self.running.try_join_next() {
            finished.into_iter().for_each(|finished| self.settle(finished, &mut consumer));
        }
        self.running = JoinSet::new();
        if let Ok(Ok(())) = timeout(CLOSE_TIME, self.settle_all(&mut consumer)).await {
            // Under a policy's delivery limit, the close would count a failure for each message that the pool holds.
            consumer.link.send(basic::RecoverAsync { requeue: true });
            consumer.link.close().await;
        }
        Ok(())
    }

    async fn settle_all(&mut self, consumer: &mut Consumer) -> Result<()> {
        while !self.running.is_empty() || !consumer.dying.is_empty() {
            self.step(consumer).await?;
        }
        Ok(())
    }

    /// Handles the next handler that ends or the next method of the node. Cancel safe.
    async fn step(&mut self, consumer: &mut Consumer) -> Result<()> {
        tokio::select! {
            biased;
            Some(finished) = self.running.join_next() => {
                finished.into_iter().for_each(|finished| self.settle(finished, consumer));
                Ok(())
            }
            next = consumer.link.next() => {
                let (method, content) = next?;
                self.receive(method, content, consumer)
            }
        }
    }

    fn receive(&self, method: Method, content: Content, consumer: &mut Consumer) -> Result<()> {
        match method {
            Method::Basic(basic::Method::Deliver(deliver)) => {
                let message = Message::delivered(self.queue.name.clone(), content);
                consumer.ready.push_back(Delivery { tag: deliver.delivery_tag, message, since: Instant::now() });
            }
            Method::Queue(queue::Method::DeclareOk(_)) => {
                for delivery_tag in consumer.dying.drain(..) {
                    consumer.link.send(basic::Reject { delivery_tag, requeue: false });
                    self.queue.metrics.dead.inc();
                }
            }
            // The next subscription finds out whether the queue is gone.
            Method::Basic(basic::Method::Cancel(_)) => return Err(Error::lost("the node canceled the consumer")),
            _ => {}
        }
        Ok(())
    }

    fn settle(&self, finished: Finished, consumer: &mut Consumer) {
        if finished.link != self.links {
            return;
        }
        for (delivery_tag, attempt) in finished.messages {
            if finished.verdict == Verdict::Done {
                consumer.link.send(basic::Ack { delivery_tag, multiple: false });
                self.queue.metrics.done.inc();
                continue;
            }

            let is_last = finished.verdict == Verdict::Rejected || attempt >= self.options.attempts;
            match dead_letter_queue(&self.queue.name).filter(|_| is_last) {
                Some(declare) => {
                    if consumer.dying.is_empty() {
                        consumer.link.send(declare);
                    }
                    consumer.dying.push(delivery_tag);
                }
                None => {
                    consumer.link.send(basic::Reject { delivery_tag, requeue: true });
                    self.queue.metrics.retried.inc();
                }
            }
        }
    }

    /// Gives batches to the free workers. Returns how long a batch that is not full still lingers.
    fn start_handlers(&mut self, ready: &mut VecDeque<Delivery>) -> Option<Duration> {
        let Options { workers, batch_max, linger, .. } = self.options;
        while self.running.len() < workers {
            let left = linger.saturating_sub(ready.front()?.since.elapsed());
            if ready.len() < batch_max && !left.is_zero() {
                return Some(left);
            }
            let batch = ready.drain(..batch_max.min(ready.len())).collect();
            self.start_handler(batch);
        }
        None
    }

    fn start_handler(&mut self, batch: Vec<Delivery>) {
        let messages = batch.iter().map(|delivery| (delivery.tag, delivery.message.attempt())).collect();
        let batch: Vec<Message> = batch.into_iter().map(|delivery| delivery.message).collect();
        let metrics = self.queue.metrics.clone();
        let now = (self.queue.client.clock)();
        batch.iter().filter_map(|message| message.age(now)).for_each(|age| metrics.note_age(age));

        let first = &batch[0];
        let span = tracing::info_span!(
            "job",
            queue = &*self.queue.name,
            id = first.id(),
            attempt = first.attempt(),
            traceparent = first.header("traceparent"),
            messages = batch.len(),
        );
        let handler = self.handler.clone();
        let limit = self.options.timeout;
        let link = self.links;
        let work = async move {
            #[cfg(feature = "planted")]
            if planted::is(Bug::AcknowledgedUnhandled) {
                tokio::spawn(handler(batch));
                return Finished { link, messages, verdict: Verdict::Done };
            }
            let began = Instant::now();
            let verdict = judge(async move { handler(batch).await }, limit).await;
            metrics.note_duration(began.elapsed());
            Finished { link, messages, verdict }
        };
        self.running.spawn(work.instrument(span));
    }
}

/// Runs a handler within its time, catches its panic, and logs its failure.
async fn judge(handler: impl Future<Output = Outcome>, limit: Option<Duration>) -> Verdict {
    let timed = async {
        let Some(limit) = limit else { return handler.await };
        timeout(limit, handler).await.unwrap_or_else(|_| Err(format!("the handler timed out after {limit:?}").into()))
    };
    match AssertUnwindSafe(timed).catch_unwind().await.unwrap_or_else(|_| Err("the handler panicked".into())) {
        Ok(()) => Verdict::Done,
        Err(error) => {
            tracing::warn!(%error, "a handler failed");
            if error.is::<Reject>() { Verdict::Rejected } else { Verdict::Failed }
        }
    }
}
