//! Allocates blocks of producer ids (KIP-730). A node requests a block, and assigns its ids to producers without
//! contacting the controller again.
//!
//! Invariant: blocks never overlap, even if a node crashes before it has used its block.

use serde::{Deserialize, Serialize};

use crate::check;
use crate::controller::{Code, Error, Image};
use crate::ids::NodeId;
use crate::limits;
use crate::planted::{self, Bug};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocateProducerIds {
    pub node: NodeId,
    /// The number of producer ids to allocate, usually [`limits::PRODUCER_ID_BLOCK`].
    pub count: i64,
}

/// A block of `count` consecutive producer ids that starts at `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerIdBlock {
    pub first: i64,
    pub count: i64,
}

pub(super) fn allocate_producer_ids(
    image: &mut Image,
    allocate: AllocateProducerIds,
) -> Result<ProducerIdBlock, Error> {
    let AllocateProducerIds { node, count } = allocate;
    if !image.nodes.contains_key(&node) {
        return Err(Error::new(Code::NodeNotRegistered, format!("node {node} is not registered")));
    }
    if !(1..=limits::PRODUCER_ID_BLOCK_MAX).contains(&count) {
        let message = format!("a block must have 1 to {} ids, not {count}", limits::PRODUCER_ID_BLOCK_MAX);
        return Err(Error::new(Code::InvalidRequest, message));
    }
    let first = if planted::is(Bug::ProducerIdsReused) { 0 } else { image.next_producer_id };
    let exhausted = || Error::new(Code::PolicyViolation, "the cluster has used up its producer ids");
    image.next_producer_id = first.checked_add(count).ok_or_else(exhausted)?;
    check!(image.next_producer_id > first, ProducerIdNeverReused, "{count} ids from {first}");
    Ok(ProducerIdBlock { first, count })
}
