//! What the tests of the library share: deadlines, pools that report their calls, and the command line.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use flotilla::{Message, Outcome, Queue, Workers};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// Only catches hangs.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
pub const MOMENT: Duration = Duration::from_millis(10);

pub async fn soon<T>(future: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, future).await.expect("it ends in time")
}

pub fn text(message: &Message) -> String {
    message.text().expect("the payload is text").to_owned()
}

pub fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{number:05}")).collect()
}

/// A pool that runs beside the test, and reports each message as its handler starts.
pub struct Pool {
    calls: mpsc::UnboundedReceiver<Message>,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<flotilla::Result<()>>,
}

impl Pool {
    pub fn start<F>(workers: Workers, handler: impl Fn(Message) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let (called, calls) = mpsc::unbounded_channel();
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(workers.until(stopped).run(move |message| {
            called.send(message.clone()).ok();
            handler(message)
        }));
        Self { calls, stop: Some(stop), task }
    }

    /// A pool whose handler always succeeds.
    pub fn accepting(workers: Workers) -> Self {
        Self::start(workers, async |_| Ok(()))
    }

    pub async fn next(&mut self) -> Message {
        match soon(self.calls.recv()).await {
            Some(message) => message,
            None => panic!("the pool has ended: {:?}", (&mut self.task).await),
        }
    }

    /// The calls up to the one that completes `wanted`.
    pub async fn until_all(&mut self, wanted: &[impl AsRef<str>]) -> Vec<Message> {
        let mut missing: BTreeSet<&[u8]> = wanted.iter().map(|text| text.as_ref().as_bytes()).collect();
        let mut calls = Vec::new();
        while !missing.is_empty() {
            let message = self.next().await;
            missing.remove(message.payload());
            calls.push(message);
        }
        calls
    }

    pub fn ask_to_stop(&mut self) {
        self.stop = None;
    }

    /// Stops the pool, and returns the calls that were not read.
    pub async fn stop(mut self) -> Vec<Message> {
        self.ask_to_stop();
        assert_eq!(soon(&mut self.task).await.expect("a pool does not panic"), Ok(()));
        std::iter::from_fn(|| self.calls.try_recv().ok()).collect()
    }

    /// Drops the future of `run`.
    pub async fn cancel(self) {
        self.task.abort();
        assert!(self.task.await.is_err_and(|error| error.is_cancelled()));
    }

    /// Waits for the pool to end by itself.
    pub async fn ended(mut self) -> flotilla::Result<()> {
        soon(&mut self.task).await.expect("a pool does not panic")
    }
}

/// Consumes until all of `wanted` have come, and returns all payloads in the order of their delivery.
pub async fn drain(queue: &Queue, wanted: &[impl AsRef<str>]) -> Vec<String> {
    let mut pool = Pool::accepting(queue.workers(32));
    let mut calls = pool.until_all(wanted).await;
    calls.extend(pool.stop().await);
    calls.iter().map(text).collect()
}

/// Runs a command against the node at `admin`, and returns its output.
pub fn command(admin: &str, words: &[&str]) -> String {
    run(&[words, &["--admin", admin]].concat())
}

/// Runs a command whose words name its node.
pub fn run(words: &[&str]) -> String {
    let output = Command::new(harness::binary()).args(words).output().expect("it runs");
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}
