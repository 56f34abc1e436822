//! For the logs that have moved to Flotilla, runs the copy back, lets retention follow it, and watches the
//! source for the records of a forgotten producer.

use std::collections::BTreeMap;

use anyhow::Result;
use model::mirror::MirrorChange;
use node_delivery::mirrors::MirrorStatus;
use tokio::time::{Instant, sleep};

use crate::ledger::Stage;
use crate::session::{POLL_INTERVAL, Progress, Session};
use crate::source::{Fault, Moved, Partition, Side, Source};

type Statuses = BTreeMap<Partition, MirrorStatus>;

/// Runs until a log stops or the cluster is unreachable.
pub async fn run<S: Source>(session: &Session<'_, S>) -> Result<()> {
    let plan = session.plan;
    plan.logs.keys().for_each(|log| session.source.forget(log));
    let partitions = plan.partitions(|planned| matches!(planned.state.side, Stage::Flotilla | Stage::Returning));
    loop {
        let began = Instant::now();
        let statuses = session.statuses(&partitions).await?;
        let moved = statuses.iter().filter_map(|(partition, status)| session.moved(partition, Some(status)).ok());
        let (copied, watched): (Vec<_>, Vec<_>) = moved.partition(|it| plan.logs[&it.partition.log].state.copies_back);
        if !watched.is_empty() {
            watch(session, &watched).await?;
        }
        if copied.is_empty() || !copy_back(session, &copied, &statuses, began).await? {
            sleep(began.elapsed().clamp(POLL_INTERVAL, POLL_INTERVAL * 5)).await;
        }
    }
}

async fn watch<S: Source>(session: &Session<'_, S>, moved: &[Moved]) -> Result<()> {
    let partitions: Vec<Partition> = moved.iter().map(|moved| moved.partition.clone()).collect();
    let mut found = session.source.bounds(Side::Source, &partitions).await;
    for (partition, moved) in partitions.iter().zip(moved) {
        let Some(bounds) = found.remove(partition) else { continue };
        let late = async { session.source.first_late_offset(session.ledger, moved, bounds?.end).await };
        match Box::pin(late).await {
            Ok(None) => {}
            Ok(Some(offset)) => session.handle(partition, Fault::Diverged { offset }).await?,
            Err(fault) => session.handle(partition, fault).await?,
        }
    }
    Ok(())
}

/// Returns whether a partition has advanced and has more to copy.
async fn copy_back<S: Source>(
    session: &Session<'_, S>,
    moved: &[Moved],
    statuses: &Statuses,
    observed_at: Instant,
) -> Result<bool> {
    let Session { source, ledger, board, plan, .. } = session;
    let outcomes = Box::pin(source.copy_back(ledger, moved)).await.unwrap_or_else(|error| {
        moved.iter().for_each(|moved| board.publish(&moved.partition, None));
        board.wait_for(error);
        BTreeMap::new()
    });
    let mut steps = Vec::new();
    let mut has_more = false;
    for (partition, outcome) in outcomes {
        let status = statuses[&partition];
        let held_from = status.mirror.and_then(|mirror| mirror.copied_back).unwrap_or(0);
        match outcome {
            Ok(copied) => {
                if copied > held_from {
                    let release = ledger.change(MirrorChange::CopiedBack(copied));
                    steps.push(plan.logs[&partition.log].step(&partition, release));
                    has_more |= copied < status.last_stable;
                }
                // A rollback needs the partition itself to know that all is copied.
                let lag = (status.end - held_from.min(copied)).max(0) as u64;
                board.publish(&partition, Some(Progress { copied, lag, observed_at }));
            }
            Err(fault) => session.handle(&partition, fault).await?,
        }
    }
    if let Some(error) = ledger.steps(steps).await?.into_iter().find_map(Result::err) {
        board.wait_for(error);
        return Ok(false);
    }
    Ok(has_more)
}
