//! Uploads and downloads on a store that is slow or down.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use node_base::platform::{MemoryStore, ObjectError, ObjectFuture, ObjectStore, StoredObject};
use tokio::time::{Instant, sleep};

use super::{A, Place, adds, noise};
use crate::archive::chain::REQUESTS_MAX;
use crate::archive::point::PIECE_BYTES_MAX;
use crate::archive::writer::UPLOADS_MAX;
use crate::archive::{Archive, RetryingStore};

/// Each request for a pack takes a second, and fails while the store is down.
#[derive(Default)]
struct Remote {
    objects: MemoryStore,
    is_down: AtomicBool,
    is_reported: AtomicBool,
    in_flight: AtomicUsize,
    peak: AtomicUsize,
}

impl Remote {
    fn place(self: &Arc<Self>) -> Place {
        let remote = self.clone();
        let store = RetryingStore::new(self.clone(), move |error| remote.is_reported.store(error.is_some(), Relaxed));
        Place { archive: Archive::new(Arc::new(store), None), store: self.objects.clone() }
    }

    fn serve<'a, T: 'a>(&'a self, name: &str, request: ObjectFuture<'a, T>) -> ObjectFuture<'a, T> {
        if !name.ends_with(".pack") {
            return request;
        }
        Box::pin(async move {
            self.peak.fetch_max(self.in_flight.fetch_add(1, Relaxed) + 1, Relaxed);
            sleep(Duration::from_secs(1)).await;
            self.in_flight.fetch_sub(1, Relaxed);
            if self.is_down.load(Relaxed) { Err(ObjectError::Unavailable("down".to_owned())) } else { request.await }
        })
    }

    async fn outage(&self) {
        assert!(!self.is_reported.load(Relaxed));
        self.is_down.store(true, Relaxed);
        sleep(Duration::from_secs(120)).await;
        assert!(self.is_reported.load(Relaxed));
        self.is_down.store(false, Relaxed);
    }
}

impl ObjectStore for Remote {
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, ()> {
        self.serve(name, self.objects.put(name, bytes))
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        self.serve(name, self.objects.get(name, range))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<StoredObject>> {
        self.objects.list(prefix)
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.objects.delete(name)
    }
}

#[tokio::test(start_paused = true)]
async fn transfers_are_concurrent_and_bounded_and_survive_an_outage() {
    let remote = Arc::new(Remote::default());
    let place = remote.place();
    let mut chain = place.begin().await;
    let mut frames = noise(PIECE_BYTES_MAX).repeat(UPLOADS_MAX + 1);
    tokio::join!(Box::pin(place.point(&mut chain, 1, vec![adds(A, &frames)])), remote.outage());
    assert_eq!(remote.peak.swap(0, Relaxed), UPLOADS_MAX);

    for number in 2..20_u8 {
        place.point(&mut chain, number.into(), vec![adds(A, [number])]).await;
        frames.push(number);
    }
    let last = chain.last.unwrap();
    let (read, ()) = tokio::join!(Box::pin(place.read(&last)), remote.outage());
    assert!(read.unwrap()[&A] == frames);
    assert_eq!(remote.peak.load(Relaxed), REQUESTS_MAX);
}

#[tokio::test(start_paused = true)]
async fn only_temporary_failures_of_a_store_that_has_responded_are_retried() {
    let remote = Arc::new(Remote::default());
    let place = remote.place();
    let minutes_to_fail = async || {
        let began = Instant::now();
        place.archive.store.put("a.pack", Bytes::new()).await.unwrap_err();
        began.elapsed().as_secs() / 60
    };
    remote.is_down.store(true, Relaxed);
    assert_eq!(minutes_to_fail().await, 0);
    place.begin().await;
    assert_eq!(minutes_to_fail().await, 5);
    assert_eq!(minutes_to_fail().await, 0);

    remote.is_down.store(false, Relaxed);
    place.begin().await;
    place.store.fail_after(Some(0));
    assert_eq!(minutes_to_fail().await, 0);
}
