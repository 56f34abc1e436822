//! Redrive, move, seek and purge.

use std::num::NonZeroU32;
use std::sync::Arc;

use maud::{Markup, html};
use model::controller::topology::Queue;
use node_core::access::{Read, Write};
use node_core::cursors::require_cursor;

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

const COUNT: Field = Line("count", "How many", "empty for all that are ready");
const RATE: Field = Line("rate", "Messages per second", "empty for 100");

pub(super) const ACTIONS: &[Action] = &[
    Action {
        name: "redrive",
        title: "Redrive",
        section: "queues",
        fields: &[COUNT, Line("to", "Where to", "a queue; empty for the queue that each message died in"), RATE],
        run: |request| Box::pin(redrive(request)),
    },
    Action {
        name: "move",
        title: "Move messages",
        section: "queues",
        fields: &[Line("to", "Where to", "a queue"), COUNT, RATE],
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
        let wanted = wanted.min(request.rooms.queues.cursors().counts(&queue).await?.ready);
        let targets = match &to {
            Some(to) => html! { p { "All go to " (queue_link(to)) "." } },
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
            p { "A message leaves only after its target has it, so a failure can repeat it but never lose it." }
        }));
    }

    let before = request.number("moved")?.unwrap_or(0_u64);
    let limit = wanted.saturating_sub(before).min(u64::from(rate) * ROUND_SECONDS);
    let round = request.rooms.queues.redrive(&request.caller, &queue, to.as_ref(), limit, Some(rate)).await;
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
        message += &format!(" {stayed} stayed: {reason}.");
    }
    if round.stayed.is_empty() {
        Ok(Step::Done(message, queue_url("queue", &queue)))
    } else {
        Err(Failure::refused(message))
    }
}

async fn origins(request: &Request, queue: &Arc<Queue>, wanted: u64) -> Result<Markup> {
    let origins = request.rooms.queues.origins(queue, wanted as usize).await?;
    let seen: u64 = origins.values().sum();
    let rows = html! {
        @for (origin, messages) in &origins {
            tr {
                td { @match origin.as_ref().map(|name| request.queue_named(name)) {
                    Some(Ok(target)) => { (queue_link(&target)) }
                    Some(Err(failure)) => { "nowhere: " (failure.message) }
                    None => { "nowhere: these are no dead letters, so name a queue for them" }
                } }
                (numbers(&[count(*messages)]))
            }
        }
        @if seen < wanted { tr { td { "the rest, each to where it died" } (numbers(&[count(wanted - seen)])) } }
    };
    Ok(table(&["Back to", "#Messages"], "No message is ready.", rows))
}

async fn seek(request: &Request) -> Result<Step> {
    let queue = request.authorize(Read, request.queue()?)?;
    let position = request.position("position")?.in_queue().map_err(Failure::invalid)?;
    if !request.is_confirmed() {
        let log = request.rooms.queues.plan_seek(&queue, position).await?;
        let skipped =
            if log.offset == log.end { request.rooms.queues.cursors().counts(&queue).await?.ready } else { 0 };
        return Ok(Step::Warning(html! {
            (hidden("position", &log.offset.to_string()))
            p { "Moves the cursor to offset " (log.offset) ". Earlier messages are not delivered any more." }
            @if skipped > 0 { p { "Skips " (counted(skipped, "ready message")) "." } }
            p { "Up to " (counted(log.end.abs_diff(log.offset), "message")) " follow, acknowledged ones included." }
        }));
    }

    let ready = request.rooms.queues.seek(&queue, position).await?.after.ready;
    Ok(Step::Done(format!("Moved the cursor: {} ready.", counted(ready, "message")), queue_url("queue", &queue)))
}

async fn purge(request: &Request) -> Result<Step> {
    let queue = request.authorize(Read, request.queue()?)?;
    require_cursor(&queue)?;
    if !request.is_confirmed() {
        let counts = request.rooms.queues.cursors().counts(&queue).await?;
        let dropped = counted(counts.ready + counts.delayed, "message");
        // Messages that wait for a transaction count as delayed, and stay.
        let up_to = if counts.delayed > 0 { "up to " } else { "" };
        let message = format!("Drops {up_to}{dropped}. The {} that consumers hold stay.", count(counts.unacked));
        return Ok(Step::Warning(paragraph(message)));
    }
    let dropped = request.rooms.queues.cursors().purge(&queue).await?;
    Ok(Step::Done(format!("Dropped {}.", counted(dropped, "message")), queue_url("queue", &queue)))
}
