//! Kafka's transactions, and the partitions in which they hold readers up.

use maud::{Html, html};
use model::PartitionIndex;
use model::controller::Topic;
use node_groups::{TransactionFilter, TransactionReport};
use node_services::monitor::HeldPartition;

use crate::failure::Result;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::names::listed_name;
use crate::request::Request;
use crate::text::{count, duration, known, optional, sentence, url};
use crate::widgets::{badge, button, card, filter, incomplete, numbers, partition_link, spaced};

pub async fn list(request: &Request) -> Result<Page> {
    let (which, switch) = match request.given("all") {
        Some(_) => (TransactionFilter::All, button(&request.with(&[("all", "")]), "Show only unfinished")),
        None => (TransactionFilter::Unfinished, button(&request.with(&[("all", "1")]), "Show all")),
    };
    let (mut transactions, mut held) =
        tokio::join!(request.handles.groups.transactions(which), request.handles.monitor.held_partitions(None));
    let matches = request.filter();
    let image = request.handles.image();
    let is_wanted = |topic: &str| matches(topic) || matches(listed_name(&image, topic));
    transactions.rows.retain(|it| matches(&it.id) || it.partitions.iter().any(|partition| is_wanted(&partition.topic)));
    held.rows.retain(|it| is_wanted(&it.log.topic) || matches(it.transactional_id.as_deref().unwrap_or_default()));

    let body = html! {
        (incomplete(transactions.lacks.as_deref().or(held.lacks.as_deref())))
        (card("Transactions", transaction_table(request, &transactions.rows)))
        (card("Partitions blocked by open transactions", held_table(request, &held.rows)))
    };
    Ok(Page::live("transactions", "Transactions", html! { (filter(request)) (switch) }, body))
}

fn transaction_table(request: &Request, transactions: &[TransactionReport]) -> Html {
    const PARTITION_LINKS_MAX: usize = 10;
    let heads = ["Transactional id", "State", "#Age", "#Timeout", "#Partitions", "#Groups", ""];
    let mut listing = Listing::new(request, "page", heads);
    let transactions = listing.page(transactions, |it| {
        let [partitions, groups] = [it.partitions.len(), it.groups.len()].map(Key::number);
        let timeout = Key::number(it.timeout_ms);
        [Key::text(&it.id), Key::text(&it.state), Key::known(it.age_ms), timeout, partitions, groups, Key::Unknown]
    });

    let rows = html! {
        @for it in transactions {
            @let is_open = it.state == "Ongoing";
            tr {
                td.name { (spaced(&it.id)) }
                td {
                    (badge(if is_open { "good" } else { "plain" }, &it.state))
                    @if !is_open {
                        @for one in it.partitions.iter().take(PARTITION_LINKS_MAX) {
                            " " (partition_link(request, &one.topic, PartitionIndex(one.partition)))
                        }
                    }
                }
                (numbers(&[
                    optional(it.age_ms.map(|ms| duration(ms.unsigned_abs()))),
                    duration(it.timeout_ms.unsigned_abs().into()),
                    count(it.partitions.len()),
                    count(it.groups.len()),
                ]))
                td { @if is_open { (button(&url("abort-transaction", &[("transaction", &it.id)]), "Abort")) } }
            }
        }
    };
    listing.table("No transactions found.", rows)
}

fn held_table(request: &Request, held: &[HeldPartition]) -> Html {
    let heads = ["Partition", "Oldest transaction", "#Age", "#Last stable offset", "#Records", "#Open"];
    let mut listing = Listing::new(request, "held", heads);
    let held = listing.page(held, |it| {
        [
            Key::text(&it.log.name),
            it.transactional_id.as_deref().map_or(Key::Unknown, Key::text),
            Key::number(it.age_ms),
            Key::number(it.last_stable_offset),
            Key::number(it.records),
            Key::number(it.open),
        ]
    });

    let rows = html! {
        @for it in held {
            tr {
                td { (partition_link(request, &it.log.topic, PartitionIndex(it.log.partition.unwrap_or(0)))) }
                td.name { (spaced(&known(it.transactional_id.clone()))) }
                (numbers(&[duration(it.age_ms), count(it.last_stable_offset), count(it.records), count(it.open)]))
            }
        }
    };
    listing.table("No partition has an open transaction.", rows)
}

/// Names the oldest transaction that holds up the readers of a topic. Most end within moments, and would only make the
/// page jump.
pub async fn notice(request: &Request, topic: &Topic) -> Html {
    const AGE_MS_MIN: u64 = 5_000;
    let held = request.handles.monitor.held_partitions(Some(topic)).await.rows;
    html! {
        @if let Some(oldest) = held.first().filter(|oldest| oldest.age_ms >= AGE_MS_MIN) {
            p.notice.plain {
                (sentence(&oldest.to_string())) " "
                a href=(url("transactions", &[("q", &topic.name)])) { "Show transactions" }
            }
        }
    }
}
