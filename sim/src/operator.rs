//! The requests of simulated operators, which go to any running node and whose responses are ignored. After healing,
//! operators retry until no operation is paused, the upgrade is finalized and every node is in service.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use model::controller::{OperationState, STORAGE_VERSION};
use model::{NodeId, PartitionIndex};
use node::broker::{Broker, FeatureChange, NotBegun};

use crate::checker::operations_finish::OVER;
use crate::fault::Fault;

/// The request for `fault`, or `None` if it is no operator's action. `nth` looks up a partition by its number.
pub fn work(
    fault: &Fault,
    broker: Broker,
    nth: impl Fn(u32) -> Option<(String, PartitionIndex)>,
) -> Option<BoxFuture<'static, ()>> {
    let asked = match *fault {
        Fault::Rebalance => async move { broker.rebalance(false).await.map(drop) }.boxed(),
        Fault::Relocate { nth: number, ref to } => {
            let (topic, index) = nth(number)?;
            let to = to.iter().copied().map(NodeId).collect();
            async move { broker.move_partition(&topic, index, to).await.map(drop) }.boxed()
        }
        Fault::Drain { node } => async move { broker.drain(NodeId(node), false).await.map(drop) }.boxed(),
        Fault::Decommission { node } => async move { broker.decommission(NodeId(node)).await.map(drop) }.boxed(),
        Fault::Recommission { node } => async move { broker.restore(NodeId(node)).await }.boxed(),
        Fault::Halt => steer_all(broker, OperationState::Paused).boxed(),
        Fault::GoOn => steer_all(broker, OperationState::Running).boxed(),
        Fault::Cancel => steer_all(broker, OperationState::Cancelled).boxed(),
        Fault::Finalize => finalize(broker).boxed(),
        _ => return None,
    };
    Some(asked.map(|_done_or_not| ()).boxed())
}

/// Refused while a node may not know the newest level.
async fn finalize(broker: Broker) -> Result<(), NotBegun> {
    let set = BTreeMap::from([(STORAGE_VERSION.name.to_owned(), STORAGE_VERSION.max)]);
    let _raised_or_not = broker.change_features(FeatureChange { set, dry_run: false }).await;
    Ok(())
}

async fn steer_all(broker: Broker, to: OperationState) -> Result<(), NotBegun> {
    let open: Vec<u64> = broker.image().open_operations().map(|operation| operation.id).collect();
    for id in open {
        if let Err(NotBegun::Broker(error)) = broker.steer(id, to).await {
            return Err(error.into());
        }
    }
    Ok(())
}

/// The next request that returns a healed cluster to normal service, if one is needed.
pub fn put_in_order(at: Duration, broker: Broker) -> Option<BoxFuture<'static, ()>> {
    let image = broker.image();
    if image.open_operations().any(|operation| operation.state == OperationState::Paused) {
        return work(&Fault::GoOn, broker, |_| None);
    }
    if image.feature(STORAGE_VERSION) < STORAGE_VERSION.max {
        return work(&Fault::Finalize, broker, |_| None);
    }
    let out_of_service = *image.duties.keys().next().filter(|_| at >= OVER)?;
    work(&Fault::Recommission { node: out_of_service.0 }, broker, |_| None)
}
