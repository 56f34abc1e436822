//! A node's time as the archiver: the chain that its rounds extend, and that a renewal replaces.
//! Invariant: a session begins without a chain, so a node never builds on what it knew before another archived.
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::archiver::Archiver;
use super::chain::Chain;
use super::error::FormatError;
use super::key::ArchiveKey;
use super::listing::Listing;
use super::names::{GenerationName, PointName};
use super::place::Archive;

const DAMAGE_MARKER_TEXT: &[u8] = b"Flotilla found that this recovery point depends on a damaged object.\n";

pub(super) struct ArchiverSession {
    pub archiver: Archiver,
    pub began: Instant,
    /// The time of day at `began`.
    pub began_ms: i64,
    pub upkeep_due: Notify,
    pub head: Mutex<Head>,
}

#[derive(Default)]
pub(super) struct Head {
    /// What the next round builds on. Only rounds change it.
    pub basis: Basis,
    /// A generation, and the chain that replaces it in the next round.
    pub replacement: Option<(GenerationName, KeyedChain)>,
    /// The first point of a new generation, until it is read back.
    pub unread: Option<PointName>,
}

#[derive(Clone, Default)]
pub(super) enum Basis {
    /// The newest point in the place, if there is one.
    #[default]
    Stored,
    Nothing,
    Chain(Box<KeyedChain>),
}

/// A chain keeps its key, so that it can gain points after the key file has changed.
#[derive(Clone)]
pub(super) struct KeyedChain {
    pub chain: Chain,
    pub key: Option<ArchiveKey>,
}

impl KeyedChain {
    /// `archive` with the key of this chain.
    pub fn unlock(&self, archive: &Archive) -> Archive {
        Archive { key: self.key.clone(), ..archive.clone() }
    }

    pub fn has_key_of(&self, archive: &Archive) -> bool {
        self.key.as_ref().map(ArchiveKey::id) == archive.key_id()
    }
}

impl Head {
    pub fn next_basis(&mut self) -> Basis {
        if let Some((generation, mut new)) = self.replacement.take()
            && let Basis::Chain(old) = &self.basis
            && old.chain.generation == generation
        {
            // Readers take the latest point, which must not remain in a generation that is damaged or has an old key.
            let time_ms = |chain: &Chain| chain.last.as_ref().map(|last| last.time_ms);
            new.chain.needs_point = time_ms(&old.chain) >= time_ms(&new.chain);
            self.unread.clone_from(&new.chain.first);
            self.basis = Basis::Chain(Box::new(new));
        }
        self.basis.clone()
    }
}

impl ArchiverSession {
    pub fn new(archiver: Archiver) -> Self {
        let began_ms = archiver.cluster.clock().wall_ms();
        Self { archiver, began: Instant::now(), began_ms, upkeep_due: Notify::new(), head: Mutex::default() }
    }

    /// The chain that the rounds extend, unless they are switching to another generation.
    pub fn current(&self) -> Option<KeyedChain> {
        let generation = self.archiver.state().generation.clone()?;
        let head = self.head.lock();
        let Basis::Chain(current) = &head.basis else { return None };
        (head.replacement.is_none() && current.chain.generation == generation).then(|| KeyedChain::clone(current))
    }

    /// Raises a finding if `error` is damage. Damage in the current generation also causes a renewal.
    ///
    /// # Errors
    /// The store fails, or the marker is missing too, which means that the place is only unmounted.
    pub async fn note_damage(&self, archive: &Archive, error: &FormatError) -> Result<(), FormatError> {
        let FormatError::Damaged { object, fault, .. } = error else { return Ok(()) };
        let listing = archive.list(&self.archiver.cluster.cluster_id()).await?;
        archive.check_marker().await?;
        tracing::error!(%error, "the archiver found a damaged or missing object");

        self.archiver.state().last_damage = Some((format!("{object} {fault}"), Instant::now()));
        self.archiver.state().damage.add(&listing, object);
        self.store_damage_markers(archive, &listing).await;
        Ok(())
    }

    /// Records the known damage for the next archiver. A failure must not prevent the repair, so each pass tries again.
    pub async fn store_damage_markers(&self, archive: &Archive, listing: &Listing) {
        let names = self.archiver.state().damage.missing_markers(listing);
        for name in names {
            if let Err(error) = archive.store.put(&name, Bytes::from_static(DAMAGE_MARKER_TEXT)).await {
                tracing::warn!(%error, "cannot record the damage in the archive");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::GroupId;
    use node_base::platform::MemoryStore;

    use super::*;
    use crate::backup::{Copied, CopiedGroup, Held, Sink};

    const METADATA: Held = Held { index: 5, digest: 7 };

    async fn copy_idle_cluster(archive: &Archive, chain: &Chain, wall_ms: i64) -> Option<KeyedChain> {
        let groups = [(GroupId::CONTROLLER, CopiedGroup { name: "metadata".to_owned(), held: Some(METADATA) })].into();
        let copied = Copied { wall_ms, groups, ..Copied::default() };
        let chain = archive.writer(chain).unwrap().store(&copied).await.unwrap()?;
        Some(KeyedChain { chain, key: None })
    }

    #[tokio::test]
    async fn a_switch_stores_one_newer_point_and_keeps_the_position_of_the_metadata() {
        let archive = Archive::new(Arc::new(MemoryStore::default()), None);
        archive.mark().await.unwrap();
        let listing = archive.list("c").await.unwrap();
        let old = copy_idle_cluster(&archive, &archive.begin(&listing), 20).await.unwrap();
        let new = copy_idle_cluster(&archive, &archive.begin(&listing), 10).await.unwrap();
        let replacement = Some((old.chain.generation.clone(), new));
        let mut head = Head { basis: Basis::Chain(Box::new(old)), replacement, unread: None };

        let Basis::Chain(next) = head.next_basis() else { panic!("the switch lost the chain") };
        assert_eq!(archive.writer(&next.chain).unwrap().held()[&GroupId::CONTROLLER], METADATA);
        let switched = copy_idle_cluster(&archive, &next.chain, 30).await.unwrap();
        assert!(copy_idle_cluster(&archive, &switched.chain, 40).await.is_none());
    }
}
