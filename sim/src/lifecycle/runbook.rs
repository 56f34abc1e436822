//! An operator who follows docs/runbook.md and docs/operate/recovery.md, and acts on what the admin API reports.

use std::collections::BTreeSet;
use std::time::Duration;

use model::NodeId;
use model::controller::Duty;
use node_admin::views::{Health, OperationView};
use node_services::recovery::RecoveryReport;
use serde_json::json;

use super::checker::{copies_named, offsets_stay_valid, writes_survive};
use super::shared::{Request, SharedWorld};
use super::tuning::{RECOVERY_DELAY, RECOVERY_TIMEOUT, RETRY_INTERVAL};
use super::world::{StartOptions, World};
use super::{machines, operator, rules};

const RECOVER_PATH: &str = "/v1/cluster/recover";

#[derive(Default)]
pub struct Runbook {
    /// Since when the cluster has lacked a majority because nodes are lost.
    stuck_since: Option<Duration>,
}

impl Runbook {
    /// Takes the next steps towards a healthy cluster. Returns the health report on which they were based.
    pub async fn follow(&mut self, world: &SharedWorld) -> Result<Health, String> {
        world.with(start_all_nodes);
        let health: Health = world.get("/v1/health").await?;
        let operations = operator::open_operations(world).await?;

        let lacks_space = has_finding(&health, &["disk_low", "copy_waiting"])
            || operations.iter().any(|operation| operation.note.contains("disk space"))
            || health.findings.iter().any(|finding| finding.advice.starts_with("Add disk space"));
        if lacks_space {
            world.tell("the operator enlarges all disks");
            world.with(|world| world.members().for_each(|(_, directory)| directory.disk.free()));
        }

        if self.needs_recovery(world, &health) {
            recover(world, None).await;
            self.stuck_since = None;
        } else {
            finish_maintenance(world, &health, &operations).await;
            release_automation(world, &health).await;
        }
        Ok(health)
    }

    /// A lost node is replaced if possible. A rejected replacement names the command if it needs a recovery.
    fn needs_recovery(&mut self, world: &SharedWorld, health: &Health) -> bool {
        let is_stuck = world.with(|world| {
            let mut reasons = world.members().filter_map(|(host, _)| world.unready_reason(host));
            let is_advised = reasons.any(|reason| reason.contains("flotilla cluster recover"));
            let is_offline = has_finding(health, &["no_majority", "no_controller", "leaderless"]);
            !world.lost_nodes().is_empty() && (is_advised || is_offline)
        });

        let now = world.now();
        self.stuck_since = if is_stuck { self.stuck_since.or(Some(now)) } else { None };
        let is_unfinished = world.with(|world| world.recovery.is_unfinished);
        is_unfinished || self.stuck_since.is_some_and(|since| now >= since + RECOVERY_DELAY)
    }
}

fn has_finding(health: &Health, kinds: &[&str]) -> bool {
    health.findings.iter().any(|finding| kinds.contains(&finding.kind.as_str()))
}

/// Starts the nodes that are down, and gives an empty disk to each node whose directory is lost or unusable.
fn start_all_nodes(world: &mut World) {
    for host in world.all_hosts() {
        let has_bad_sector = world.directory(host).is_some_and(|directory| directory.disk.has_bad_rows());
        if machines::is_superseded(world, host) || (has_bad_sector && world.host(host).has_failed_start) {
            machines::discard(world, host);
        }
        world.start(host, StartOptions::default());
    }

    for node in world.lost_nodes() {
        if world.host_of(node).is_none()
            && let Some(host) = rules::vacant_host(world, true)
        {
            world.start_empty(host, node);
        }
    }
}

/// Lets the operations end, and then returns drained and decommissioned nodes to service.
async fn finish_maintenance(world: &SharedWorld, health: &Health, operations: &[OperationView]) {
    let mut paths = Vec::new();
    for operation in operations {
        if operation.state == "paused" {
            paths.push(format!("/v1/operations/{}/resume", operation.id));
        } else if operation.note.starts_with("cancel this operation") {
            paths.push(format!("/v1/operations/{}/cancel", operation.id));
        }
    }
    // An automatic rebalance waits until the maintenance is over, so the operator must not wait for it in turn.
    let awaits_operator = |operation: &OperationView| operation.note.ends_with("is drained or decommissioned");
    for finding in health.findings.iter().filter(|_| operations.iter().all(awaits_operator)) {
        match (finding.kind.as_str(), finding.node) {
            ("drained", Some(node)) => paths.push(format!("/v1/nodes/{node}/undrain")),
            ("leaving", Some(node)) => paths.push(format!("/v1/nodes/{node}/recommission")),
            _ => {}
        }
    }

    for path in paths {
        let _or_in_the_next_round = world.post(&path, json!({})).await;
    }
}

/// Lifts the limit on copies, and enables the automation if health advises that.
async fn release_automation(world: &SharedWorld, health: &Health) {
    if world.with(|world| world.image.settings.cluster.contains_key(operator::THROTTLE_KEY)) {
        let _or_in_the_next_round = world.post("/v1/configs", json!({ "unset": [operator::THROTTLE_KEY] })).await;
    }
    let is_advised = health.findings.iter().any(|finding| finding.advice.contains("`flotilla automation enable`"));
    if is_advised {
        let _or_in_the_next_round = world.post("/v1/automation", json!({ "enabled": true })).await;
    }
}

/// Repeats `cluster recover` until it succeeds, and returns whether it has. The operator closes the connection of the
/// first request after `interrupt`.
pub async fn recover(world: &SharedWorld, mut interrupt: Option<Duration>) -> bool {
    world.with(|world| world.recovery.is_running = true);
    let deadline = world.now() + RECOVERY_TIMEOUT;
    let mut unknown = BTreeSet::new();
    let mut is_recovered = false;

    while !is_recovered && world.now() < deadline {
        let lost = world.with(|world| prepare_recovery(world, &unknown));
        if lost.is_empty() && !world.with(|world| world.recovery.is_unfinished) {
            break;
        }
        match attempt_recovery(world, &lost, &mut interrupt).await {
            Ok(()) => is_recovered = true,
            Err(error) if error.contains("there is no interrupted recovery to finish") => is_recovered = true,
            Err(error) => {
                world.with(|world| correct_lost_nodes(world, &error, &mut unknown));
                world.sleep(RETRY_INTERVAL).await;
            }
        }
    }

    world.with(|world| {
        world.recovery.is_running = false;
        world.recovery.is_unfinished &= !is_recovered;
        if !world.recovery.is_unfinished {
            world.recovery.lost.clear();
        }
    });
    is_recovered
}

/// Returns the nodes to name as lost, and turns off their machines. A process with an empty directory may stay.
fn prepare_recovery(world: &mut World, unknown: &BTreeSet<u32>) -> BTreeSet<u32> {
    let mut lost = &world.recovery.lost | &world.lost_nodes();
    lost.retain(|node| !unknown.contains(node) && !world.has_registered_directory(*node));
    world.recovery.lost.clone_from(&lost);

    for host in world.all_hosts() {
        if machines::is_superseded(world, host) {
            world.kill(host);
        }
    }
    lost
}

/// Prints the plan, and then carries it out.
async fn attempt_recovery(
    world: &SharedWorld,
    lost: &BTreeSet<u32>,
    interrupt: &mut Option<Duration>,
) -> Result<(), String> {
    // Only the newest metadata may know a node that joined just before the loss.
    let host = world.with(|world| {
        world.gateways().into_iter().max_by_key(|host| world.handles(*host).map(|handles| handles.image().version))
    });
    let request = |dry_run: bool, timeout: Duration| {
        let body = json!({
            "lost": lost, "dry_run": dry_run, "allow_empty": true, "allow_incomplete": true, "discard_damaged": true
        });
        Request { host, timeout, ..Request::new("POST", RECOVER_PATH, body) }
    };

    let plan: RecoveryReport = world.send(request(true, RECOVERY_TIMEOUT)).await?;
    if let Some(node) = world.with(|world| omitted_survivor(world, &plan)) {
        return Err(format!("the plan omits the surviving node {node}"));
    }
    let unheld = world.with(|world| writes_survive::unheld(world, &plan.survivors));
    // The plan counts too, because an interrupted recovery has no other report.
    world.with(|world| {
        copies_named::check(world, &plan);
        offsets_stay_valid::remember_positions(world);
        writes_survive::excuse(world, &unheld, &plan);
        world.recovery.is_unfinished = true;
    });

    let timeout = interrupt.take().unwrap_or(RECOVERY_TIMEOUT);
    let report: RecoveryReport = world.send(request(false, timeout)).await?;
    world.with(|world| writes_survive::excuse(world, &unheld, &report));
    Ok(())
}

/// A node whose directory survives, and that the plan does not list. A leaving node may have been removed.
fn omitted_survivor(world: &World, plan: &RecoveryReport) -> Option<NodeId> {
    let survivors =
        world.members().filter(|(_, directory)| directory.was_ready && directory.is_registered(&world.image));
    let mut nodes = survivors.map(|(_, directory)| NodeId(directory.node));
    nodes.find(|node| !plan.survivors.contains(node) && world.image.duty(*node) != Some(Duty::Leaving))
}

/// The surviving metadata can be older than the operator's knowledge, so the list of lost nodes may need a correction.
fn correct_lost_nodes(world: &mut World, error: &str, unknown: &mut BTreeSet<u32>) {
    let digits = error.split("node ").nth(1).and_then(|rest| rest.split([' ', ':']).next());
    let Some(node) = digits.and_then(|digits| digits.parse::<u32>().ok()) else { return };

    if error.contains("has never had a node") {
        unknown.insert(node);
    } else if error.contains("must take part") || error.contains("is still starting") {
        // The node stays off the list if its registered directory exists.
        world.recovery.lost.insert(node);
        // A directory that was registered just before the loss has no metadata, and can never take part.
        if let Some(host) = world.host_of(node)
            && world.directory(host).is_some_and(|directory| directory.was_registered && !directory.was_ready)
        {
            world.start_empty(host, node);
        }
    }
}
