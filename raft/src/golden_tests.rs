//! Golden bytes of the rows and messages of replicas (`tests/golden.rs`). A directory's number is the peer format or
//! the data directory format.

mod controller;
mod coordinator;
mod cursors;
mod replica;
mod rows;
mod security;
mod snapshots;
mod stream_logs;
mod streams;
mod topology;
mod wire;

#[path = "../../tests/golden.rs"]
mod golden;

use std::fmt::Debug;

use golden::{Golden, variants};
use model::{NodeId, ReplicaId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use storage::codec;

use crate::types::{Ballot, Members, Position, SetMembers};

/// Compares the values that `tell` names with the files `raft/golden/<set>.hex`.
fn check(set: &str, tell: impl FnOnce(&mut Golden)) {
    golden::check(env!("CARGO_MANIFEST_DIR"), set, tell);
}

/// A value as `storage::codec` writes it.
fn pin<T: Debug + PartialEq + Serialize + DeserializeOwned>(golden: &mut Golden, name: &str, value: &T) {
    golden.value(name, value, |value| codec::encode(value).to_vec(), |bytes| codec::decode(bytes, codec::LIMIT_MAX));
}

fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId(node), 1)
}

fn ballot() -> Ballot {
    Ballot { term: 7, replica: replica(2), committed: true }
}

fn at(index: u64) -> Position {
    Position { term: 7, index }
}

/// Two voters and a learner, on the way to three voters.
fn members() -> SetMembers {
    let voters = vec![[replica(1), replica(2)].into(), [replica(1), replica(2), replica(3)].into()];
    let everybody = [replica(1), replica(2), replica(3), replica(4)].into();
    SetMembers { at: Some(at(70_000)), members: Members { voters, everybody } }
}
