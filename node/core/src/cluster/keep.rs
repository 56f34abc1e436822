//! Moves leaderships automatically: a node that is drained, or that another cannot reach, transfers all that it gets,
//! and a preferred leader gets its partitions back (Kafka's `auto.leader.rebalance.enable`). Bounded: `AT_ONCE`
//! transfers at a time, each of which pauses its partition for some milliseconds.
use std::time::Duration;

use futures::StreamExt;
use model::controller::{Image, Partition};
use model::planted::{self, Bug};
use model::{GroupId, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::Cluster;
use super::ClusterAdmin;
use super::leadership::TransferError;
use crate::rpc::requests::AwaitImage;

/// How often a drained node looks for leaderships.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Transfers at a time.
const AT_ONCE: usize = 16;
/// The time limit of one transfer. The target may have died, and the next attempt can choose another.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// An undrain answers after this time at the latest; the periodic check hands over the rest.
const GIVE_BACK: Duration = Duration::from_secs(15);

impl Cluster {
    /// Keeps leaderships where they belong, for ever.
    pub async fn keep_leaders(self) {
        let every = self.config.raft.leader_balance_check;
        let mut balanced_at = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            let image = self.image();
            if !self.is_fit_to_lead(&image, self.node_id()) {
                self.hand_over(self.successions(&image)).await;
                self.hand_over(self.controller_succession(&image)).await;
            } else if !every.is_zero() && balanced_at.elapsed() >= every {
                balanced_at = Instant::now();
                self.hand_over(self.preferences(&image)).await;
            }
        }
    }

    /// Hands leaderships over to these nodes, as far as that succeeds.
    pub(super) async fn hand_over(&self, wanted: impl IntoIterator<Item = (GroupId, NodeId)>) {
        let transfers = wanted.into_iter().map(async |(group, to)| {
            let moved = timeout(TRANSFER_TIMEOUT, ClusterAdmin::node(self.clone()).transfer_group(group, to)).await;
            if let Err(unmoved) = moved.unwrap_or(Err(TransferError::NoneElected)) {
                tracing::debug!(group = group.0, %unmoved, "cannot transfer leadership yet");
            }
        });
        let transfers: Vec<_> = transfers.collect();
        futures::stream::iter(transfers).buffer_unordered(AT_ONCE).collect::<()>().await;
    }

    /// The partitions led here, with their placements.
    fn led_here<'a>(&self, image: &'a Image) -> impl Iterator<Item = &'a Partition> {
        let leads = |group| self.router.local(group).is_some_and(|local| local.role().leads);
        let partitions = image.groups_of_node(self.node_id()).map(|(_, _, partition)| partition);
        partitions.filter(move |partition| leads(partition.group)).collect::<Vec<_>>().into_iter()
    }

    /// Whether `node` is alive, neither drained nor leaving, and reached by all nodes and so by their clients.
    fn is_fit_to_lead(&self, image: &Image, node: NodeId) -> bool {
        let is_reached = self.router.cut_from(node).is_empty() || planted::is(Bug::CutLinkIgnored);
        image.duty(node).is_none() && self.is_alive(node) && is_reached
    }

    fn may_lead(&self, image: &Image, group: GroupId, node: NodeId) -> bool {
        self.is_fit_to_lead(image, node) && !self.behind(group).contains(&node)
    }

    /// A successor for each partition led here. The group id spreads the partitions over the eligible nodes.
    fn successions(&self, image: &Image) -> Vec<(GroupId, NodeId)> {
        let successor = |partition: &Partition| {
            let group = partition.group;
            let others = partition.wanted().map(|replica| replica.node()).filter(|node| *node != self.node_id());
            let able: Vec<NodeId> = others.filter(|node| self.may_lead(image, group, *node)).collect();
            Some((group, *able.get(group.0 as usize % able.len().max(1))?))
        };
        self.led_here(image).filter_map(successor).collect()
    }

    fn controller_succession(&self, image: &Image) -> Option<(GroupId, NodeId)> {
        let status = self.router.controller()?.status_now();
        let others = status.voters.iter().map(|voter| voter.node()).filter(|node| *node != self.node_id());
        let mut able = others.filter(|node| self.is_fit_to_lead(image, *node));
        able.next().filter(|_| status.is_leader).map(|node| (GroupId::CONTROLLER, node))
    }

    /// The partitions led here whose preferred leader could take over.
    fn preferences(&self, image: &Image) -> Vec<(GroupId, NodeId)> {
        let preferred = |partition: &Partition| Some((partition.group, self.better_leader(image, partition)?));
        self.led_here(image).filter_map(preferred).collect()
    }

    /// The preferred leader of a partition, if it could lead and another node does.
    pub(super) fn better_leader(&self, image: &Image, partition: &Partition) -> Option<NodeId> {
        let node = partition.wanted().next()?.node();
        let leader = self.router.leader(partition.group).node?;
        (node != leader && self.may_lead(image, partition.group, node)).then_some(node)
    }

    /// Hands `node` the partitions that prefer it, as far as that succeeds within `GIVE_BACK`.
    pub(super) async fn give_back(&self, node: NodeId) {
        let image = self.image();
        let mut wanted = Vec::new();
        for (_, _, partition) in image.groups_of_node(node) {
            if self.better_leader(&image, partition) == Some(node) {
                wanted.push((partition.group, node));
            }
        }
        let handing = async {
            // Wait for the node's image: a node that still believes it is drained would pass the leaderships on.
            if !wanted.is_empty() && self.ask(node, AwaitImage { version: image.version }).await.is_ok() {
                self.hand_over(wanted).await;
            }
        };
        let _in_time_or_not = timeout(GIVE_BACK, handing).await;
    }
}
