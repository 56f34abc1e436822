//! Rebalances the cluster, drains nodes and steers operations.

use maud::html;
use model::controller::OperationState;
use node_cluster::{NodeReport, Rebalancing};

use super::Field::Choice;
use super::{Action, Step, paragraph};
use crate::failure::{Failure, Result};
use crate::request::Request;
use crate::text::{bytes, counted, url};
use crate::widgets::{moves, numbers, table};

const LEADERS_ONLY: &str = "leaders only";

pub(super) const ACTIONS: &[Action] = &[
    Action {
        name: "rebalance",
        title: "Rebalance",
        section: "operations",
        fields: &[Choice("what", "Balance", &["replicas and leaders", LEADERS_ONLY])],
        run: |request| Box::pin(rebalance(request)),
    },
    Action {
        name: "drain",
        title: "Drain",
        section: "operations",
        fields: &[],
        run: |request| Box::pin(drain(request)),
    },
    Action {
        name: "undrain",
        title: "Undrain",
        section: "operations",
        fields: &[],
        run: |request| Box::pin(undrain(request)),
    },
    Action {
        name: "pause",
        title: "Pause",
        section: "operations",
        fields: &[],
        run: |request| Box::pin(steer(request, OperationState::Paused, "starts no further moves")),
    },
    Action {
        name: "resume",
        title: "Resume",
        section: "operations",
        fields: &[],
        run: |request| Box::pin(steer(request, OperationState::Running, "resumes")),
    },
    Action {
        name: "cancel",
        title: "Cancel operation",
        section: "operations",
        fields: &[],
        run: |request| Box::pin(steer(request, OperationState::Cancelled, "ends, and reverts unfinished moves")),
    },
];

async fn rebalance(request: &Request) -> Result<Step> {
    let cluster = request.operating()?;
    let what = if request.text("what") == LEADERS_ONLY { Rebalancing::Leaders } else { Rebalancing::Replicas };
    if request.is_confirmed() {
        return Ok(begun(cluster.rebalance(what).await?));
    }
    let plan = request.handles.cluster.planner().plan_rebalance(what).await;
    let loads = html! {
        @for (node, after) in &plan.after {
            @let before = plan.before.get(node).copied().unwrap_or_default();
            tr {
                td { "Node " (node) }
                (numbers(&[
                    format!("{} → {}", before.leaders, after.leaders),
                    format!("{} → {}", before.replicas, after.replicas),
                    format!("{} → {}", bytes(before.bytes), bytes(after.bytes)),
                ]))
            }
        }
    };
    Ok(Step::Plan(html! {
        p { "Moves " (counted(plan.moves.len() as u64, "partition")) " and copies " (bytes(plan.bytes())) "." }
        @if let Some(stay) = plan.stays.first() {
            p { (plan.stays.len()) " cannot be moved, for example " (stay.topic) "-" (stay.index) ": " (stay.why) "." }
        }
        (table(&["Node", "#Leaders", "#Replicas", "#Size"], "", loads))
        (moves(&mut plan.moves.iter()))
    }))
}

async fn drain(request: &Request) -> Result<Step> {
    let cluster = request.operating()?;
    let NodeReport { id, leads, .. } = request.node()?;
    if request.is_confirmed() {
        return Ok(begun(cluster.drain(id, false).await?.operation));
    }
    request.handles.cluster.operations().plan_drain(id, false).await?;
    let leads = counted(leads as u64, "partition leader");
    Ok(Step::Plan(paragraph(format!(
        "Node {id} transfers {leads} to other nodes and keeps its data. You can then stop the node."
    ))))
}

async fn undrain(request: &Request) -> Result<Step> {
    let cluster = request.operating()?;
    let id = request.node()?.id;
    let message = format!("Node {id} may lead partitions again.");
    if !request.is_confirmed() {
        return Ok(Step::Plan(paragraph(message)));
    }
    cluster.restore(id).await?;
    Ok(Step::Done(message, url("", &[])))
}

async fn steer(request: &Request, to: OperationState, effect: &str) -> Result<Step> {
    let cluster = request.operating()?;
    let id = request.number::<u64>("operation")?.filter(|id| request.handles.image().operations.contains_key(id));
    let id = id.ok_or_else(|| Failure::missing("operation", request.text("operation")))?;
    let message = format!("Operation {id} {effect}.");
    if !request.is_confirmed() {
        return Ok(Step::Plan(paragraph(message)));
    }
    cluster.steer(id, to).await?;
    Ok(Step::Done(message, url("operations", &[])))
}

fn begun(operation: Option<u64>) -> Step {
    let message = operation.map_or("There is nothing to do.".to_owned(), |id| format!("Operation {id} has started."));
    Step::Done(message, url("operations", &[]))
}
