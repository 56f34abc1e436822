//! Resets, rebalances and deletes consumer groups.

use maud::html;

use super::Field::Line;
use super::{Action, Step, hidden, paragraph};
use crate::console::request::{POSITIONS, Request, Result};
use crate::console::text::{count, counted, known, url};
use crate::console::widgets::{ROWS, numbers, table};
use crate::queues::SeekTo;

pub(super) const ACTIONS: &[Action] = &[
    Action {
        name: "reset-group",
        title: "Reset offsets",
        section: "groups",
        fields: &[
            Line("position", "Position", POSITIONS),
            Line("topic", "Topic", "empty for all that the group reads"),
        ],
        run: |request| Box::pin(reset(request)),
    },
    Action {
        name: "rebalance-group",
        title: "Rebalance group",
        section: "groups",
        fields: &[],
        run: |request| Box::pin(rebalance(request)),
    },
    Action {
        name: "delete-group",
        title: "Delete group",
        section: "groups",
        fields: &[],
        run: |request| Box::pin(delete(request)),
    },
];

async fn reset(request: &Request) -> Result<Step> {
    let group = request.group().await?;
    let position = request.position("position")?;
    let plan = request.tools.plan_reset(&group, request.given("topic"), position).await?;
    let partitions = counted(plan.len() as u64, "partition");
    if request.is_confirmed() {
        request.tools.reset_group(&group, &plan).await?;
        return Ok(Step::Done(format!("Reset {partitions}."), url("group", &[("group", &group.group)])));
    }
    let rows = html! {
        @for reset in plan.iter().take(ROWS) {
            tr {
                td { (reset.row.topic) "-" (reset.row.partition) }
                (numbers(&[reset.row.committed, Some(reset.offset), reset.row.end].map(|at| known(at.map(count)))))
            }
        }
    };
    Ok(Step::Warning(html! {
        // A time ago must not move on while the plan is read.
        @if let SeekTo::TimeMs(ms @ 0..) = position { (hidden("position", &format!("@{ms}"))) }
        p { "Sets the offsets of " (partitions) ". Consumers skip what lies before them, and read all that follows." }
        (table(&["Partition", "#Now", "#Afterwards", "#End"], "", rows))
    }))
}

async fn rebalance(request: &Request) -> Result<Step> {
    let id = request.group().await?.group;
    let members = request.groups.rebalance_group(&id, !request.is_confirmed()).await?.before.members;
    let words = format!("The partitions are shared anew among {}.", counted(members as u64, "member"));
    Ok(match request.is_confirmed() {
        true => Step::Done(words, url("group", &[("group", &id)])),
        false => Step::Plan(paragraph(words + " Consumers may pause meanwhile.")),
    })
}

async fn delete(request: &Request) -> Result<Step> {
    let group = request.group().await?;
    if !request.is_confirmed() {
        let partitions = counted(group.partitions.len() as u64, "partition");
        let words = format!("Deletes the group with its offsets in {partitions}, if it has no members. Records stay.");
        return Ok(Step::Warning(paragraph(words)));
    }
    request.tools.delete_group(&group).await?;
    Ok(Step::Done(format!("Deleted group {}.", group.group), url("groups", &[])))
}
