//! From a partition's name to the replica that may answer for it, with Kafka's checks on leader epochs (KIP-320).
//! Owns the one place where "am I the leader" is decided for clients.
use std::sync::Arc;

use model::GroupId;

use super::Log;
use crate::base::{Error, PartitionRef};
use crate::router::LocalPartition;

impl Log {
    /// The Raft group of a partition, as the image has it.
    pub(super) fn group(&self, partition: PartitionRef) -> Result<GroupId, Error> {
        let image = self.image.borrow();
        let topic = image.topic_by_id(partition.topic).ok_or(Error::UnknownPartition)?;
        Ok(topic.partition(partition.index).ok_or(Error::UnknownPartition)?.group)
    }

    /// The local replica, if it leads and `epoch` (the client's idea of it) is current. The epoch is checked first, as
    /// Kafka does.
    pub(crate) fn led(&self, partition: PartitionRef, epoch: Option<i32>) -> Result<Arc<LocalPartition>, Error> {
        let group = self.group(partition)?;
        let Some(local) = self.router.local(group) else {
            return Err(Error::NotLeader { leader: self.leader(group) });
        };
        let role = local.role();
        let current = crate::base::epoch_of(role.term);
        match epoch {
            Some(theirs) if theirs >= 0 && theirs < current => {
                return Err(Error::FencedEpoch { leader: self.leader(group) });
            }
            Some(theirs) if theirs > current => return Err(Error::UnknownEpoch),
            _ => {}
        }
        if !role.leads {
            return Err(Error::NotLeader { leader: self.leader(group) });
        }
        Ok(local)
    }

    /// The local replica, if it leads or may still do so: its actor holds appends until that is clear.
    pub(super) fn appendable(&self, partition: PartitionRef) -> Result<Arc<LocalPartition>, Error> {
        self.led(partition, None).or_else(|error| {
            let local = self.router.local(self.group(partition)?);
            local.filter(|local| self.router.may_still_lead(local)).ok_or(error)
        })
    }

    /// Whether the partition has a live leader.
    pub fn is_led(&self, partition: PartitionRef) -> bool {
        self.group(partition).is_ok_and(|group| self.leader(group).node.is_some())
    }
}
