//! Imports definitions: reads the document, tries each row on a draft of the image, then proposes the rows that change
//! something. A dry run ends before the last step. Owns the task of the import, which goes on when its client hangs up
//! and ends with the listener. Invariant: a node runs one import at a time, so a client that tries again waits for the
//! first attempt and finds its work done.

mod document;
mod report;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures::stream::{self, StreamExt};
use model::controller::quotas::QuotaChange;
use model::controller::security::{Grant, Security, SecurityChange};
use model::controller::{self, Image, TopologyCommand};
use model::limits::{QUOTAS_MAX, USERS_MAX};
use node_cluster::access::{Caller, RequiredAccess, check_expressions};
use node_cluster::{MetadataChangeError, SecurityError};
use node_queues::{Draft, TopologyFailure};
use node_services::handles::NodeHandles;
use serde::Deserialize;
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinSet, coop};
use tokio::time::Instant;

use self::document::{Document, Row, Wanted};
use self::report::{Kind, Label, Report, Stage};
use super::request::{Scope, switch};
use super::{ApiError, users};

/// New queues that have no leader yet. Each keeps its Raft timers running for some seconds more, and too many of them
/// make nodes miss heartbeats. With few at once the import slows down as soon as elections do.
const QUEUES_AT_ONCE: usize = 8;
const OTHERS_AT_ONCE: usize = 64;
/// How long the patterns of one document's policies may take to compile. A single one can take a second.
const PATTERNS_TIME: Duration = Duration::from_secs(10);
/// Between two lines of progress in the log.
const LOG_EVERY: Duration = Duration::from_secs(5);

/// The imports of this node.
#[derive(Default)]
pub struct Imports {
    running: Mutex<JoinSet<()>>,
    /// Of the running import, or else of the last one.
    report: watch::Sender<Report>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Options {
    #[serde(deserialize_with = "switch", alias = "dry-run", alias = "dryRun", alias = "dryrun")]
    dry_run: bool,
}

/// A row that changes the topology.
struct Step {
    label: Label,
    command: TopologyCommand,
}

/// A row that changes security.
type Secure = (Label, SecurityChange);

/// A row with the limits of a user or a virtual host.
type Limits = (Label, QuotaChange);

/// The rows that have to be proposed, and a report of all others.
struct Plan {
    steps: Vec<Step>,
    users: Vec<Secure>,
    grants: Vec<Secure>,
    limits: Vec<Limits>,
    report: Report,
}

pub async fn post(
    State(handles): State<NodeHandles>,
    Extension(imports): Extension<Arc<Imports>>,
    Extension(caller): Extension<Caller>,
    scope: Scope,
    Query(options): Query<Options>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let mut running = imports.running.lock().await;
    running.join_next().await;

    let Plan { steps, users, grants, limits, mut report } =
        plan(&handles, &caller, Document::read(&body, scope.vhost)?).await?;
    if options.dry_run {
        for Step { label, command } in steps {
            // The document's own grants may give the caller what it lacks now.
            report.count(
                label,
                if grants.is_empty() { handles.queues.topology().authorize_drafted(&caller, &command) } else { Ok(()) },
            );
        }
        users.iter().chain(&grants).for_each(|(label, _)| report.count_made(label.kind));
        for (label, outcome) in limit(&handles, &caller, limits, true).await.map_err(ApiError::unavailable)? {
            report.count(label, outcome);
        }
        return Ok(Report { state: Stage::DryRun, ..report }.into_response());
    }

    for (label, outcome) in secure(&handles, &caller, users).await? {
        report.count(label, outcome);
    }
    let (raised, limits): (Vec<_>, Vec<_>) =
        limits.into_iter().partition(|(_, change)| handles.image().allows_more_queues(change));
    for (label, outcome) in limit(&handles, &caller, raised, false).await.map_err(ApiError::unavailable)? {
        report.count(label, outcome);
    }
    imports.report.send_replace(Report { state: Stage::Running, remaining: steps.len(), ..report });
    running.spawn(run(handles, caller, steps, grants, limits, imports.report.clone()));
    running.join_next().await;
    Ok(imports.report.borrow().clone().into_response())
}

pub async fn status(Extension(imports): Extension<Arc<Imports>>) -> Json<Report> {
    Json(imports.report.borrow().clone())
}

async fn plan(handles: &NodeHandles, caller: &Caller, document: Document) -> Result<Plan, ApiError> {
    let topology = handles.queues.topology();
    let mut draft = topology.draft().await?;
    let Document { rows, mut report, .. } = document;
    raise_limits(&mut draft, &handles.image(), &rows);
    let mut steps = Vec::new();
    let mut users = Vec::new();
    let mut grants = Vec::new();
    let mut limits = Vec::new();
    let until = Instant::now() + PATTERNS_TIME;
    for Row { label, wanted } in rows {
        // Policies are the first rows but for the virtual hosts.
        if label.kind == Kind::Policy {
            if Instant::now() >= until {
                return Err(ApiError::bad_request(
                    "Validating the policies timed out: split them into several imports.",
                ));
            }
            tokio::task::yield_now().await;
        }
        match wanted {
            Ok(Wanted::Declaration(wanted)) => match Box::pin(topology.declare_drafted(&mut draft, wanted)).await {
                Ok(Some(command)) => steps.push(Step { label, command }),
                Ok(None) => report.count_taken(label.kind),
                Err(error) => report.leave_out(label, error),
            },
            Ok(Wanted::User(wanted)) => users.push((label, wanted)),
            Ok(Wanted::Grant(grant)) => grants.push((label, grant)),
            Ok(Wanted::Limits(change)) => limits.push((label, change)),
            Err(error) => report.leave_out(label, error),
        }
        coop::consume_budget().await;
    }

    for queue in draft.newly_limited(&handles.image()) {
        report.note_limited(Label { kind: Kind::Queue, name: queue.name.clone(), vhost: queue.vhost.clone() });
    }
    if handles.access.allows(caller, RequiredAccess::ADMINISTER).is_err() {
        for label in users.drain(..).map(|(label, _)| label).chain(grants.drain(..).map(|(label, _)| label)) {
            let why =
                format!("only an administrator can import {}s: authenticate as a user with the role admin", label.kind);
            report.leave_out(label, why);
        }
    }
    let mut security = Security::clone(handles.image().security());
    let users = plan_users(&mut security, users, &mut report).await;
    let grants = plan_grants(&mut security, grants, &mut report).await;
    let limits = plan_limits(&mut draft, limits, &mut report);
    Ok(Plan { steps, users, grants, limits, report })
}

/// A `max-queues` that the document raises must not reject the document's own queues.
fn raise_limits(draft: &mut Draft, image: &Image, rows: &[Row]) {
    for row in rows {
        if let Ok(Wanted::Limits(change)) = &row.wanted
            && image.allows_more_queues(change)
        {
            let _reported_with_the_other_limits = draft.set_quota(change.clone());
        }
    }
}

fn plan_limits(draft: &mut Draft, rows: Vec<Limits>, report: &mut Report) -> Vec<Limits> {
    let mut changes = Vec::new();
    for (label, change) in rows {
        if changes.len() >= QUOTAS_MAX {
            report.leave_out(label, format!("a cluster can have at most {QUOTAS_MAX} quota entries"));
        } else if let Err(refused) = draft.set_quota(change.clone()) {
            report.leave_out(label, refused.message);
        } else {
            changes.push((label, change));
        }
    }
    changes
}

/// Tries each user on a copy of the cluster's security.
async fn plan_users(draft: &mut Security, rows: Vec<(Label, users::Wanted)>, report: &mut Report) -> Vec<Secure> {
    let mut changes = Vec::new();
    for (number, (label, wanted)) in rows.into_iter().enumerate() {
        if number >= USERS_MAX {
            report.leave_out(label, format!("a cluster can have at most {USERS_MAX} users"));
            continue;
        }
        match wanted.change().await.and_then(|change| draft.apply(change.clone()).map(|()| change)) {
            Ok(change) => changes.push((label, change)),
            Err(error) => report.leave_out(label, error),
        }
    }
    changes
}

async fn plan_grants(draft: &mut Security, rows: Vec<(Label, Grant)>, report: &mut Report) -> Vec<Secure> {
    let mut changes = Vec::new();
    for (label, grant) in rows {
        let change = SecurityChange::PutGrant(grant.clone());
        match check_expressions(&grant).and_then(|()| draft.apply(change.clone())) {
            Ok(()) => changes.push((label, change)),
            Err(error) => report.leave_out(label, error),
        }
        tokio::task::yield_now().await;
    }
    changes
}

/// Gives each row its outcome.
async fn secure(
    handles: &NodeHandles,
    caller: &Caller,
    rows: Vec<Secure>,
) -> Result<Vec<(Label, Result<(), controller::Error>)>, SecurityError> {
    let (labels, changes): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let results = match handles.cluster.security().secure(caller, changes).await {
        Ok(secured) => secured.results,
        Err(SecurityError::Refused(all)) => vec![Err(all); labels.len()],
        Err(other) => return Err(other),
    };
    Ok(labels.into_iter().zip(results).collect())
}

/// Gives each row its outcome; fails if the controller does not answer.
async fn limit(
    handles: &NodeHandles,
    caller: &Caller,
    rows: Vec<Limits>,
    dry_run: bool,
) -> Result<Vec<(Label, Result<(), String>)>, String> {
    let (labels, changes): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    let results: Vec<_> = match handles.cluster.settings().change_quotas(caller, changes, dry_run).await {
        Ok(results) => results.into_iter().map(|result| result.map_err(|refused| refused.message)).collect(),
        Err(silent @ MetadataChangeError::Controller(_)) => return Err(silent.to_string()),
        Err(all) => vec![Err(all.to_string()); labels.len()],
    };
    Ok(labels.into_iter().zip(results).collect())
}

async fn run(
    handles: NodeHandles,
    caller: Caller,
    steps: Vec<Step>,
    grants: Vec<Secure>,
    limits: Vec<Limits>,
    report: watch::Sender<Report>,
) {
    // A grant needs its virtual host, and the caller may need the grant for what follows.
    let (vhosts, rest) = steps.split_at(steps.partition_point(|step| step.label.kind == Kind::Vhost));
    let all = async {
        propose(&handles, &caller, vhosts, &report).await?;
        for (label, outcome) in secure(&handles, &caller, grants).await.map_err(|error| error.to_string())? {
            report.send_modify(|report| report.count(label, outcome));
        }
        propose(&handles, &caller, rest, &report).await?;
        // The other limits come last: a virtual host may hold more queues than a limit that was lowered later.
        for (label, outcome) in limit(&handles, &caller, limits, false).await? {
            report.send_modify(|report| report.count(label, outcome));
        }
        Ok::<(), String>(())
    };
    let state = match all.await {
        Ok(()) => Stage::Done,
        Err(why) => {
            tracing::warn!(why, "the definitions import stopped before it was complete");
            Stage::Interrupted
        }
    };
    handles.cluster.metadata().await_on_all_nodes(handles.image().version).await;
    report.send_modify(|report| report.state = state);
    report.borrow().log();
}

/// Finishes one kind before the next begins: a binding needs its ends.
async fn propose(
    handles: &NodeHandles,
    caller: &Caller,
    steps: &[Step],
    report: &watch::Sender<Report>,
) -> Result<(), String> {
    let mut logged = Instant::now();
    let kinds: Vec<&[Step]> = steps.chunk_by(|one, next| one.label.kind == next.label.kind).collect();
    for steps in kinds {
        let at_once = match steps[0].label.kind {
            // Of two rows with one name the later one counts.
            Kind::Vhost | Kind::Policy => 1,
            Kind::Queue | Kind::Stream => QUEUES_AT_ONCE,
            _ => OTHERS_AT_ONCE,
        };
        let proposals = (0..steps.len())
            .map(|at| async move { (at, handles.queues.topology().commit_drafted(caller, &steps[at].command).await) });
        let mut outcomes = stream::iter(proposals).buffer_unordered(at_once);
        while let Some((at, outcome)) = outcomes.next().await {
            if let Err(TopologyFailure::Unavailable(why)) = outcome {
                return Err(why);
            }
            report.send_modify(|report| report.count(steps[at].label.clone(), outcome));
            report.send_modify(|report| report.remaining -= 1);
            if logged.elapsed() >= LOG_EVERY {
                logged = Instant::now();
                tracing::info!(remaining = report.borrow().remaining, "importing definitions");
            }
        }
    }
    Ok(())
}
