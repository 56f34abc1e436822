//! A store that retries requests through an outage, so that long work continues where it stopped.
//! Invariant: a request is retried only if the store has responded before. A wrong endpoint therefore fails
//! immediately, and so does the cleanup after an outage that lasted too long.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use node_base::platform::{ObjectError, ObjectFuture, ObjectStore, StoredObject};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// Counts from the first failure of a request.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(2);

type OnRetry = Box<dyn Fn(Option<&ObjectError>) + Send + Sync>;

pub struct RetryingStore {
    store: Arc<dyn ObjectStore>,
    on_retry: OnRetry,
    has_responded: AtomicBool,
    /// The number of requests that are being retried.
    retrying: Mutex<usize>,
}

impl RetryingStore {
    /// `on_retry` receives each error that causes a retry, and `None` when the last retried request has ended.
    pub fn new(store: Arc<dyn ObjectStore>, on_retry: impl Fn(Option<&ObjectError>) + Send + Sync + 'static) -> Self {
        Self { store, on_retry: Box::new(on_retry), has_responded: AtomicBool::new(false), retrying: Mutex::new(0) }
    }

    fn send<'a, T: Send + 'a>(
        &'a self,
        request: impl Fn() -> ObjectFuture<'a, T> + Send + Sync + 'a,
    ) -> ObjectFuture<'a, T> {
        Box::pin(async move {
            let mut retry: Option<Retry<'_>> = None;
            loop {
                let error = match request().await {
                    Err(error @ ObjectError::Unavailable(_)) => error,
                    response => {
                        self.has_responded.store(true, Ordering::Relaxed);
                        return response;
                    }
                };
                if !self.has_responded.load(Ordering::Relaxed) {
                    return Err(error);
                }

                let elapsed = retry.get_or_insert_with(|| Retry::begin(self)).began.elapsed();
                if elapsed >= RETRY_TIMEOUT {
                    self.has_responded.store(false, Ordering::Relaxed);
                    return Err(error);
                }
                (self.on_retry)(Some(&error));
                sleep(elapsed.clamp(DELAY_MIN, DELAY_MAX)).await;
            }
        })
    }
}

/// Counts a request as being retried until the request ends or is canceled.
struct Retry<'a> {
    store: &'a RetryingStore,
    began: Instant,
}

impl<'a> Retry<'a> {
    fn begin(store: &'a RetryingStore) -> Self {
        *store.retrying.lock() += 1;
        Self { store, began: Instant::now() }
    }
}

impl Drop for Retry<'_> {
    fn drop(&mut self) {
        let mut retrying = self.store.retrying.lock();
        *retrying -= 1;
        if *retrying == 0 {
            (self.store.on_retry)(None);
        }
    }
}

impl ObjectStore for RetryingStore {
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, ()> {
        self.send(move || self.store.put(name, bytes.clone()))
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        self.send(move || self.store.get(name, range.clone()))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<StoredObject>> {
        self.send(move || self.store.list(prefix))
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.send(move || self.store.delete(name))
    }
}
