//! A consumer group: offsets, the course of the lag, how partitions are shared, and who owns each. A share group has
//! a cursor in each partition instead of an owner.

use maud::{Html, html};
use model::PartitionIndex;
use model::config::share::DEAD_LETTER_TOPIC;
use node_delivery::NamedCursorReport;
use node_groups::{ConsumerGroup, PartitionLag};
use node_services::monitor::{ChartTarget, Lag, lags_by_member};

use crate::failure::Result;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::names::{listed_name, partition_in_words, topic_in_words};
use crate::pictures::history;
use crate::request::Request;
use crate::settings;
use crate::text::{count, cursor_url, known, lag_records, lag_time, optional, rate, record_url, url};
use crate::widgets::{
    ROWS, badge, button, card, fields, figures, incomplete, lag_cells, numbers, partition_link, spaced, topic_link,
};

/// The style sheet has this many colours for members.
const COLOURS: usize = 6;

pub async fn one(request: &Request) -> Result<Page> {
    let group = request.group().await?;
    let charts = history(request, ChartTarget::Group(group.group.clone()), "Lag").await;
    let lag = Lag::of(&group.partitions);
    let (members, partitions) = if group.is_share() {
        (share_members(request, &group), Box::pin(share_cursors(request, &group)).await)
    } else {
        (members(request, &group), partitions(request, &group))
    };
    let kind = if group.is_share() { "Share group" } else { "Consumer group" };
    let body = html! {
        (figures(&[
            ("Lag", lag_records(lag)),
            ("Behind", lag_time(lag)),
            ("Trend", trend(&group.partitions)),
            ("Members", count(group.members.len())),
            ("State", group.state.trim_end_matches("Rebalance").to_owned()),
            ("Kind", kind.to_owned()),
        ]))
        (charts)
        (members)
        (partitions)
        @if group.is_share() { (share_configs(request, &group)) }
    };
    let actions = [("rebalance-group", "Rebalance"), ("reset-group", "Reset offsets"), ("delete-group", "Delete")];
    let offered = actions.into_iter().filter(|(page, _)| !group.is_share() || *page != "rebalance-group");
    let controls = html! { @for (page, label) in offered { (button(&url(page, &[("group", &group.group)]), label)) } };
    Ok(Page::live("groups", &group.group, controls, body))
}

fn members(request: &Request, group: &ConsumerGroup) -> Html {
    let lags = lags_by_member(group);
    let worst = lags.iter().map(|(_, lag)| *lag).max().filter(|lag| lag.is_slow());
    let mut listing = Listing::new(request, "members", ["Client", "#Lag", "#Behind", "Partitions", "Host"]);
    let lags = listing.page(lags.into_iter().enumerate(), |(_, (member, lag))| {
        let [records, age] = Key::lag(*lag);
        [Key::text(&member.client_id), records, age, Key::number(member.partitions), Key::text(&member.host)]
    });

    let rows = html! {
        @for (index, (member, lag)) in lags {
            tr {
                td { (owner(group, index)) @if worst == Some(lag) { " " (badge("warn", "slowest")) } }
                (lag_cells(lag))
                td { span.badges {
                    @for row in group.partitions.iter().filter(|row| row.owner.as_ref() == Some(&member.id)).take(ROWS) {
                        @let topic = topic_in_words(&request.handles.image(), &row.topic);
                        span class={ "badge colour" (index % COLOURS) } title=(topic) { (row.partition) }
                    }
                    @if member.partitions > ROWS { "and " (member.partitions - ROWS) " more" }
                } }
                td { (member.host.trim_start_matches('/')) }
            }
        }
    };
    card("Members", listing.table("The group has no members.", rows))
}

fn partitions(request: &Request, group: &ConsumerGroup) -> Html {
    let largest = group.partitions.iter().filter_map(|row| row.lag).max().unwrap_or(0).max(1);
    let member = |row: &PartitionLag| group.members.iter().position(|member| row.owner.as_ref() == Some(&member.id));
    let mut listing =
        Listing::new(request, "page", ["Partition", "#Lag", "#Behind", "Owner", "#Committed", "#End", "", ""]);
    let partitions = listing.page(&group.partitions, |row| {
        let name = Key::text(&format!("{} {:010}", listed_name(&request.handles.image(), &row.topic), row.partition));
        let [records, age] = Key::lag(Lag::of(std::slice::from_ref(*row)));
        let owner = member(row).map_or(Key::Unknown, |index| Key::text(&group.members[index].client_id));
        [name, records, age, owner, Key::known(row.committed), Key::known(row.end), Key::Unknown, Key::Unknown]
    });

    let rows = html! {
        @for row in partitions {
            tr {
                td { (partition_link(request, &row.topic, PartitionIndex(row.partition))) }
                (lag_cells(Lag::of(std::slice::from_ref(row))))
                td { @if let Some(index) = member(row) { (owner(group, index)) } @else { span.faint { "unassigned" } } }
                (numbers(&[optional(row.committed.map(count)), known(row.end.map(count))]))
                @if let (Some(lag), Some(end)) = (row.lag, row.end) {
                    td { progress aria-label="Lag relative to the largest lag" value=(lag) max=(largest) {} }
                    td.number {
                        @if lag > 0 { a href=(record_url(&row.topic, row.partition, end - lag)) { "Next record" } }
                    }
                } @else { td.faint colspan="2" { "The leader is not responding." } }
            }
        }
    };
    card("Partitions", listing.table("The group reads no partitions.", rows))
}

fn share_members(request: &Request, group: &ConsumerGroup) -> Html {
    let mut listing = Listing::new(request, "members", ["Client", "#Partitions", "Host"]);
    let members = listing.page(group.members.iter().enumerate(), |(_, member)| {
        [Key::text(&member.client_id), Key::number(member.partitions), Key::text(&member.host)]
    });
    let rows = html! {
        @for (index, member) in members {
            tr {
                td { (owner(group, index)) }
                (numbers(&[count(member.partitions)]))
                td { (member.host.trim_start_matches('/')) }
            }
        }
    };
    card("Members", listing.table("The group has no members.", rows))
}

/// The page of each cursor shows its records, and redrives the dead ones.
async fn share_cursors(request: &Request, group: &ConsumerGroup) -> Html {
    let all = request.handles.queues.delivery().reports().gather_cursors(&request.caller, None).await;
    let counts = |cursor: &NamedCursorReport| {
        [cursor.figures.map(|it| it.pending), cursor.figures.map(|it| it.dead), cursor.figures.map(|it| it.lost)]
    };
    let mut listing = Listing::new(request, "page", ["Partition", "#Lag", "#Behind", "#Pending", "#Dead", "#Lost"]);
    let cursors = listing.page(all.rows.iter().filter(|it| it.share && it.name == group.group), |cursor| {
        let [records, age] = Key::lag(Lag::of_cursor(cursor));
        let [pending, dead, lost] = counts(cursor).map(Key::known);
        [Key::text(&format!("{} {:010}", cursor.stream, cursor.partition)), records, age, pending, dead, lost]
    });
    let rows = html! {
        @for cursor in cursors {
            @let partition = partition_in_words(&request.handles.image(), &cursor.topic, cursor.partition);
            tr {
                td { a.name href=(cursor_url("cursor", cursor)) { (partition) } }
                (lag_cells(Lag::of_cursor(cursor)))
                (numbers(&counts(cursor).map(|number| known(number.map(count)))))
            }
        }
    };
    html! {
        (incomplete(all.lacks.as_deref()))
        (card("Partitions", listing.table("The group has not fetched from any partition.", rows)))
    }
}

fn share_configs(request: &Request, group: &ConsumerGroup) -> Html {
    let Some(configs) = request.handles.shares.group_configs(&request.caller, &group.group) else { return html! {} };
    let dead_letter_topic = configs.get(DEAD_LETTER_TOPIC).filter(|topic| !topic.is_empty());
    let mut rows = Vec::new();
    for (name, value) in &configs {
        rows.push((name.clone(), optional((!value.is_empty()).then(|| settings::config(name, value)))));
    }
    let body = html! {
        dl.fields {
            dt { "Dead-letter topic" }
            dd { @if let Some(topic) = dead_letter_topic { (topic_link(request, topic)) } @else { "none" } }
        }
        (fields(&rows))
    };
    card("Configs", body)
}

fn owner(group: &ConsumerGroup, index: usize) -> Html {
    let member = &group.members[index];
    html! { span class={ "member colour" (index % COLOURS) } title=(member.id) { (spaced(&member.client_id)) } }
}

fn growth(rows: &[PartitionLag]) -> Option<f64> {
    rows.iter().map(|row| row.growth_per_second).sum()
}

fn trend(rows: &[PartitionLag]) -> String {
    known(growth(rows).map(|growth| match growth {
        0.05.. => format!("↑ {}/s", rate(growth)),
        ..-0.05 => format!("↓ {}/s", rate(-growth)),
        _ => "steady".to_owned(),
    }))
}
