//! The first page: what is wrong and what to do about it, rates, nodes, and the largest backlogs.

use maud::{Markup, html};

use super::connect;
use crate::cluster::{ListenerKind, NodeReport, RAISE_REPLICAS, two_replicas_warning};
use crate::console::failure::Result;
use crate::console::frame::Page;
use crate::console::pictures::history;
use crate::console::request::Request;
use crate::console::text::{bytes, count, counted, duration, known, sentence, url};
use crate::console::widgets::{badge, button, card, lag_cells, link, numbers, paged, queue_link, table};
use crate::monitor::{Finding, Lag, Subject, Survey};

/// The groups and queues that the page lists.
const LARGEST: usize = 5;

pub async fn page(request: &Request) -> Result<Page> {
    let (survey, charts) = tokio::join!(request.monitor.survey(), history(request, Subject::Cluster, "Backlog"));
    let is_empty = request.image().topics.values().all(|topic| topic.name.starts_with("__"));
    let (shown, pager) = paged(request, "page", survey.findings.len());
    let findings = html! { ul.findings { @for one in &survey.findings[shown] { (finding(one)) } } (pager) };
    let body = html! {
        @if survey.findings.is_empty() {
            p.notice.good { b { "All is well." } " Every node serves, and no consumer is behind." }
        } @else { (card("Needs attention", findings)) }
        @if is_empty { (connect::examples(request)) } @else { (charts) }
        (nodes(request, &survey.nodes))
        @if !is_empty { (backlogs(&survey)) }
    };
    let controls = html! { (button("create-topic", "Create topic")) (button("create-queue", "Create queue")) };
    Ok(Page::live("", "Overview", controls, body))
}

fn finding(finding: &Finding) -> Markup {
    let item = |tone: &str, what: String, advice: &str, links: Markup| {
        html! { li class=(tone) { div { b { (what) } p { (advice) } } div.controls { (links) } } }
    };
    let rafts = button("rafts?only=unwell", "Show partitions");
    match finding {
        Finding::NodeDown { node } => {
            let advice = "Start it again, or check the network. It catches up by itself.";
            item("bad", format!("Node {node} is down"), advice, html! {})
        }
        Finding::NodeUnready { node, reason } => {
            item("warn", format!("Node {node} is not ready"), &sentence(reason), rafts)
        }
        Finding::DiskLow { node, advice } => {
            item("bad", format!("The disk of node {node} is nearly full"), advice, button("topics", "Show topics"))
        }
        Finding::NoController => {
            let advice = "Nothing can be created or deleted until a majority of the nodes runs.";
            item("bad", "The controller has no leader".to_owned(), advice, html! {})
        }
        Finding::Leaderless { partitions } => {
            let advice = "Clients wait until a majority of the replicas runs. Start the missing nodes.";
            item("bad", format!("{} without a leader", counted(*partitions, "partition")), advice, rafts)
        }
        Finding::UnderReplicated { partitions } => {
            let advice = "Stop no further node until these replicas are in sync.";
            item("warn", format!("{} with a replica missing", counted(*partitions, "partition")), advice, rafts)
        }
        Finding::TwoReplicas { topics } => {
            let what = format!("{} with two replicas", counted(topics.len() as u64, "topic"));
            let advice = format!("{} {RAISE_REPLICAS}", sentence(&two_replicas_warning(topics)));
            item("warn", what, &advice, button("topics", "Show topics"))
        }
        Finding::Drained { node } => {
            let advice = "It leads nothing and can be stopped. Undrain it after the maintenance.";
            item("plain", format!("Node {node} is drained"), advice, button(&format!("undrain?node={node}"), "Undrain"))
        }
        Finding::GroupBehind { group, lag, slowest } => {
            let what = format!("Group {group} is {} and {} behind", counted(lag.records, "record"), duration(lag.ms));
            let advice = match slowest {
                Some(client) => format!("The slowest consumer is {client}. Check it, or add consumers."),
                None => "No consumer reads these records. Start one, or delete the group.".to_owned(),
            };
            item("warn", what, &advice, button(&url("group", &[("group", group)]), "Show consumers"))
        }
        Finding::DeadLetters { vhost, queue, messages } => {
            let what = format!("Queue {queue} holds {}", counted(*messages, "dead letter"));
            let advice = "See why they died, mend the cause, and send them back.";
            item("warn", what, advice, queue_button(vhost, queue, "See why"))
        }
        Finding::Unacknowledged { vhost, queue, held_ms } => {
            let what = format!("A message of queue {queue} has been unacknowledged for {}", duration(*held_ms));
            let advice = "Check the consumer that holds it. The message returns when that consumer disconnects.";
            item("warn", what, advice, queue_button(vhost, queue, "Show holder"))
        }
        Finding::Unconsumed { vhost, queue, messages } => {
            let what = format!("Queue {queue} has {} and no consumer", counted(*messages, "message"));
            item("plain", what, "Start a consumer, or purge the queue.", queue_button(vhost, queue, "Show queue"))
        }
    }
}

fn queue_button(vhost: &str, queue: &str, label: &str) -> Markup {
    button(&url("queue", &[("vhost", vhost), ("queue", queue)]), label)
}

fn nodes(request: &Request, nodes: &[NodeReport]) -> Markup {
    let rows = html! {
        @for node in nodes {
            @let state = node.state.as_ref();
            @let is_serving = node.duty == "serving";
            tr {
                td.time { b { "Node " (node.id) } @if node.controller { span.faint { " controller" } } }
                td {
                    @if node.alive { (badge(if is_serving { "good" } else { "warn" }, &node.duty)) }
                    @else { (badge("bad", "down")) }
                }
                td.time { (known(request.address(node.id, ListenerKind::Kafka))) }
                td { (known(state.map(|state| state.version.clone()))) }
                (numbers(&[
                    count(node.leads),
                    known(state.and_then(|state| state.disk_used_bytes).map(bytes)),
                    known(state.and_then(|state| state.disk_free_bytes).map(bytes)),
                    known(state.and_then(|state| state.memory_bytes).map(bytes)),
                    known(state.map(|state| duration(state.uptime_ms))),
                ]))
                td.number { @if node.alive && is_serving { a href={ "drain?node=" (node.id) } { "Drain" } } }
            }
        }
    };
    let heads = ["Node", "State", "Kafka", "Version", "#Leads", "#Disk used", "#Disk free", "#Memory", "#Up", ""];
    card("Nodes", table(&heads, "This node has not joined a cluster yet.", rows))
}

fn backlogs(survey: &Survey) -> Markup {
    let groups = html! {
        @for group in survey.groups.iter().take(LARGEST) {
            tr { td { (link("group", &group.group)) } (lag_cells(Lag::of(&group.partitions))) }
        }
    };
    let queues = html! {
        @for (queue, counts) in survey.queues.iter().take(LARGEST) {
            tr { td { (queue_link(queue)) } (numbers(&[counts.ready, counts.unacked].map(count))) }
        }
    };
    html! {
        div.pair {
            (card("Largest lags", table(&["Group", "#Lag", "#Behind"], "There are no consumer groups.", groups)))
            (card("Longest queues", table(&["Queue", "#Ready", "#Unacknowledged"], "There are no queues.", queues)))
        }
    }
}
