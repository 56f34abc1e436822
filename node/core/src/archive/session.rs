//! A node's time as the archiver: the chain that its rounds extend, and that its upkeep replaces.
//! Invariant: a session begins without a chain, so a node never builds on what it knew before another archived.
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::archiver::Archiver;
use super::chain::Chain;
use super::error::FormatError;
use super::names::{GenerationName, PointName};
use super::place::Archive;

pub(super) struct ArchiverSession {
    pub archiver: Archiver,
    pub began: Instant,
    pub round_ended: Notify,
    pub head: Mutex<Head>,
}

#[derive(Default)]
pub(super) struct Head {
    /// What the next round builds on. Only rounds change it.
    pub basis: Basis,
    /// What takes the place of this generation once the running round has ended.
    pub replacement: Option<(GenerationName, Basis)>,
    /// The first point of a new generation, until it is read back.
    pub unread: Option<PointName>,
}

#[derive(Clone, Default)]
pub(super) enum Basis {
    /// The newest generation in the place, if there is one.
    #[default]
    Stored,
    Nothing,
    Chain(Box<Chain>),
}

impl Head {
    pub fn chain(&self) -> Option<&Chain> {
        if let Basis::Chain(chain) = &self.basis { Some(chain) } else { None }
    }

    pub fn next_basis(&mut self) -> Basis {
        if let Some((generation, basis)) = self.replacement.take()
            && self.chain().is_some_and(|chain| chain.generation == generation)
        {
            self.basis = basis;
        }
        self.basis.clone()
    }
}

impl ArchiverSession {
    pub fn new(archiver: Archiver) -> Self {
        Self { archiver, began: Instant::now(), round_ended: Notify::new(), head: Mutex::default() }
    }

    /// Makes a finding of `error` if it is damage. A generation with damage gets no further point.
    ///
    /// # Errors
    /// The marker is missing too, so the place is only unmounted.
    pub async fn note_damage(&self, archive: &Archive, error: &FormatError) -> Result<(), FormatError> {
        let FormatError::Damaged { object, fault, .. } = error else { return Ok(()) };
        archive.check_marker().await?;
        tracing::error!(%error, "the archiver found a damaged or missing object");
        self.archiver.state().damage = Some((format!("{object} {fault}"), Instant::now()));

        let mut head = self.head.lock();
        let generation = head.chain().map(|chain| chain.generation.clone());
        if let Some(generation) = generation.filter(|generation| object.starts_with(&generation.to_string())) {
            head.replacement = Some((generation, Basis::Nothing));
        }
        Ok(())
    }
}
