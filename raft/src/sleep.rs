//! Idle partitions stop their Raft timers (docs/adr/006). `rules` decides when, and `state` holds what one replica has
//! agreed to; `groups/sleep` applies both to the groups of a node.

pub(crate) mod lease;
pub(crate) mod rules;
pub(crate) mod state;
