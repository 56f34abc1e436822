//! The first page: what is wrong and what to do about it, rates, nodes, and the largest backlogs.

use maud::{Markup, html};

use super::connect;
use crate::cluster::{ListenerKind, NodeReport};
use crate::console::failure::Result;
use crate::console::frame::Page;
use crate::console::pictures::history;
use crate::console::request::Request;
use crate::console::text::{bytes, count, counted, duration, known, sentence, url};
use crate::console::widgets::{badge, button, card, incomplete, lag_cells, link, numbers, paged, queue_link, table};
use crate::monitor::{Backlog, Finding, Lag, Severity, Subject, Survey};

/// The groups and queues that the page lists.
const LARGEST: usize = 5;

pub async fn page(request: &Request) -> Result<Page> {
    let (survey, charts) = tokio::join!(request.monitor.survey(), history(request, Subject::Cluster, "Backlog"));
    let is_empty = request.image().topics.values().all(|topic| topic.name.starts_with("__"));
    let items: Vec<Markup> = survey.findings.iter().map(finding).chain(survey.backlogs.iter().map(backlog)).collect();
    let (shown, pager) = paged(request, "page", items.len());
    let findings = html! { ul.findings { @for one in &items[shown] { (one) } } (pager) };
    let body = html! {
        @if items.is_empty() {
            p.notice.good { b { "All is well." } " Every node serves, and no consumer is behind." }
        } @else { (card("Needs attention", findings)) }
        @if is_empty { (connect::examples(request)) } @else { (charts) }
        (nodes(request, &survey.nodes))
        @if !is_empty { (backlogs(&survey)) }
    };
    let controls = html! { (button("create-topic", "Create topic")) (button("create-queue", "Create queue")) };
    Ok(Page::live("", "Overview", controls, body))
}

fn item(tone: &str, what: String, advice: &str, links: Markup) -> Markup {
    html! { li class=(tone) { div { b { (what) } p { (advice) } } div.controls { (links) } } }
}

fn finding(finding: &Finding) -> Markup {
    let tone = match finding.kind().severity {
        Severity::Problem => "bad",
        Severity::Warning => "warn",
        Severity::Note => "plain",
    };
    let links = match finding {
        Finding::NodeUnready { .. } | Finding::Leaderless { .. } | Finding::UnderReplicated { .. } => {
            button("rafts?only=unwell", "Show partitions")
        }
        Finding::DiskLow { .. } | Finding::TwoReplicas { .. } | Finding::OneReplica { .. } => {
            button("topics", "Show topics")
        }
        Finding::Drained { node } => button(&format!("undrain?node={node}"), "Undrain"),
        _ => html! {},
    };
    item(tone, sentence(&finding.what()).trim_end_matches('.').to_owned(), &finding.advice(), links)
}

fn backlog(backlog: &Backlog) -> Markup {
    match backlog {
        Backlog::GroupBehind { group, lag, slowest } => {
            let what = format!("Group {group} is {} and {} behind", counted(lag.records, "record"), duration(lag.ms));
            let advice = match slowest {
                Some(client) => format!("The slowest consumer is {client}. Check it, or add consumers."),
                None => "No consumer reads these records. Start one, or delete the group.".to_owned(),
            };
            item("warn", what, &advice, button(&url("group", &[("group", group)]), "Show consumers"))
        }
        Backlog::DeadLetters { vhost, queue, messages } => {
            let what = format!("Queue {queue} holds {}", counted(*messages, "dead letter"));
            let advice = "See why they died, mend the cause, and send them back.";
            item("warn", what, advice, queue_button(vhost, queue, "See why"))
        }
        Backlog::Unacknowledged { vhost, queue, held_ms } => {
            let what = format!("A message of queue {queue} has been unacknowledged for {}", duration(*held_ms));
            let advice = "Check the consumer that holds it. The message returns when that consumer disconnects.";
            item("warn", what, advice, queue_button(vhost, queue, "Show holder"))
        }
        Backlog::Unconsumed { vhost, queue, messages } => {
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
        @for group in survey.groups.rows.iter().take(LARGEST) {
            tr { td { (link("group", &group.group)) } (lag_cells(Lag::of(&group.partitions))) }
        }
    };
    let queues = html! {
        @for (queue, counts) in survey.queues.rows.iter().take(LARGEST) {
            tr { td { (queue_link(queue)) } (numbers(&[counts.ready, counts.unacked].map(count))) }
        }
    };
    let no_groups = if survey.groups.lacks.is_some() { "?" } else { "There are no consumer groups." };
    let no_queues = if survey.queues.lacks.is_some() { "?" } else { "There are no queues." };
    html! {
        (incomplete(survey.groups.lacks.as_deref()))
        (incomplete(survey.queues.lacks.as_deref()))
        div.pair {
            (card("Largest lags", table(&["Group", "#Lag", "#Behind"], no_groups, groups)))
            (card("Longest queues", table(&["Queue", "#Ready", "#Unacknowledged"], no_queues, queues)))
        }
    }
}
