//! The first page: what is wrong and what to do about it, rates, nodes, and the largest backlogs.

use maud::{Html, html};
use node_services::monitor::{Backlog, ChartTarget, ConsumerList, Finding, Severity, archive_lines};

use super::{connect, consumers, findings, nodes};
use crate::failure::Result;
use crate::frame::Page;
use crate::pictures::history;
use crate::request::Request;
use crate::text::{bytes, count, counted, known};
use crate::widgets::{button, card, fields, table};

/// The consumers that the page lists.
const LARGEST: usize = 10;

pub async fn page(request: &Request) -> Result<Page> {
    let (survey, charts, strings, archive) = tokio::join!(
        request.handles.monitor.survey(&request.caller),
        history(request, ChartTarget::Cluster, "Backlog"),
        Box::pin(strings(request)),
        Box::pin(request.handles.archiver.status()),
    );
    let is_empty = request.handles.image().topics.values().all(|topic| topic.name.starts_with("__"));
    let body = html! {
        (verdict(&survey.findings, &survey.backlogs, &survey.consumers))
        (findings::list(request, &survey.findings, &survey.backlogs))
        @if is_empty { (connect::examples(request)) } @else { (charts) }
        (nodes::table(request, &survey.nodes))
        @if !is_empty { (backlogs(&survey.consumers)) }
        (strings)
        @if archive.enabled { (card("Archive", fields(&archive_lines(&archive)))) }
    };
    let controls = html! { (button("create-topic", "Create topic")) (button("create-queue", "Create queue")) };
    Ok(Page::live("", "Overview", controls, body))
}

/// Empty until the first string is set.
async fn strings(request: &Request) -> Html {
    let Some(state) = request.handles.queues.streams().strings_state().await.transpose() else { return html! {} };
    let state = state.ok();
    let body = html! {
        @if state.is_some_and(|state| state.is_restoring) {
            p.notice.plain { "Redis strings cannot be written until the restore has finished." }
        }
        (fields(&[
            ("keys", known(state.map(|state| count(state.keys)))),
            ("size", known(state.map(|state| bytes(state.bytes)))),
            ("share of limit used", known(state.map(|state| format!("{}%", state.percent)))),
        ]))
    };
    card("Redis strings", body)
}

/// Empty if there is a problem or a warning. A note can be about a drained node or an idle consumer, and a consumer
/// whose lag is unknown may be behind.
fn verdict(findings: &[Finding], backlogs: &[Backlog], all: &ConsumerList) -> Html {
    let mut kinds = findings.iter().map(Finding::kind).chain(backlogs.iter().map(Backlog::kind));
    if kinds.any(|kind| kind.severity != Severity::Note) {
        return html! {};
    }

    let has_notes = !findings.is_empty() || !backlogs.is_empty();
    let is_known = all.lacks.is_empty() && all.rows.iter().all(|row| row.ephemeral || !row.lag().partial);
    html! {
        @if is_known {
            p.notice.good {
                b { "The cluster is healthy." }
                @if !has_notes { " All nodes are in service, and no consumer is behind." }
            }
        } @else {
            p.notice.plain { @if !has_notes { "All nodes are in service. " } "The lag of some consumers is unknown." }
        }
    }
}

fn backlogs(all: &ConsumerList) -> Html {
    let lasting = || all.rows.iter().filter(|row| !row.ephemeral);
    let behind = lasting().filter(|row| row.lag().is_slow()).count();
    let rows = html! {
        @for row in lasting().take(LARGEST) { tr { (consumers::cells(row)) (consumers::log_cell(row)) } }
    };
    let empty = if all.lacks.is_empty() { "There are no groups, queues or cursors." } else { "?" };
    let body = html! {
        (table(&["Consumer", "#Lag", "#Behind", "Kind", "Reads from"], empty, rows))
        p.note {
            a href="consumers" { (counted(all.rows.len() as u64, "consumer")) }
            @if behind > 0 { ", " (count(behind)) " of them behind by a minute or more" }
            "."
        }
    };
    html! { (consumers::notices(&all.lacks)) (card("Largest backlogs", body)) }
}
