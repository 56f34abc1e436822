//! The proof that a leader still led when a linearizable read began: a majority has accepted a later request.
//! openraft's own proof can be wrong. It dates an answer by the newest request that ends at the same entry, so answers
//! that waited in the sockets of a paused leader pass for fresh ones.

use std::collections::{BTreeMap, BTreeSet};

use model::ReplicaId;
use model::planted::{self, Bug};
use parking_lot::Mutex;

/// The number of reads that a replica has begun. Unlike a clock, it never gives two events the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Round(u64);

/// The reads of one replica, and what its followers have confirmed.
#[derive(Default)]
pub(crate) struct Reads(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    round: Round,
    /// For each follower, the round in which its newest accepted request was sent.
    accepted: BTreeMap<ReplicaId, Round>,
}

impl Reads {
    /// Begins a read. Only requests that are sent from here on confirm it.
    pub(crate) fn begin(&self) -> Round {
        let mut inner = self.0.lock();
        inner.round.0 += 1;
        inner.round
    }

    /// The round of a request that is about to be sent.
    pub(crate) fn round(&self) -> Round {
        self.0.lock().round
    }

    /// Records that `follower` has accepted this leader, in its answer to a request of the round `sent`.
    pub(crate) fn note_accepted(&self, follower: ReplicaId, sent: Round) {
        let mut inner = self.0.lock();
        let newest = inner.accepted.entry(follower).or_default();
        *newest = sent.max(*newest);
    }

    /// Whether a majority of `voters` has confirmed the read. The leader confirms its own.
    pub(crate) fn is_confirmed(&self, read: Round, leader: ReplicaId, voters: &BTreeSet<ReplicaId>) -> bool {
        let read = if planted::is(Bug::OldAnswerConfirms) { Round::default() } else { read };
        let inner = self.0.lock();
        let confirms = |voter: &&ReplicaId| **voter == leader || inner.accepted.get(voter) >= Some(&read);
        voters.iter().filter(confirms).count() > voters.len() / 2
    }
}
