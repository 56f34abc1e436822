//! Raft groups as their leaders see them, and operations with their progress.

use maud::{Html, html};
use model::controller::{Operation, OperationKind, OperationState};
use model::{GroupId, NodeId};
use node_base::config::units::{SeekTo, StartPosition};
use node_cluster::CopyProgress;
use node_cluster::log::LogState;

use super::automation;
use crate::failure::Result;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::names::listed_name;
use crate::references::with_all_links;
use crate::request::Request;
use crate::text::{bytes, count, sentence, time};
use crate::widgets::{badge, button, card, filter, leader, moves, narrowed, numbers, partition_link};

pub async fn rafts(request: &Request) -> Result<Page> {
    let image = request.handles.image();
    let matches = request.filter();
    let only_unwell = request.text("only") == "unwell";
    let mut logs = Vec::new();
    let node = request.number("node")?.map(NodeId);
    if matches("controller") && !only_unwell && node.is_none() {
        logs.push(GroupId::CONTROLLER);
    }
    let (internal, others): (Vec<_>, Vec<_>) = image.topics.values().partition(|topic| topic.is_internal());
    let is_wanted = |topic: &str| matches(topic) || matches(listed_name(&image, topic));
    for topic in others.iter().chain(&internal).filter(|topic| is_wanted(&topic.name)) {
        for placed in topic.partitions.iter().filter(|placed| node.is_none_or(|node| placed.nodes().contains(&node))) {
            if !only_unwell
                || request.handles.leader(placed.group).node.is_none()
                || request.handles.monitor.is_under_replicated(placed)
            {
                logs.push(placed.group);
            }
        }
    }

    let heads = ["Raft group", "Leader", "State", "=Replicas and their lag in entries", "#Term", "#Committed"];
    let mut listing = Listing::new(request, "page", heads);
    let keys = |log: &GroupId, state: Option<&LogState>| {
        let partition = image.partition_of_group(*log);
        let name = partition.map(|(topic, index)| format!("{} {:010}", listed_name(&image, &topic.name), index.0));
        [
            Key::Text(name.unwrap_or_default()),
            Key::known(request.handles.leader(*log).node.map(|node| node.0)),
            Key::known(state.map(|state| u8::from(state.asleep))),
            Key::Unknown,
            Key::known(state.map(|state| state.term)),
            Key::known(state.map(|state| state.committed)),
        ]
    };

    // The leaders are asked about all groups only if their figures decide the order.
    let needs_all = matches!(listing.sorted_by(), "State" | "Term" | "Committed");
    if !needs_all {
        logs = listing.page(logs, |log| keys(log, None));
    }
    let states = request.handles.log.states(logs.clone(), StartPosition::At(SeekTo::End)).await;
    if needs_all {
        logs = listing.page(logs, |log| keys(log, states.get(log)));
    }

    let rows = html! {
        @for log in &logs {
            tr {
                td {
                    @if let Some((topic, index)) = image.partition_of_group(*log) {
                        (partition_link(request, &topic.name, index))
                    } @else { b { "controller" } }
                }
                td { (leader(request.handles.leader(*log).node)) }
                @if let Some(state) = states.get(log) { (raft(request, state)) }
                @else { td.faint colspan="4" { "No leader is responding." } }
            }
        }
    };
    let (only, label) = if only_unwell { ("", "Show all") } else { ("unwell", "Show only unhealthy") };
    let controls = html! { (filter(request)) (button(&request.with(&[("only", only), ("page", "")]), label)) };
    let body = html! {
        (narrowed(request, "node", "Showing only partitions with a replica on node"))
        div.card { (listing.table("No Raft groups found.", rows)) }
    };
    Ok(Page::live("rafts", "Raft groups", controls, body))
}

fn raft(request: &Request, state: &LogState) -> Html {
    html! {
        td { @if state.asleep { span.faint { "sleeping" } } @else { "awake" } }
        td { span.badges { @for replica in &state.replicas {
            @let name = format!("{} {}", if replica.votes { "node" } else { "learner" }, replica.node);
            @if !request.handles.is_alive(replica.node) { (badge("bad", &format!("{name}: down"))) }
            @else if let Some(lag) = replica.lag {
                (badge(if lag == 0 { "good" } else { "warn" }, &format!("{name}: {}", count(lag))))
            } @else { (badge("warn", &format!("{name}: unknown"))) }
        } } }
        (numbers(&[state.term, state.committed].map(count)))
    }
}

pub async fn operations(request: &Request) -> Result<Page> {
    let overview = Box::pin(automation::overview(request)).await;
    let image = request.handles.image();
    let copies = CopyProgress::measure(&request.handles.cluster, &image).await;
    let body = html! {
        (overview)
        @if image.operations.is_empty() { div.card { p.empty { "No operation has run recently." } } }
        @for one in image.operations.values().rev() { (operation(request, one, copies.bytes_done(&image, one))) }
    };
    Ok(Page::live("operations", "Operations", button("rebalance?step=plan", "Rebalance"), body))
}

fn operation(request: &Request, operation: &Operation, bytes_done: u64) -> Html {
    let Operation { id, total, finished, .. } = *operation;
    let kind = match operation.kind {
        OperationKind::Rebalance => "Rebalance".to_owned(),
        OperationKind::AutomaticRebalance => "Automatic rebalance".to_owned(),
        OperationKind::Repair(node) => format!("Repair of node {node}"),
        OperationKind::Move => "Move".to_owned(),
        OperationKind::Drain(node) => format!("Drain node {node}"),
        OperationKind::Decommission(node) => format!("Decommission node {node}"),
    };
    let state = match operation.state {
        OperationState::Running => badge("ready", "running"),
        OperationState::Paused => badge("warn", "paused"),
        OperationState::Cancelled => badge("plain", "cancelled"),
        OperationState::Finished => badge("good", "finished"),
        OperationState::Failed => badge("bad", "failed"),
    };
    let steer = |page: &str, label| button(&format!("{page}?operation={id}"), label);
    let is_open = !operation.state.is_end();
    let body = html! {
        div.operation {
            (state)
            progress aria-label="Progress" value=(finished) max=(total.max(1)) {}
            span {
                (count(finished)) " of " (count(total)) " partitions"
                @if operation.bytes > 0 { ", " (bytes(bytes_done)) " of " (bytes(operation.bytes)) }
            }
            @if operation.state == OperationState::Running { (steer("pause", "Pause")) }
            @if operation.state == OperationState::Paused { (steer("resume", "Resume")) }
            @if is_open { (steer("cancel", "Cancel")) }
        }
        p.note {
            "Started " (time(operation.started_ms)) ". "
            @if !operation.note.is_empty() { (with_all_links(&request.handles.image(), &sentence(&operation.note))) }
        }
        @if is_open && !operation.moves.is_empty() {
            details { summary { "Next moves" } (moves(request, &mut operation.left().map(|(_, one)| one))) }
        }
        @if operation.state == OperationState::Failed && operation.left().next().is_some() {
            details { summary { "Skipped moves" } (moves(request, &mut operation.left().map(|(_, one)| one))) }
        }
    };
    card(&format!("{id}. {kind}"), body)
}
