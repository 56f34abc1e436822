//! Starts the threads of an engine, and notices their panics.
//! Invariant: a panic of any thread closes the committer, so that the node does not go on without that thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

use tokio::sync::SetOnce;

use crate::Error;

/// Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Threads {
    /// The name of the first thread that panicked.
    panicked: Arc<SetOnce<String>>,
}

impl Threads {
    pub(super) fn spawn(&self, name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, Error> {
        let builder = Builder::new().name(name.to_owned());
        let panicked = self.panicked.clone();
        let name = name.to_owned();

        let started = builder.spawn(move || {
            if catch_unwind(AssertUnwindSafe(work)).is_err() {
                tracing::error!(name, "a storage thread panicked");
                let _not_the_first = panicked.set(name);
            }
        });
        started.map_err(|error| Error::Io(format!("cannot start a thread: {error}")))
    }

    /// Ends once a thread has panicked, with its name.
    pub(super) async fn panicked(&self) -> &str {
        self.panicked.wait().await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::super::{RocksEngine, RocksOptions, wait_closed};
    use crate::{Engine, Options, Writer};

    const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

    async fn why_closed(writer: &Writer) -> String {
        let mut closed = writer.closed();
        let closed = timeout(WAIT_TIMEOUT, closed.wait_for(Option::is_some)).await.unwrap().unwrap();
        closed.as_ref().unwrap().why.to_string()
    }

    #[tokio::test]
    async fn a_panic_of_a_thread_closes_an_idle_store_and_names_the_thread() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), RocksOptions::default()).unwrap();
        let (writer, reader) = crate::open(engine.clone(), Options::default()).unwrap();

        engine.threads.spawn("storage-drill", || panic!("the thread was told to fail")).unwrap();
        assert_eq!(why_closed(&writer).await, "the thread 'storage-drill' panicked");

        drop((engine, writer, reader));
        assert!(wait_closed(directory.path(), WAIT_TIMEOUT));
    }

    #[tokio::test]
    async fn a_panic_on_the_committers_thread_closes_the_store() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), RocksOptions::default()).unwrap();
        let (writer, reader) = crate::open(engine, Options::default()).unwrap();

        writer.put(Vec::new(), Box::new(|_| panic!("the committer was told to fail")));
        assert_eq!(why_closed(&writer).await, "the storage writer has stopped");

        drop((writer, reader));
        assert!(wait_closed(directory.path(), WAIT_TIMEOUT));
    }

    #[tokio::test]
    async fn blocked_housekeeping_delays_neither_the_runtime_nor_reads() {
        let directory = tempfile::tempdir().unwrap();
        let options = RocksOptions { read_threads: 1, ..RocksOptions::default() };
        let engine = RocksEngine::open(directory.path(), options).unwrap();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let blocked = engine.run_housekeeping(Box::new(move || released.recv_timeout(WAIT_TIMEOUT).unwrap()));

        engine.run(Box::new(|| {})).await;
        release.send(()).expect("the housekeeping job is still waiting");
        blocked.await;
    }

    #[tokio::test]
    async fn a_read_that_panics_costs_no_thread() {
        let directory = tempfile::tempdir().unwrap();
        let options = RocksOptions { read_threads: 1, ..RocksOptions::default() };
        let engine = RocksEngine::open(directory.path(), options).unwrap();
        engine.run(Box::new(|| panic!("the read was told to fail"))).await;

        let (done, mut is_done) = tokio::sync::oneshot::channel();
        engine.run(Box::new(move || done.send(()).unwrap())).await;
        assert_eq!(is_done.try_recv(), Ok(()));
    }
}
