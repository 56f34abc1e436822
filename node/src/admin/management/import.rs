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
use model::controller::TopologyCommand;
use serde::Deserialize;
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinSet, coop};
use tokio::time::Instant;

use self::document::{Document, Row};
use self::report::{Kind, Label, Report, Stage};
use super::Refusal;
use super::request::{Scope, switch};
use crate::queues::TopologyFailure;
use crate::rooms::Rooms;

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

pub async fn post(
    State(rooms): State<Rooms>,
    Extension(imports): Extension<Arc<Imports>>,
    scope: Scope,
    Query(options): Query<Options>,
    body: Bytes,
) -> Result<Response, Refusal> {
    let mut running = imports.running.lock().await;
    running.join_next().await;
    let (steps, mut report) = plan(&rooms, Document::read(&body, scope.vhost)?).await?;
    if options.dry_run {
        steps.iter().for_each(|step| report.count_made(step.label.kind));
        return Ok(Report { state: Stage::DryRun, ..report }.into_response());
    }
    imports.report.send_replace(Report { state: Stage::Running, remaining: steps.len(), ..report });
    running.spawn(run(rooms, steps, imports.report.clone()));
    running.join_next().await;
    Ok(imports.report.borrow().clone().into_response())
}

pub async fn status(Extension(imports): Extension<Arc<Imports>>) -> Json<Report> {
    Json(imports.report.borrow().clone())
}

/// Gives the rows that have to be proposed, and a report of all others.
async fn plan(rooms: &Rooms, document: Document) -> Result<(Vec<Step>, Report), Refusal> {
    let mut draft = rooms.queues.draft_topology().await?;
    let Document { rows, mut report, .. } = document;
    let mut steps = Vec::new();
    let until = Instant::now() + PATTERNS_TIME;
    for Row { label, wanted } in rows {
        // Policies are the first rows but for the virtual hosts.
        if label.kind == Kind::Policy {
            if Instant::now() >= until {
                return Err(Refusal::bad_request("The policies take too long to check: send them in parts."));
            }
            tokio::task::yield_now().await;
        }
        match wanted.and_then(|wanted| draft.declare(wanted)) {
            Ok(Some(command)) => steps.push(Step { label, command }),
            Ok(None) => report.count_taken(label.kind),
            Err(error) => report.leave_out(label, error),
        }
        coop::consume_budget().await;
    }

    for queue in draft.newly_limited(&rooms.image()) {
        report.note_limited(Label { kind: Kind::Queue, name: queue.name.clone(), vhost: queue.vhost.clone() });
    }
    Ok((steps, report))
}

async fn run(rooms: Rooms, steps: Vec<Step>, report: watch::Sender<Report>) {
    let state = match propose(&rooms, &steps, &report).await {
        Ok(()) => Stage::Done,
        Err(why) => {
            tracing::warn!(why, "the import of definitions stops, since the controller does not answer");
            Stage::Interrupted
        }
    };
    rooms.cluster.spread(rooms.image().version).await;
    report.send_modify(|report| report.state = state);
    report.borrow().log();
}

/// Finishes one kind before the next begins: a binding needs its ends.
async fn propose(rooms: &Rooms, steps: &[Step], report: &watch::Sender<Report>) -> Result<(), String> {
    let mut logged = Instant::now();
    let kinds: Vec<&[Step]> = steps.chunk_by(|one, next| one.label.kind == next.label.kind).collect();
    for steps in kinds {
        let at_once = match steps[0].label.kind {
            // Of two rows with one name the later one counts.
            Kind::Vhost | Kind::Policy => 1,
            Kind::Queue => QUEUES_AT_ONCE,
            _ => OTHERS_AT_ONCE,
        };
        let proposals =
            (0..steps.len()).map(|at| async move { (at, rooms.queues.commit_drafted(&steps[at].command).await) });
        let mut outcomes = stream::iter(proposals).buffer_unordered(at_once);
        while let Some((at, outcome)) = outcomes.next().await {
            let label = &steps[at].label;
            match outcome {
                Ok(()) => report.send_modify(|report| report.count_made(label.kind)),
                Err(TopologyFailure::Refused(error)) => {
                    report.send_modify(|report| report.leave_out(label.clone(), error))
                }
                Err(TopologyFailure::Unavailable(why)) => return Err(why),
            }
            report.send_modify(|report| report.remaining -= 1);
            if logged.elapsed() >= LOG_EVERY {
                logged = Instant::now();
                tracing::info!(remaining = report.borrow().remaining, "definitions are being imported");
            }
        }
    }
    Ok(())
}
