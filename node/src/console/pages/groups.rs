//! Consumer groups: offsets, the course of the lag, how partitions are shared, and who owns each.

use maud::{Markup, html};

use crate::base::Gathered;
use crate::console::failure::Result;
use crate::console::frame::Page;
use crate::console::pictures::history;
use crate::console::request::Request;
use crate::console::text::{count, known, lag_records, lag_time, optional, rate, record_url, url};
use crate::console::widgets::{
    ROWS, badge, button, card, figures, filter, incomplete, lag_cells, link, numbers, paged, table,
};
use crate::groups::{ConsumerGroup, PartitionLag};
use crate::monitor::{Lag, Subject, lags_by_member};

/// The style sheet has this many colours for members.
const COLOURS: usize = 6;

pub async fn list(request: &Request) -> Result<Page> {
    let Gathered { rows: mut groups, lacks } = request.groups.gather_groups().await;
    let matches = request.filter();
    groups.retain(|group| matches(&group.group));
    let (shown, pager) = paged(request, "page", groups.len());
    let rows = html! {
        @for group in &groups[shown] {
            tr {
                td { (link("group", &group.group)) }
                td { (badge(if group.state == "Stable" { "good" } else { "plain" }, &group.state)) }
                (numbers(&[group.members.len(), group.partitions.len()].map(count)))
                (lag_cells(Lag::of(&group.partitions)))
                (numbers(&[trend(&group.partitions)]))
            }
        }
    };
    let heads = ["Group", "State", "#Members", "#Partitions", "#Lag", "#Behind", "#Trend"];
    let body = html! {
        (incomplete(lacks.as_deref()))
        div.card { (table(&heads, "No consumer groups found.", rows)) (pager) }
    };
    Ok(Page::live("groups", "Consumer groups", filter(request), body))
}

pub async fn one(request: &Request) -> Result<Page> {
    let group = request.group().await?;
    let charts = history(request, Subject::Group(group.group.clone()), "Lag").await;
    let lag = Lag::of(&group.partitions);
    let body = html! {
        (figures(&[
            ("Lag", lag_records(lag)),
            ("Behind", lag_time(lag)),
            ("Trend", trend(&group.partitions)),
            ("Members", count(group.members.len())),
            ("State", group.state.trim_end_matches("Rebalance").to_owned()),
        ]))
        (charts)
        (members(request, &group))
        (partitions(request, &group))
    };
    let actions = [("rebalance-group", "Rebalance"), ("reset-group", "Reset offsets"), ("delete-group", "Delete")];
    let controls = html! { @for (page, label) in actions { (button(&url(page, &[("group", &group.group)]), label)) } };
    Ok(Page::live("groups", &group.group, controls, body))
}

fn members(request: &Request, group: &ConsumerGroup) -> Markup {
    let lags = lags_by_member(group);
    let worst = lags.iter().map(|(_, lag)| *lag).max().filter(|lag| lag.is_slow());
    let (shown, pager) = paged(request, "members", lags.len());
    let rows = html! {
        @for (index, (member, lag)) in shown.clone().zip(&lags[shown]) {
            tr {
                td { (owner(group, index)) @if worst == Some(*lag) { " " (badge("warn", "slowest")) } }
                td { (member.host.trim_start_matches('/')) }
                td { span.badges {
                    @for row in group.partitions.iter().filter(|row| row.owner.as_ref() == Some(&member.id)).take(ROWS) {
                        span class={ "badge colour" (index % COLOURS) } title=(row.topic) { (row.partition) }
                    }
                    @if member.partitions > ROWS { "and " (member.partitions - ROWS) " more" }
                } }
                (lag_cells(*lag))
            }
        }
    };
    let heads = ["Client", "Host", "Partitions", "#Lag", "#Behind"];
    card("Members", html! { (table(&heads, "The group has no members.", rows)) (pager) })
}

fn partitions(request: &Request, group: &ConsumerGroup) -> Markup {
    let largest = group.partitions.iter().filter_map(|row| row.lag).max().unwrap_or(0).max(1);
    let (shown, pager) = paged(request, "page", group.partitions.len());
    let rows = html! {
        @for row in &group.partitions[shown] {
            @let member = group.members.iter().position(|member| row.owner.as_ref() == Some(&member.id));
            tr {
                td { (link("topic", &row.topic)) "-" (row.partition) }
                td { @if let Some(index) = member { (owner(group, index)) } @else { span.faint { "nobody" } } }
                (numbers(&[optional(row.committed.map(count)), known(row.end.map(count))]))
                (lag_cells(Lag::of(std::slice::from_ref(row))))
                @if let (Some(lag), Some(end)) = (row.lag, row.end) {
                    td { progress aria-label="Lag beside the largest" value=(lag) max=(largest) {} }
                    td.number {
                        @if lag > 0 { a href=(record_url(&row.topic, row.partition, end - lag)) { "Next record" } }
                    }
                } @else { td.faint colspan="2" { "The leader does not answer." } }
            }
        }
    };
    let heads = ["Partition", "Owner", "#Committed", "#End", "#Lag", "#Behind", "", ""];
    card("Partitions", html! { (table(&heads, "The group reads no partitions.", rows)) (pager) })
}

fn owner(group: &ConsumerGroup, index: usize) -> Markup {
    let member = &group.members[index];
    html! { span class={ "member colour" (index % COLOURS) } title=(member.id) { (member.client_id) } }
}

fn trend(rows: &[PartitionLag]) -> String {
    known(rows.iter().map(|row| row.growth_per_second).sum::<Option<f64>>().map(|growth| match growth {
        0.05.. => format!("↑ {}/s", rate(growth)),
        ..-0.05 => format!("↓ {}/s", rate(-growth)),
        _ => "steady".to_owned(),
    }))
}
