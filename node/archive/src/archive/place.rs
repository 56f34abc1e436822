//! An archive's place with its key: the marker and the listings. The files beside this one write, read and prune it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use node_base::platform::{ObjectError, ObjectStore};

use super::error::{ChoiceError, FormatError, MISSING};
use super::key::ArchiveKey;
use super::listing::Listing;
use super::names::escape;

/// Shared by all clusters of a place, so that a restored cluster goes on there. Readers do not need it.
pub(super) const MARKER: &str = "flotilla-archive.txt";
const MARKER_TEXT: &str = "Flotilla keeps an archive here. `flotilla archive ls` lists it.\n";

/// Cheap to clone.
#[derive(Clone)]
pub struct Archive {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) key: Option<ArchiveKey>,
}

/// How far one step of long work has come. A step may begin again, for other objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub step: Step,
    pub done: u64,
    pub total: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Counts the points of a chain as they are read.
    Points,
    /// Counts the bytes of frames as they are read.
    Frames,
}

pub type OnProgress<'a> = &'a (dyn Fn(Progress) + Sync);

impl Archive {
    pub fn new(store: Arc<dyn ObjectStore>, key: Option<ArchiveKey>) -> Self {
        Self { store, key }
    }

    pub fn key_id(&self) -> Option<u64> {
        self.key.as_ref().map(ArchiveKey::id)
    }

    pub async fn mark(&self) -> Result<(), FormatError> {
        Ok(self.store.put(MARKER, Bytes::from_static(MARKER_TEXT.as_bytes())).await?)
    }

    /// Keeps points off the disk below a directory that is not mounted.
    pub async fn check_marker(&self) -> Result<(), FormatError> {
        match self.store.get(MARKER, 0..1).await {
            Ok(_) => Ok(()),
            Err(ObjectError::Missing(_)) => Err(FormatError::Unmarked),
            Err(error) => Err(error.into()),
        }
    }

    /// What one cluster has here, which may be nothing.
    pub async fn list(&self, cluster_id: &str) -> Result<Listing, FormatError> {
        let objects = self.store.list(&format!("{}/", escape(cluster_id))).await?;
        let listing = Listing::all(objects).into_iter().find(|listing| listing.cluster_id == cluster_id);
        Ok(listing.unwrap_or_else(|| Listing { cluster_id: cluster_id.to_owned(), generations: Vec::new() }))
    }

    /// For a reader: the listing of the named cluster, or else of the only one that has points.
    pub async fn find(&self, cluster_id: Option<&str>) -> Result<Listing, FormatError> {
        // An empty id would list `/`, which for a directory is the whole machine.
        if let Some(cluster_id) = cluster_id.filter(|id| !id.is_empty()) {
            let listing = self.list(cluster_id).await?;
            if listing.points().next().is_some() {
                return Ok(listing);
            }
        }

        let mut all = Listing::all(self.store.list("").await?);
        all.retain(|listing| listing.points().next().is_some());
        match all.len() {
            0 => Err(ChoiceError::Empty.into()),
            1 if cluster_id.is_none() => Ok(all.remove(0)),
            _ => Err(ChoiceError::Clusters(all.iter().map(with_last_point).collect()).into()),
        }
    }

    /// Reads from an object that must exist.
    pub(super) async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, FormatError> {
        self.store.get(name, range).await.map_err(|error| match error {
            ObjectError::Missing(_) => FormatError::damaged(name, MISSING),
            error => error.into(),
        })
    }
}

/// A cluster's id with the time that tells a restored cluster from the lost one.
fn with_last_point(listing: &Listing) -> String {
    match listing.choose(None, true) {
        Ok(point) => format!("{} (last recovery point {:.3})", listing.cluster_id, point.time()),
        Err(_) => listing.cluster_id.clone(),
    }
}
