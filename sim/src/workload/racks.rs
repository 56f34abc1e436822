//! Routes the fetches of a consumer that names its rack (KIP-392), and checks that no follower makes it reset its
//! offset. The consumer changes its rack regularly, as a partition does that moves between the members of a group, so
//! it is often ahead of its next follower. Callers check the records as they check those from a leader.

use std::collections::BTreeMap;

use wire::kafka::messages::FetchRequest;
use wire::kafka::messages::fetch::PartitionData;
use wire::kafka::{ErrorCode, Str};

use super::client::{Client, Leader};
use super::{SharedHistory, now};
use crate::history::Partition;
use crate::plan::{OWN_RACKS, heal_time};

/// The first version of Fetch that has a rack.
const VERSION: i16 = 11;
const SECONDS_PER_RACK: u64 = 2;

pub struct RackRouter {
    history: SharedHistory,
    rack: &'static str,
    /// The follower to fetch from, with the epoch of the leader that chose it.
    followers: BTreeMap<Partition, Leader>,
}

impl RackRouter {
    pub fn new(history: SharedHistory) -> Self {
        Self { history, rack: "", followers: BTreeMap::new() }
    }

    /// Sends the request that `build` makes for a leader epoch. A redirect is returned as a response without records.
    /// After healing the consumer has no rack, because its final reads need the leader's end of the log.
    pub async fn fetch(
        &mut self,
        client: &mut Client,
        partition: Partition,
        build: impl FnOnce(i32) -> FetchRequest,
    ) -> anyhow::Result<PartitionData> {
        let turn = (now().as_secs() / SECONDS_PER_RACK) as usize;
        let rack = if now() < heal_time() { OWN_RACKS[turn % OWN_RACKS.len()] } else { "" };
        if std::mem::replace(&mut self.rack, rack) != rack {
            self.followers.clear();
        }

        let follower = self.followers.remove(&partition);
        let target = match follower {
            Some(follower) => follower,
            None => client.leader(partition).await?,
        };
        let request = FetchRequest { rack_id: Str::from_static(rack), ..build(target.epoch) };
        let response = client.call_node(target.node, VERSION, &request).await?;
        let data = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
        let data = data.ok_or_else(|| anyhow::anyhow!("the fetch response lacks the partition"))?;

        if follower.is_some() {
            self.check_follower(partition, target, &data);
        } else if let Ok(node) = u32::try_from(data.preferred_read_replica)
            && target.epoch >= 0
        {
            self.followers.insert(partition, Leader { node, epoch: target.epoch });
        }
        Ok(data)
    }

    /// Keeps the follower unless it has returned an error.
    fn check_follower(&mut self, partition: Partition, follower: Leader, data: &PartitionData) {
        let mut history = self.history.borrow_mut();
        if data.error_code == ErrorCode::OffsetOutOfRange.code() {
            let node = follower.node;
            history.violate(now(), format!("S5 OffsetsDense: follower {node} resets a consumer of {partition}"));
        } else if data.error_code != 0 {
            history.count("follower sent a consumer back");
        } else {
            self.followers.insert(partition, follower);
            if data.records.as_ref().is_some_and(|records| !records.is_empty()) {
                history.count("follower served a consumer");
            }
        }
    }
}
