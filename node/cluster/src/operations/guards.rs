//! The names, messages and advice of the guards that make an automatic repair or rebalance wait. The admin API, health
//! findings and the notes of operations all use these.
use std::time::Duration;

use model::NodeId;
use model::automation::{Guard, Removal, Situation};
use model::balance::Why;
use node_base::config::units::rounded_duration;

/// Names the reason why an automatic repair or rebalance waits, such as `mass_failure`, for the admin API and metrics.
pub(crate) fn name(guard: &Guard) -> &'static str {
    match guard {
        Guard::Disabled => "disabled",
        Guard::Cancelled(_) => "cancelled",
        Guard::Failed(..) => "failed",
        Guard::Paused(_) => "paused",
        Guard::Delay(_) => "delay",
        Guard::ControllerInterrupted(_) => "controller_interrupted",
        Guard::Returned(_) => "returned",
        Guard::MassFailure(_) => "mass_failure",
        Guard::Maintenance(_) => "maintenance",
        Guard::Upgrade => "upgrade",
        Guard::NoSpareNode => "no_spare_node",
        Guard::Unhealthy(_) => "unhealthy_node",
        Guard::ReplicasUnsettled => "replicas_unsettled",
        Guard::ManualOperation(_) => "manual_operation",
        Guard::NoPlan { .. } => "no_plan",
    }
}

/// Says why an automatic repair or rebalance waits, as the end of the sentence "The repair waits because …". The text
/// has no countdown, because every change of it is a write to the controller's Raft log.
pub(crate) fn reason(guard: &Guard) -> String {
    match guard {
        Guard::Disabled => "the automation is disabled".to_owned(),
        Guard::Cancelled(_) => "an operator has cancelled the last one".to_owned(),
        Guard::Failed(id, _) => format!("the last attempt, operation {id}, has failed"),
        Guard::Paused(id) => format!("operation {id} is paused"),
        Guard::Delay(_) => "its delay has not passed".to_owned(),
        Guard::ControllerInterrupted(_) => {
            "its delay began again when this node started or the controller regained a leader".to_owned()
        }
        Guard::Returned(node) => format!("node {node} has only just returned"),
        Guard::MassFailure(others) if others.len() == 1 => {
            format!("{} is down too, or has only just returned", nodes(others.iter().copied()))
        }
        Guard::MassFailure(others) => {
            format!("{} are down too, or have only just returned", nodes(others.iter().copied()))
        }
        Guard::Maintenance(node) => format!("node {node} is drained or decommissioned"),
        Guard::Upgrade => "the nodes run different releases".to_owned(),
        Guard::NoSpareNode => "every other node in service already has a replica of these partitions".to_owned(),
        Guard::Unhealthy(node) => format!("node {node} is down, slow, not ready or cut off from another node"),
        Guard::ReplicasUnsettled => "some replicas are out of sync or are being reassigned".to_owned(),
        Guard::ManualOperation(id) => format!("operation {id} is in progress"),
        Guard::NoPlan { count, example } => {
            format!(
                "{count} replica(s) cannot move, for example of {}-{}: {}",
                example.topic, example.index, example.why
            )
        }
    }
}

/// How much longer an automatic repair or rebalance must wait, or `None` if it waits for something other than a timer.
pub(crate) fn remaining(guard: &Guard) -> Option<Duration> {
    match guard {
        Guard::Cancelled(time) | Guard::Failed(_, time) | Guard::Delay(time) | Guard::ControllerInterrupted(time) => {
            Some(*time)
        }
        _ => None,
    }
}

/// Advises the operator on a waiting automatic repair or rebalance. `registered` is the cluster's number of nodes.
pub(crate) fn advice(guard: &Guard, situation: &Situation, registered: usize) -> String {
    let advice = match guard {
        Guard::Disabled => "Run `flotilla automation enable`.",
        Guard::Cancelled(time) => {
            return format!("It starts again in {}, or after `flotilla automation enable`.", about(*time));
        }
        Guard::Failed(id, time) => {
            return format!(
                "It starts again in {}. `flotilla operation describe {id}` says why it failed.",
                about(*time)
            );
        }
        Guard::Paused(id) => return format!("Run `flotilla operation resume {id}`."),
        Guard::Delay(time) | Guard::ControllerInterrupted(time) => return format!("It starts in {}.", about(*time)),
        Guard::Returned(_) => "It is cancelled if the node stays up, and continues if the node fails again.",
        Guard::MassFailure(_) => {
            let first =
                "Several failures at once usually mean a fault of the network. Start the nodes, or fix the network.";
            return with_removal(first, situation.removal());
        }
        Guard::Maintenance(node) => {
            return format!("Finish the maintenance of node {node}, or run `flotilla node undrain {node}`.");
        }
        Guard::Upgrade => return with_removal("Finish the upgrade.", situation.removal()),
        Guard::NoSpareNode if registered == 3 => "With a fourth node, the cluster would rebuild these replicas there.",
        Guard::NoSpareNode => "With one more node, the cluster would rebuild these replicas there.",
        Guard::Unhealthy(_) => "Resolve the other findings of `flotilla cluster health`.",
        Guard::ReplicasUnsettled => "It starts when they are in sync.",
        Guard::ManualOperation(_) => "It starts when that operation has ended.",
        Guard::NoPlan { example, .. } => match example.why {
            Why::NoSpace(_) => {
                "Add disk space or a node, or delete data. The copies then start automatically. A repair leaves 15% of \
                 each disk free, and a rebalance 20%."
            }
            Why::NoPlace(_) => "Add a node in the lost node's rack, or in a new rack.",
            Why::NoNode(_) => "Add a node, or raise `limits.partitions_max` if the nodes have reached it.",
            Why::Changing => "Resume or cancel the operations that `flotilla operation ls` shows.",
            Why::NoMajority | Why::Down(_) => {
                return with_removal("Start the missing nodes, or delete these topics.", Some(situation.recovery()));
            }
        },
    };
    advice.to_owned()
}

/// Adds to the advice `first` how to give up the nodes that are down.
fn with_removal(first: &str, removal: Option<Removal>) -> String {
    match removal {
        None => first.to_owned(),
        Some(Removal::Decommission { node, is_forced }) => {
            let force = if is_forced { " --force" } else { "" };
            format!(
                "{first} If node {node} is lost for good, and the other disks have room for its replicas, run \
                 `flotilla node decommission {node}{force}`."
            )
        }
        Some(Removal::Recovery(lost)) => {
            let ids = Vec::from_iter(lost.iter().map(NodeId::to_string)).join(",");
            let verb = if lost.len() == 1 { "is" } else { "are" };
            let lost = nodes(lost.into_iter());
            format!("{first} If {lost} {verb} lost for good, run `flotilla cluster recover --lost {ids}`.")
        }
    }
}

/// Formats node ids for a message, such as `node 4` or `nodes 4, 5`.
pub(crate) fn nodes(nodes: impl Iterator<Item = NodeId>) -> String {
    let ids: Vec<String> = nodes.map(|node| node.to_string()).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

fn about(time: Duration) -> String {
    rounded_duration(time.max(Duration::from_secs(1)))
}
