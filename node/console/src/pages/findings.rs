//! What needs attention: findings and backlogs, the gravest first, and those of one kind folded into one row.

use maud::{Html, html};
use node_services::monitor::{Backlog, ConsumerKind, Finding, FindingKind, Severity};

use super::consumers;
use crate::names::in_vhost;
use crate::references::with_all_links;
use crate::request::Request;
use crate::text::{count, counted, duration, node_url, sentence, time, url};
use crate::widgets::{badge, button, card, paged};

#[derive(Clone, Copy)]
enum Item<'a> {
    Finding(&'a Finding),
    Backlog(&'a Backlog),
}

struct Words {
    what: String,
    advice: String,
    link: Html,
}

/// Nothing if there are neither findings nor backlogs.
pub fn list(request: &Request, findings: &[Finding], backlogs: &[Backlog]) -> Html {
    let mut items: Vec<Item> = findings.iter().map(Item::Finding).chain(backlogs.iter().map(Item::Backlog)).collect();
    items.sort_by_key(|item| item.kind().severity);
    let Some(gravest) = items.first() else { return html! {} };

    let mut kinds: Vec<Vec<Item>> = Vec::new();
    for item in &items {
        match kinds.iter_mut().find(|alike| alike[0].kind() == item.kind()) {
            Some(alike) => alike.push(*item),
            None => kinds.push(vec![*item]),
        }
    }

    let body = html! {
        p.badges.counts {
            @for alike in items.chunk_by(|one, other| one.kind().severity == other.kind().severity) {
                @let (tone, noun) = look(alike[0].kind());
                (badge(tone, &counted(alike.len() as u64, noun)))
            }
        }
        ul.findings {
            @for alike in &kinds { @if let [one] = alike[..] { (one.row(request)) } @else { (folded(request, alike)) } }
        }
    };
    card(if gravest.kind().severity == Severity::Note { "Notes" } else { "Needs attention" }, body)
}

fn folded(request: &Request, alike: &[Item]) -> Html {
    let kind = alike[0].kind();
    let (tone, noun) = look(kind);
    let title = match (kind.name, kind.severity) {
        ("automation_running", _) => "automatic operations are in progress",
        ("automation_waiting", _) => "automatic operations are waiting",
        ("bound_reached", _) => "queues or cursors have reached a limit",
        ("consumer_behind", Severity::Note) => "consumers are behind and have no members",
        ("consumer_behind", _) => "consumers are behind",
        ("consumer_paused", _) => "consumers are paused and behind",
        ("copy_waiting", _) => "nodes have replicas that wait for disk space",
        ("dead_letters", _) => "queues contain dead letters",
        ("dead_messages", _) => "consumers have dead messages",
        ("lost_messages", _) => "consumers have lost messages",
        ("disk_quota_low", _) => "disk quotas are nearly reached",
        ("disk_quota_reached", _) => "disk quotas are reached",
        ("group_behind", Severity::Note) => "groups are behind and have no consumer",
        ("group_behind", _) => "groups are behind",
        ("ineffective_rule", _) => "notes about rules that may have no effect",
        ("limit_near", _) => "limits are nearly reached",
        ("long_transaction", _) => "long-running transactions are blocking consumers",
        ("memory_short", _) => "shares of the nodes' memory are short",
        ("migration_running", _) => "migrations are in progress",
        ("migration_stopped", _) => "problems are blocking a migration",
        ("migration_unattended", _) => "migrations are not reporting",
        ("issuer_unreachable", _) => "key sets of OAuth issuers cannot be fetched",
        ("issuers_differ", _) => "OAuth issuers have different settings on different nodes",
        ("migration_writes_refused", _) => "migrations have rejected writes",
        ("share_group_blocked", _) => "partitions cannot deliver records to a share group",
        ("unacknowledged", _) => "queues have a message that has been unacknowledged for a long time",
        ("unconsumed", _) => "queues have messages and no consumer",
        ("node_down", _) => "nodes are down",
        ("node_failed", _) => "nodes have failed",
        ("node_slow", _) => "nodes are slow",
        ("node_unready", _) => "nodes are not ready",
        ("repair_blocked", _) => "automatic repairs are blocked",
        ("replica_damaged", _) => "replicas are damaged",
        ("rack_holds_majority", _) => "racks are single points of failure",
        (other, _) => &format!("findings: {}", other.replace('_', " ")),
    };

    let name = format!("{noun}-{}", kind.name);
    let (shown, pager) = paged(request, &name, alike.len());
    html! {
        li class={ (tone) " folded" } id=(name) {
            details open[kind.severity == Severity::Problem || request.given(&name).is_some()] {
                summary { b { (count(alike.len())) " " (title) } }
                ul { @for item in &alike[shown] { (item.row(request)) } }
                (pager)
            }
        }
    }
}

/// The tone and the noun of a kind's severity.
fn look(kind: FindingKind) -> (&'static str, &'static str) {
    match kind.severity {
        Severity::Problem => ("bad", "problem"),
        Severity::Warning => ("warn", "warning"),
        Severity::Note => ("plain", "note"),
    }
}

impl Item<'_> {
    fn kind(self) -> FindingKind {
        match self {
            Self::Finding(finding) => finding.kind(),
            Self::Backlog(backlog) => backlog.kind(),
        }
    }

    fn row(self, request: &Request) -> Html {
        let Words { what, advice, link } = match self {
            Self::Finding(one) => finding(one),
            Self::Backlog(one) => {
                let words = backlog(one);
                Words { advice: format!("{} {}", words.advice, one.runbook_reference()), ..words }
            }
        };
        let image = request.handles.image();
        html! {
            li class=(look(self.kind()).0) {
                div { b { (with_all_links(&image, &what)) } p { (with_all_links(&image, &advice)) } }
                div.controls { (link) }
            }
        }
    }
}

fn finding(finding: &Finding) -> Words {
    let link = match finding {
        Finding::NodeUnready { .. } | Finding::Leaderless { .. } | Finding::UnderReplicated { .. } => {
            button("rafts?only=unwell", "Show partitions")
        }
        Finding::DiskQuotaReached { .. } | Finding::DiskQuotaLow { .. } => button("vhosts", "Show disk quotas"),
        Finding::DiskLow { .. } => button("topics?sort=-Size", "Show topics"),
        Finding::TwoReplicas { .. } | Finding::OneReplica { .. } => button("topics?sort=Replicas", "Show topics"),
        Finding::LongTransaction { .. } => button("transactions?sort=-Age", "Show transactions"),
        Finding::Drained { node } => button(&node_url("undrain", node), "Undrain"),
        _ => html! { @if let Some(node) = finding.node() { (button(&node_url("node", node), "Show node")) } },
    };
    Words { what: sentence(&finding.what()).trim_end_matches('.').to_owned(), advice: finding.advice(), link }
}

fn backlog(backlog: &Backlog) -> Words {
    let to_queue =
        |vhost: &str, queue: &str, label| button(&url("queue", &[("vhost", vhost), ("queue", queue)]), label);
    match backlog {
        Backlog::GroupBehind { group, lag, slowest } => Words {
            what: format!("Group {group} is {} and {} behind", counted(lag.records, "record"), duration(lag.ms)),
            advice: match slowest {
                Some(client) => format!("The slowest consumer is {client}. Check that consumer, or add consumers."),
                None => "No consumer is reading these records. Start a consumer, or delete the group.".to_owned(),
            },
            link: button(&url("group", &[("group", group)]), "Show consumers"),
        },
        Backlog::DeadLetters { vhost, queue, messages } => Words {
            what: format!("Queue {} contains {}", in_vhost(queue, vhost), counted(*messages, "dead letter")),
            advice: "Check why the messages were dead-lettered, fix the cause, and redrive them.".to_owned(),
            link: to_queue(vhost, queue, "See why"),
        },
        Backlog::DeadMessages { unprocessed } | Backlog::LostMessages { unprocessed } => {
            let (what, advice) = backlog.loss().unwrap_or_default();
            let address = consumers::address(&unprocessed.consumer, unprocessed.consumer_kind, Some(&unprocessed.log));
            let what = sentence(&what).trim_end_matches('.').to_owned();
            Words { what, advice: advice.to_owned(), link: button(&address, "Show consumer") }
        }
        Backlog::Unacknowledged { vhost, queue, held_ms } => Words {
            what: format!(
                "A message in queue {} has been unacknowledged for {}",
                in_vhost(queue, vhost),
                duration(*held_ms)
            ),
            advice:
                "Check the consumer that received the message. The message is requeued when that consumer disconnects."
                    .to_owned(),
            link: to_queue(vhost, queue, "Show consumer"),
        },
        Backlog::Unconsumed { vhost, queue, messages } => Words {
            what: format!("Queue {} has {} and no consumer", in_vhost(queue, vhost), counted(*messages, "message")),
            advice: "Start a consumer, or purge the queue.".to_owned(),
            link: to_queue(vhost, queue, "Show queue"),
        },
        Backlog::ConsumerBehind { consumer, consumer_kind, log, lag, members } => {
            let of_log = if *consumer_kind == ConsumerKind::Queue { String::new() } else { format!(" of {log}") };
            let amount = format!("{} and {}", counted(lag.records, "message"), duration(lag.ms));
            let subject = in_vhost(format!("{consumer_kind} {consumer}{of_log}"), &log.vhost);
            let what = sentence(&format!("{subject} is {amount} behind"));
            let advice = match members {
                0 => "No client is reading these messages. Start a client, or delete the consumer.",
                _ => "Check that the clients are running and acknowledging messages, or add clients.",
            };
            Words {
                what: what.trim_end_matches('.').to_owned(),
                advice: advice.to_owned(),
                link: button(&consumers::address(consumer, *consumer_kind, Some(log)), "Show consumer"),
            }
        }
        Backlog::ConsumerPaused { consumer, log, lag, until_ms } => Words {
            what: format!(
                "JetStream consumer {consumer} of {} is paused and is {} behind",
                in_vhost(log, &log.vhost),
                counted(lag.records, "message")
            ),
            advice: format!("The pause ends at {} UTC, or when a NATS client resumes the consumer.", time(*until_ms)),
            link: button(&consumers::address(consumer, ConsumerKind::JetstreamConsumer, Some(log)), "Show consumer"),
        },
    }
}
