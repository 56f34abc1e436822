//! Redrive, move, seek and purge.

use std::num::NonZeroU32;
use std::sync::Arc;

use maud::{Html, html};
use model::controller::topology::Queue;
use node_cluster::access::{Read, Write};
use node_delivery::require_cursor;

use super::Field::{self, Line};
use super::{Action, Step, hidden, paragraph};
use crate::failure::{Failure, Result};
use crate::request::{POSITIONS, Request};
use crate::text::{count, counted, duration, queue_url};
use crate::widgets::{numbers, queue_link, table};

/// Messages per second.
const RATE_DEFAULT: u32 = 100;
/// The work of one request. Between two, a redrive shows its progress and can be stopped.
const ROUND_SECONDS: u64 = 2;

const COUNT: Field = Line("count", "Number of messages", "Leave empty for all ready messages.");
const RATE: Field = Line("rate", "Messages per second", "The default is 100.");

pub(super) const ACTIONS: &[Action] = &[
    Action {
        name: "redrive",
        title: "Redrive",
        section: "queues",
        fields: &[
            COUNT,
            Line("to", "Target queue", "Leave empty to send each message back to its source queue."),
            RATE,
        ],
        run: |request| Box::pin(redrive(request)),
    },
    Action {
        name: "move",
        title: "Move messages",
        section: "queues",
        fields: &[Line("to", "Target queue", "The queue that receives the messages."), COUNT, RATE],
        run: |request| Box::pin(redrive(request)),
    },
    Action {
        name: "seek",
        title: "Seek",
        section: "queues",
        fields: &[Line("position", "Position", POSITIONS)],
        run: |request| Box::pin(seek(request)),
    },
    Action { name: "purge", title: "Purge", section: "queues", fields: &[], run: |request| Box::pin(purge(request)) },
];

async fn redrive(request: &Request) -> Result<Step> {
    let queue = request.authorize(Read, request.queue()?)?;
    require_cursor(&queue)?;
    let to = request.given("to").map(|name| request.authorize(Write, request.queue_named(name)?)).transpose()?;
    let rate = request.number("rate")?.map_or(RATE_DEFAULT, NonZeroU32::get);
    let wanted = request.number("count")?.unwrap_or(u64::MAX);
    if !request.is_confirmed() {
        let wanted = wanted.min(request.handles.queues.delivery().queues().counts(&queue).await?.ready);
        let targets = match &to {
            Some(to) => html! { p { "All messages are sent to " (queue_link(to)) "." } },
            None => origins(request, &queue, wanted).await?,
        };
        return Ok(Step::Plan(html! {
            // A fixed count, so that messages which die again do not go round for ever.
            (hidden("count", &wanted.to_string()))
            p {
                "Moves " b { (counted(wanted, "message")) } " at " b { (count(rate)) " per second" }
                ", which takes about " (duration(wanted.div_ceil(rate.into()) * 1_000)) ". Keep this page open."
            }
            (targets)
            p {
                "Each message is removed only after the target queue has stored it. A failure can cause \
                 duplicates, but cannot lose messages."
            }
        }));
    }

    let before = request.number("moved")?.unwrap_or(0_u64);
    let limit = wanted.saturating_sub(before).min(u64::from(rate) * ROUND_SECONDS);
    let round = request.handles.queues.redrive(&request.caller, &queue, to.as_ref(), limit, Some(rate)).await;
    let round = round.map_err(|error| {
        let Failure { status, message } = error.into();
        Failure::new(status, format!("stopped after {}: {message}", counted(before, "message")))
    })?;

    let moved = before + round.moved;
    let mut message = format!("Moved {} of {}.", count(moved), counted(wanted, "message"));
    // Each further round would deliver the messages that stayed once more.
    if round.moved > 0 && moved < wanted && round.stayed.is_empty() {
        return Ok(Step::Progress(html! {
            (hidden("moved", &moved.to_string()))
            p { (message) }
            progress aria-label="Moved" value=(moved) max=(wanted) {}
        }));
    }
    for (reason, stayed) in &round.stayed {
        message += &format!(" {stayed} not moved: {reason}.");
    }
    if round.stayed.is_empty() {
        Ok(Step::Done(message, queue_url("queue", &queue)))
    } else {
        Err(Failure::refused(message))
    }
}

async fn origins(request: &Request, queue: &Arc<Queue>, wanted: u64) -> Result<Html> {
    let origins = request.handles.queues.inspection().origins(queue, wanted as usize).await?;
    let seen: u64 = origins.values().sum();
    let rows = html! {
        @for (origin, messages) in &origins {
            tr {
                td { @match origin.as_ref().map(|name| request.queue_named(name)) {
                    Some(Ok(target)) => { (queue_link(&target)) }
                    Some(Err(failure)) => { "No target: " (failure.message) }
                    None => { "No target: these messages are not dead letters, so specify a target queue" }
                } }
                (numbers(&[count(*messages)]))
            }
        }
        @if seen < wanted {
            tr { td { "The source queues of the remaining messages" } (numbers(&[count(wanted - seen)])) }
        }
    };
    Ok(table(&["Target queue", "#Messages"], "No messages are ready.", rows))
}

async fn seek(request: &Request) -> Result<Step> {
    let queue = request.authorize(Read, request.queue()?)?;
    let position = request.position("position")?.in_queue().map_err(Failure::invalid)?;
    if !request.is_confirmed() {
        let log = request.handles.queues.plan_seek(&queue, position).await?;
        let skipped = if log.offset == log.end {
            request.handles.queues.delivery().queues().counts(&queue).await?.ready
        } else {
            0
        };
        return Ok(Step::Warning(html! {
            (hidden("position", &log.offset.to_string()))
            p { "Moves the cursor to offset " (log.offset) ". Earlier messages will not be delivered." }
            @if skipped > 0 { p { "Skips " (counted(skipped, "ready message")) "." } }
            p {
                "Up to " (counted(log.gaps.used(log.offset, log.end), "message"))
                " can be delivered from there, including messages that were already acknowledged."
            }
        }));
    }

    let ready = request.handles.queues.seek(&queue, position).await?.after.ready;
    Ok(Step::Done(format!("Moved the cursor: {} ready.", counted(ready, "message")), queue_url("queue", &queue)))
}

async fn purge(request: &Request) -> Result<Step> {
    let queue = request.authorize(Read, request.queue()?)?;
    require_cursor(&queue)?;
    let queues = request.handles.queues.delivery().queues();
    if !request.is_confirmed() {
        let counts = queues.counts(&queue).await?;
        let dropped = counted(counts.ready + counts.delayed, "message");
        // Messages that wait for a transaction count as delayed, and stay.
        let up_to = if counts.delayed > 0 { "up to " } else { "" };
        let message =
            format!("Deletes {up_to}{dropped}. Unacknowledged messages ({}) are not deleted.", count(counts.unacked));
        return Ok(Step::Warning(paragraph(message)));
    }
    let dropped = queues.purge(&queue).await?;
    Ok(Step::Done(format!("Dropped {}.", counted(dropped, "message")), queue_url("queue", &queue)))
}
