//! The first page: what is wrong and what to do about it, rates, nodes, and the largest backlogs.

use maud::{Markup, html};
use node_core::monitor::{ChartTarget, Lag, Survey};

use super::{connect, findings, nodes};
use crate::failure::Result;
use crate::frame::Page;
use crate::pictures::history;
use crate::request::Request;
use crate::text::count;
use crate::widgets::{button, card, incomplete, lag_cells, link, numbers, queue_link, table};

/// The groups and queues that the page lists.
const LARGEST: usize = 5;

pub async fn page(request: &Request) -> Result<Page> {
    let (survey, charts) =
        tokio::join!(request.rooms.monitor.survey(), history(request, ChartTarget::Cluster, "Backlog"));
    let is_empty = request.rooms.image().topics.values().all(|topic| topic.name.starts_with("__"));
    let body = html! {
        @if survey.findings.is_empty() && survey.backlogs.is_empty() {
            p.notice.good { b { "All is well." } " Every node serves, and no consumer is behind." }
        }
        (findings::list(request, &survey.findings, &survey.backlogs))
        @if is_empty { (connect::examples(request)) } @else { (charts) }
        (nodes::table(request, &survey.nodes))
        @if !is_empty { (backlogs(&survey)) }
    };
    let controls = html! { (button("create-topic", "Create topic")) (button("create-queue", "Create queue")) };
    Ok(Page::live("", "Overview", controls, body))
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
