//! C6: from every state, the documented commands lead back to a healthy cluster. In such a cluster, every node is
//! ready, every Raft group has a leader, no replica is moving, and every log can be written and read. The automation
//! has nothing left to do, so no replica will move later either.

use node_admin::views::{Health, Severity};

use super::{intact_serves, leaderless_reported};
use crate::lifecycle::rules;
use crate::lifecycle::runbook::Runbook;
use crate::lifecycle::shared::SharedWorld;
use crate::lifecycle::tuning::{HEALING_TIMEOUT, RETRY_INTERVAL};
use crate::lifecycle::workload::{self, Contents, LOGS, Log};
use crate::lifecycle::world::World;

const NAME: &str = "C6 RunbookHeals";

/// Follows the runbook, and returns the contents of the healthy cluster.
pub async fn check(world: &SharedWorld) -> Option<Contents> {
    let deadline = world.now() + HEALING_TIMEOUT;
    let mut runbook = Runbook::default();
    let mut unwritten = LOGS.to_vec();
    let mut problem = String::new();

    while world.now() < deadline {
        match round(world, &mut runbook, &mut unwritten).await {
            Ok(contents) => {
                world.tell("the cluster is healthy");
                return Some(contents);
            }
            Err(current) if current == problem => {}
            Err(current) => {
                world.tell(format!("not healthy yet: {current}"));
                problem = current;
            }
        }
        world.sleep(RETRY_INTERVAL).await;
    }

    // If no directory is lost and every group has a leader, an unready node has no reason outside itself.
    world.with(|world| {
        let is_intact = world.lost_nodes().is_empty() && leaderless_reported::leaderless(world).is_empty();
        match intact_serves::first_unready(world).filter(|_| is_intact) {
            Some(unready) => world.violate(format!("{}: {unready}", intact_serves::NAME)),
            None => world.violate(format!("{NAME}: the cluster is not healthy after {HEALING_TIMEOUT:?}: {problem}")),
        }
    });
    None
}

async fn round(world: &SharedWorld, runbook: &mut Runbook, unwritten: &mut Vec<Log>) -> Result<Contents, String> {
    let health = runbook.follow(world).await?;
    world.with(|world| require_healthy(world, &health))?;

    while let Some(log) = unwritten.last().copied() {
        workload::write(world, log).await.map_err(|error| format!("{log:?} cannot be written: {error}"))?;
        unwritten.pop();
    }
    let contents = workload::read_all(world).await?;

    // The reads may have found damage.
    let health: Health = world.get("/v1/health").await?;
    world.with(|world| require_healthy(world, &health))?;
    Ok(contents)
}

fn require_healthy(world: &World, health: &Health) -> Result<(), String> {
    let mut problems = Vec::new();
    for finding in &health.findings {
        let is_unfinished = ["under_replicated", "drained", "leaving"].contains(&finding.kind.as_str());
        let is_automation_busy = finding.kind.starts_with("automation_") && world.layout.delays.is_some();
        if finding.severity == Severity::Problem || is_unfinished || is_automation_busy {
            problems.push(finding.what.clone());
        }
    }

    for (host, directory) in world.members() {
        if let Some(reason) = world.unready_reason(host) {
            problems.push(format!("/readyz of node {}: {reason}", directory.node));
        }
    }
    let lost = world.lost_nodes();
    if !lost.is_empty() {
        problems.push(format!("the nodes {lost:?} are lost"));
    }
    let leaderless = leaderless_reported::leaderless(world);
    if !leaderless.is_empty() {
        problems.push(format!("{leaderless:?} have no leader"));
    }
    if rules::is_moving(world) {
        problems.push("an operation or a reassignment is in progress".to_owned());
    }

    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}
