//! Charts of a history, the strip of a cursor, the picture of bindings, and the bars of a rebalance plan.

use maud::{Html, html};
use model::balance::{Load, Plan};
use model::exchange::{Binding, Destination};
use node_queues::{QueueCursorView, StateCounts};
use node_services::monitor::{ChartTarget, Point, Span};
use sha2::{Digest, Sha256};

use super::names::partition_in_words;
use super::request::Request;
use super::text::{at_least, bytes, count, counted, known, rate, url};
use super::widgets::{badge, moves, spaced, table};

/// In the order of `PeekState`; also classes of the style sheet.
pub const STATES: [&str; 5] = ["ready", "unacknowledged", "delayed", "dead", "settled"];

/// Two charts, which console.js draws: the backlog, under the title `waiting`, and the rates.
pub async fn history(request: &Request, subject: ChartTarget, waiting: &str) -> Html {
    let span = if request.text("span") == "day" { Span::Day } else { Span::Hour };
    let series = request.handles.monitor.history(subject, span).await;
    let is_last_partial = series.is_partial && request.handles.monitor.lacks_leader();
    let step = span.step_ms() / 1_000;
    let line = |colour: usize, label: &str, figure: fn(&Point) -> f32| {
        let values: Vec<_> = series.points.iter().map(|point| format!("{:.1}", figure(point))).collect();
        let last = series.points.last().map(|point| rate(figure(point).into()).trim_end_matches(".0").to_owned());
        let last = if is_last_partial { last.map(at_least) } else { last };
        html! { span class={ "line line" (colour) } data-values=(values.join(",")) { (label) " " b { (known(last)) } } }
    };
    let chart = |title: &str, lines: Html| {
        html! {
            figure data-first=(series.first * step) data-step=(step) {
                figcaption { h2 { (title) } (lines) }
                div.plot role="img" aria-label={ (title) " over time" } hx-morph-skip {}
            }
        }
    };
    html! {
        section #history .card aria-label="History" {
            (chart(waiting, line(2, "records", |point| point.waiting)))
            (chart("Records per second", html! {
                (line(0, "written", |point| point.written))
                (line(1, "consumed", |point| point.consumed))
            }))
            p.spans {
                @if series.is_partial {
                    span { "Incomplete: a node or a leader did not respond, so values may be too low." }
                }
                @for (choice, value, label) in [(Span::Hour, "", "Last hour"), (Span::Day, "day", "24 hours")] {
                    a href=(request.with(&[("span", value)])) aria-current=(choice == span) { (label) }
                }
            }
        }
    }
}

/// Each stretch of the log is a column, divided by the states of its messages.
pub fn strip(request: &Request, cursor: &QueueCursorView) -> Html {
    let (Some(first), Some(last)) = (cursor.strip.first(), cursor.strip.last()) else {
        return html! { p.empty { "The log is empty." } };
    };
    html! {
        div.strip role="img" aria-label="Message states in log order" {
            @for stretch in &cursor.strip {
                a href=(request.with(&[("from", &stretch.from.to_string())])) tabindex="-1"
                    title={ "Offsets " (stretch.from) " to " (stretch.end - 1) } {
                    (column(stretch.states))
                }
            }
        }
        p.scale {
            span {
                "offset " (first.from)
                @if first.from > cursor.start { ", after " (count(first.from - cursor.start)) " settled" }
            }
            span.badges { @for state in STATES { (badge(state, state)) } }
            span { "end " (last.end) }
        }
    }
}

fn column(counts: StateCounts) -> Html {
    let StateCounts { ready, unacked, delayed, dead, settled } = counts;
    let heights = [ready, unacked, delayed, dead, settled];
    html! {
        svg viewBox={ "0 0 1 " (heights.iter().sum::<u32>()) } preserveAspectRatio="none" {
            @for (index, height) in heights.iter().enumerate().filter(|(_, height)| **height > 0) {
                rect class=(STATES[index]) y=(heights[..index].iter().sum::<u32>()) width="1" height=(height) {}
            }
        }
    }
}

/// The size of a rebalance plan, each node's load before and after it, and its first moves.
pub fn plan(request: &Request, plan: &Plan) -> Html {
    html! {
        p { "Moves " (counted(plan.moves.len() as u64, "partition")) " and copies " (bytes(plan.bytes())) "." }
        @if let Some(stay) = plan.stays.first() {
            @let partition = partition_in_words(&request.handles.image(), &stay.topic, stay.index);
            p { (plan.stays.len()) " cannot be moved, for example " (partition) ": " (stay.why) "." }
        }
        (loads(plan))
        small {
            "The upper, gray bar shows a node before the plan, and the lower, blue bar after it. "
            "Traffic is the ten-minute average of the writes to the partitions whose preferred leader is the node."
        }
        (moves(request, &mut plan.moves.iter()))
    }
}

/// A column of the table of loads.
struct Measure {
    head: &'static str,
    value: fn(&Load) -> Option<u64>,
    text: fn(u64) -> String,
    /// The value of a full bar. `None` stands for the largest value in the column.
    full: Option<u64>,
}

const MEASURES: [Measure; 5] = [
    Measure { head: "Replicas", value: |load| Some(load.replicas as u64), text: count, full: None },
    Measure { head: "Leaders", value: |load| Some(load.leaders as u64), text: count, full: None },
    Measure { head: "Size", value: |load| Some(load.bytes), text: bytes, full: None },
    Measure {
        head: "Disk use",
        value: |load| load.disk_percent.map(u64::from),
        text: |percent| format!("{percent}%"),
        full: Some(100),
    },
    Measure {
        head: "Traffic",
        value: |load| Some(load.traffic),
        text: |per_second| format!("{}/s", bytes(per_second)),
        full: None,
    },
];

fn loads(plan: &Plan) -> Html {
    let mut heads = vec!["Node"];
    heads.extend(MEASURES.map(|measure| measure.head));
    let rows = html! {
        @for (node, after) in &plan.after {
            @let before = plan.before.get(node).copied().unwrap_or_default();
            tr {
                td { "Node " (node) }
                @for measure in &MEASURES { td { (measure.bars(plan, &before, after)) } }
            }
        }
    };
    html! { div.loads { (table(&heads, "", rows)) } }
}

impl Measure {
    /// The two values as text, and as bars that screen readers skip. All bars of a column have the same scale.
    fn bars(&self, plan: &Plan, before: &Load, after: &Load) -> Html {
        let largest = plan.before.values().chain(plan.after.values()).filter_map(self.value).max();
        let full = self.full.or(largest).unwrap_or(0).max(1);
        let width = |load: &Load| format!("{}%", ((self.value)(load).unwrap_or(0) * 100).div_ceil(full));
        let text = |load: &Load| known((self.value)(load).map(self.text));
        html! {
            (text(before)) " → " (text(after))
            svg.bars aria-hidden="true" {
                @for (tone, top, load) in [("plain", "0", before), ("ready", "8", after)] {
                    rect y=(top) width="100%" height="6" rx="2" {}
                    rect class=(tone) y=(top) width=(width(load)) height="6" rx="2" {}
                }
            }
        }
    }
}

/// A tree for each source exchange: its keys lead to queues and exchanges. A plan shows no links to unbind, and nor
/// does a stream's subject, which only NATS' clients change.
pub fn bindings(request: &Request, vhost: &str, bindings: &[&Binding], can_unbind: bool) -> Html {
    let image = request.handles.image();
    let node = |kind: &str, name: &str| {
        html! { a class={ "vertex " (kind) } href=(url(kind, &[("vhost", vhost), (kind, name)])) { (spaced(&name)) } }
    };
    html! {
        @for from_one in bindings.chunk_by(|one, other| one.source == other.source) {
            div.tree {
                (node("exchange", &from_one[0].source))
                ul { @for binding in from_one {
                    @let subject = image.streams().subject_of(vhost, binding);
                    li {
                        span.edge { code {
                            (spaced(&subject.unwrap_or(&binding.key)))
                            @for (name, value) in binding.arguments.iter() { " " (name) "=" (value) }
                        } }
                        @match &binding.destination {
                            Destination::Queue(name) => { (node("queue", name)) }
                            Destination::Exchange(name) => { (node("exchange", name)) }
                        }
                        @if can_unbind && subject.is_none() {
                            a.unbind href=(unbind_url(vhost, binding)) { "Unbind" }
                        }
                    }
                } }
            }
        }
    }
}

fn unbind_url(vhost: &str, binding: &Binding) -> String {
    let kind = if matches!(binding.destination, Destination::Exchange(_)) { "exchange" } else { "" };
    let ends = [("exchange", &*binding.source), ("kind", kind), ("destination", binding.destination.name())];
    let rest = [("vhost", vhost), ("key", &binding.key), ("digest", &arguments_digest(binding))];
    url("unbind", &[ends, rest].concat())
}

/// Names a binding's arguments in a link, where they would lose their types and might not fit. Empty without arguments.
pub fn arguments_digest(binding: &Binding) -> String {
    if binding.arguments.is_empty() {
        return String::new();
    }
    Sha256::digest(format!("{:?}", binding.arguments)).iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}
