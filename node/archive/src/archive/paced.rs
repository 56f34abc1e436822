//! A store whose requests have deadlines, and together keep to `archive.bytes_per_second`.
//! Listings have no deadline here, because their duration grows with the archive.
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use node_base::config::units::duration_in_words;
use node_base::platform::{ObjectError, ObjectFuture, ObjectStore, StoredObject};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// A slower store counts as hanging. Concurrent requests share the bandwidth, and this rate is for each of them.
const BYTES_PER_SECOND_MIN: u64 = 32 << 10;
/// No request carries much more than a pack, whatever range it names.
const REQUEST_BYTES_MAX: u64 = 16 << 20;
/// Stores take the rate in such turns, so that a round gets half of it beside a whole copy or a check.
const TURN: Duration = Duration::from_millis(100);

pub(super) struct PacedStore {
    pub store: Arc<dyn ObjectStore>,
    /// The deadline of a request, without the time that its bytes take.
    pub timeout: Duration,
    /// 0 is no limit.
    pub bytes_per_second: u64,
    /// Held while a request waits out its bytes, so that reads in parallel take no more turns than one.
    pub waiting: Mutex<()>,
    /// Shared by all stores of the node.
    pub turn: Arc<Mutex<()>>,
}

impl PacedStore {
    async fn within<T>(&self, bytes: u64, request: ObjectFuture<'_, T>) -> Result<T, ObjectError> {
        let limit = self.timeout + Duration::from_secs(bytes.min(REQUEST_BYTES_MAX) / BYTES_PER_SECOND_MIN);
        let late = |_| {
            let limit = duration_in_words(limit);
            ObjectError::Unavailable(format!("the archive location did not respond within {limit}"))
        };
        timeout(limit, request).await.map_err(late)?
    }

    async fn pace(&self, bytes: usize) {
        let Some(micros) = (bytes as u64 * 1_000_000).checked_div(self.bytes_per_second) else { return };
        let mut left = Duration::from_micros(micros);
        let _waiting = self.waiting.lock().await;
        while !left.is_zero() {
            let _turn = self.turn.lock().await;
            sleep(left.min(TURN)).await;
            left = left.saturating_sub(TURN);
        }
    }
}

impl ObjectStore for PacedStore {
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, ()> {
        Box::pin(async move {
            self.pace(bytes.len()).await;
            self.within(bytes.len() as u64, self.store.put(name, bytes)).await
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        Box::pin(async move {
            let bytes = self.within(range.end.saturating_sub(range.start), self.store.get(name, range)).await?;
            self.pace(bytes.len()).await;
            Ok(bytes)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<StoredObject>> {
        self.store.list(prefix)
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        Box::pin(self.within(0, self.store.delete(name)))
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use node_base::platform::MemoryStore;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn two_stores_keep_to_one_rate_and_each_gets_half() {
        let turn = Arc::new(Mutex::new(()));
        let began = Instant::now();
        let seconds_for = async |requests: usize| {
            let store = PacedStore {
                store: Arc::new(MemoryStore::default()),
                timeout: TURN,
                bytes_per_second: 1_000,
                waiting: Mutex::default(),
                turn: turn.clone(),
            };
            let puts = (0..requests).map(|_| store.put("pack", Bytes::from_static(&[0; 1_000])));
            assert!(join_all(puts).await.iter().all(Result::is_ok));
            began.elapsed().as_secs()
        };
        assert_eq!(tokio::join!(seconds_for(8), seconds_for(1)), (9, 2));
    }
}
