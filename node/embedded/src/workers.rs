//! The options of a pool of workers, and the two ways to run it.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::client::Declared;
use crate::error::{Error, Outcome, Result};
use crate::message::Message;
use crate::pool::{self, Options};

/// A pool of workers, from [`Queue::workers`](crate::Queue::workers).
///
/// Each call of the handler is a task of the caller's runtime. `Ok` acknowledges the message. An error, a panic or a
/// timeout has it retried after the queue's [`backoff`](crate::Declaration::backoff); after the last attempt it goes to
/// the queue `NAME.dead`. Delivery is at least once, so a handler must tolerate a repeat.
///
/// ```
/// # #[tokio::main] async fn main() -> flotilla::Result<()> {
/// # let broker = flotilla::Temporary::start().await?;
/// # let flotilla = flotilla::Flotilla::connect(broker.amqp()).await?;
/// # let shutdown = tokio::time::sleep(Duration::from_millis(100));
/// use std::time::Duration;
///
/// let jobs = flotilla.queue("jobs").await?;
/// jobs.publish_all(["7", "8"]).await?;
/// let workers = jobs.workers(8).attempts(5).timeout(Duration::from_secs(60)).until(shutdown);
/// workers
///     .run(|job| async move {
///         let number: u32 = job.text()?.parse()?;
///         println!("job {number}, attempt {}", job.attempt());
///         Ok(())
///     })
///     .await?;
/// # Ok(()) }
/// ```
#[must_use = "workers do nothing until they are run"]
pub struct Workers {
    queue: Declared,
    options: Options,
    until: BoxFuture<'static, ()>,
}

impl Workers {
    pub(crate) fn new(queue: Declared, workers: usize) -> Self {
        let options = Options {
            workers,
            attempts: 25,
            timeout: None,
            rate: None,
            grace: Duration::from_secs(30),
            batch_max: 1,
            linger: Duration::ZERO,
        };
        Self { queue, options, until: std::future::pending().boxed() }
    }

    /// Sets how often a message is tried before it is dead. The default is 25. The messages of a dead-letter queue
    /// have nowhere to go, and are retried for ever.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.options.attempts = attempts;
        self
    }

    /// Cancels a handler after `time`, which is a failed attempt. The default is no limit. A handler that blocks its
    /// thread is cancelled only at its next `await`.
    pub fn timeout(mut self, time: Duration) -> Self {
        self.options.timeout = Some(time);
        self
    }

    /// Limits the deliveries to this pool, from 1 to 1,000,000 a second.
    pub fn rate(mut self, per_second: u32) -> Self {
        self.options.rate = Some(per_second);
        self
    }

    /// Stops the pool when `signal` ends, as [`close`](crate::Flotilla::close) does too.
    pub fn until(mut self, signal: impl Future + Send + 'static) -> Self {
        self.until = signal.map(drop).boxed();
        self
    }

    /// Sets how long a pool that stops waits for its running handlers. The default is 30 s. Then they are cancelled,
    /// and their messages return without a failed attempt.
    pub fn grace(mut self, time: Duration) -> Self {
        self.options.grace = time;
        self
    }

    /// Calls `handler` for each message, until the pool is stopped. Waits for a cluster that is away.
    /// Dropping the future cancels the handlers, and their messages return.
    ///
    /// # Errors
    /// `Invalid`, `Missing`, `Refused` or `Failed`; `Closed` if `close` came first.
    pub async fn run<F>(self, handler: impl Fn(Message) -> F + Send + Sync + 'static) -> Result<()>
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        self.run_batches(1, Duration::ZERO, move |mut batch| handler(batch.remove(0))).await
    }

    /// Like [`run`](Self::run), with up to `max` messages a call. A smaller batch starts once its first message has
    /// waited for `linger`. A batch succeeds or fails as a whole.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub async fn run_batches<F>(
        self,
        max: usize,
        linger: Duration,
        handler: impl Fn(Vec<Message>) -> F + Send + Sync + 'static,
    ) -> Result<()>
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let options = Options { batch_max: max, linger, ..self.options };
        if options.workers == 0 || options.attempts == 0 || !(1..=usize::from(u16::MAX)).contains(&max) {
            let why = "a pool needs at least one worker and one attempt, and the batch size must be 1 to 65,535";
            return Err(Error::Invalid(why.to_owned()));
        }
        pool::run(self.queue, options, self.until, Arc::new(move |batch| handler(batch).boxed())).await
    }
}

impl std::fmt::Debug for Workers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Workers").field("queue", &self.queue.name).field("options", &self.options).finish()
    }
}
