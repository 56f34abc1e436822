//! A place for objects that are written once, such as a directory or a bucket. Names are paths with `/`, below the
//! place.
//! Invariant: an object is listed and read whole or not at all, and is durable when `put` returns.

mod directory;
mod memory;

use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;

pub use directory::DirectoryStore;
pub use memory::MemoryStore;

#[derive(Clone, Debug, thiserror::Error)]
pub enum ObjectError {
    /// Holds the object's name.
    #[error("{0} is missing")]
    Missing(String),
    /// Says what failed and what to mend, and holds no secret. A write may have taken effect all the same.
    #[error("{0}")]
    Failed(String),
    /// Like `Failed`, but the same request may succeed later without an operator's help.
    #[error("{0}")]
    Unavailable(String),
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredObject {
    pub name: String,
    pub bytes: u64,
    /// When the object was written, by the store's clock, in milliseconds since 1970.
    pub written_ms: i64,
}

pub type ObjectFuture<'a, T> = BoxFuture<'a, Result<T, ObjectError>>;

pub trait ObjectStore: Send + Sync + 'static {
    /// Replaces an object of the same name.
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, ()>;
    /// Gives fewer bytes if the object ends within `range`, which is never empty.
    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes>;
    /// All objects below `prefix`, at any depth and in any order. The prefix is empty or ends with `/`.
    /// A listing can take any amount of time, so the store itself must fail a listing that makes no progress.
    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<StoredObject>>;
    /// Succeeds also if the object is missing.
    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()>;
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn conforms(store: &dyn ObjectStore) {
        assert_eq!(store.list("").await.unwrap(), []);
        for name in ["a/b/c", "a/b/c", "ab/c", "d"] {
            store.put(name, Bytes::from_static(b"0123")).await.unwrap();
        }
        assert_eq!(store.get("a/b/c", 1..3).await.unwrap(), "12");
        assert_eq!(store.get("d", 2..u64::MAX).await.unwrap(), "23");
        assert_eq!(store.list("").await.unwrap().len(), 3);
        let listed = store.list("a/").await.unwrap();
        assert!(matches!(&listed[..], [StoredObject { name, bytes: 4, .. }] if name == "a/b/c"), "{listed:?}");

        for _ in 0..2 {
            store.delete("a/b/c").await.unwrap();
        }
        assert!(matches!(store.get("a/b/c", 0..1).await, Err(ObjectError::Missing(name)) if name == "a/b/c"));
        assert_eq!(store.list("a/").await.unwrap(), []);
    }

    #[tokio::test]
    async fn a_directory_and_memory_behave_alike() {
        let directory = tempfile::tempdir().unwrap();
        conforms(&DirectoryStore::new(directory.path().join("new"))).await;
        conforms(&MemoryStore::default()).await;
    }
}
