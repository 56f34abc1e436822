//! A node's time as the archiver: the chain that its rounds extend, and that its upkeep replaces.
//! Invariant: a term begins without a chain, so a node never builds on what it knew before another archived.
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::archiver::Archiver;
use super::chain::Chain;
use super::error::FormatError;
use super::names::{GenerationName, PointName};

pub(super) struct Term<'a> {
    pub archiver: &'a Archiver,
    pub began: Instant,
    /// A round has ended without an error.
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
    /// When damage was last found.
    pub damaged: Option<Instant>,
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

impl<'a> Term<'a> {
    pub fn new(archiver: &'a Archiver) -> Self {
        Self { archiver, began: Instant::now(), round_ended: Notify::new(), head: Mutex::default() }
    }

    /// Makes a finding of `error` if it is damage. A generation with damage gets no further point.
    pub fn note_damage(&self, error: &FormatError) {
        let FormatError::Damaged { object, .. } = error else { return };
        tracing::error!(%error, "the archiver has found damage");
        self.archiver.state().report.damage = Some(error.to_string());

        let mut head = self.head.lock();
        head.damaged = Some(Instant::now());
        let generation = head.chain().map(|chain| chain.generation.clone());
        if let Some(generation) = generation.filter(|generation| object.starts_with(&generation.to_string())) {
            head.replacement = Some((generation, Basis::Nothing));
        }
    }
}

/// A term also ends in the middle of a copy, when the archive goes off.
impl Drop for Term<'_> {
    fn drop(&mut self) {
        let mut state = self.archiver.state();
        state.round = None;
        state.renewal = None;
        state.report.upkeep_error = None;
    }
}
