//! The card of the automatic repair and balancing: what runs or why it waits, and the pinned partitions.

use maud::{Html, html};
use node_cluster::AutomationStatus;

use crate::references::with_all_links;
use crate::request::Request;
use crate::text::{counted, duration, sentence, url};
use crate::widgets::{badge, button, card, paged, partition_link, table};

pub async fn overview(request: &Request) -> Html {
    let report = request.handles.cluster.automation().report().await;
    let image = request.handles.image();
    let operation = report.operation.and_then(|id| image.operations.get(&id));
    let status = match report.status {
        AutomationStatus::Idle => badge("plain", "idle"),
        AutomationStatus::Waiting => badge("plain", "waiting"),
        AutomationStatus::Blocked => badge("bad", "blocked"),
        AutomationStatus::Running => badge("ready", "running"),
    };

    let body = html! {
        div.operation {
            span.badges {
                @if report.enabled { (badge("good", "enabled")) } @else { (badge("warn", "paused")) }
                (status)
            }
            p { (with_all_links(&image, &sentence(&report.message))) " " (with_all_links(&image, &report.advice)) }
            @if let Some(operation) = operation {
                progress aria-label="Progress" value=(operation.finished) max=(operation.total.max(1)) {}
            }
            @if report.enabled { (button("pause-automation", "Pause automation")) }
            @else { (button("enable-automation", "Enable automation")) }
        }
        p.note {
            "While the automation is enabled, it rebuilds the replicas of a node that has been down for "
            (duration(report.repair_after_ms)) ", and gives a new node its share after "
            (duration(report.rebalance_after_ms)) ". "
            a href=(url("configs", &[("q", ".after.ms")])) { "Change the delays" }
        }
        (pins(request))
    };
    card("Automation", body)
}

/// The list of pinned partitions, which is omitted if there are none.
fn pins(request: &Request) -> Html {
    let pins = request.handles.cluster.automation().pins();
    if pins.is_empty() {
        return html! {};
    }

    let (shown, pager) = paged(request, "pins", pins.len());
    let rows = html! {
        @for (topic, index) in &pins[shown] {
            @let address = url("unpin", &[("topic", topic.as_str()), ("partition", &index.to_string())]);
            tr { td { (partition_link(request, topic, *index)) } td.number { (button(&address, "Unpin")) } }
        }
    };
    html! {
        details open[request.given("pins").is_some()] {
            summary { (counted(pins.len() as u64, "pinned partition")) }
            div.operation.pins {
                p { "Automatic rebalances skip these partitions. A repair still replaces their lost replicas." }
                (button("unpin", "Unpin all"))
            }
            (table(&["Partition", ""], "", rows))
            (pager)
        }
    }
}
