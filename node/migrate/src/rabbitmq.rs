//! Migration from RabbitMQ. Reading a queue costs deliveries, so nothing is mirrored and no migration is stored.
//! `run` imports the definitions, and prints a script that makes RabbitMQ's own shovel move the messages in either
//! direction. Invariant: this process only reads RabbitMQ. The script makes every change there.

mod assess;
mod import;
mod inventory;
mod placement;
mod script;

use std::process::ExitCode;

use anyhow::{bail, ensure};
use node_tools::output;
use serde_json::json;

use crate::args::Verb;
use crate::clash::Target;
use crate::endpoint::Protocol;
use crate::{Context, ledger};
pub use assess::assess;
use inventory::{Inventory, USERS_REMEDY, VHOST_REMEDY, is_movable, label, management_api};
use placement::Placement;
use script::LeftOut;

/// A publisher would lose the messages for a queue that its exchange in Flotilla lacks.
const MOVES_WITH_CLASH: &str = "it shares an exchange or dead letters with a queue whose name clashes";

pub async fn run(context: &Context, verb: &Verb) -> anyhow::Result<ExitCode> {
    let Verb::Run(run) = verb else {
        bail!(
            "RabbitMQ's shovel moves the messages: save the output of `flotilla migrate run {}` as shovels.sh, then \
             run `bash shovels.sh` with cutover, rollback, status or stop",
            context.source.url
        );
    };
    ensure!(context.rate.is_none(), "--rate cannot limit RabbitMQ's shovel: remove the option");
    ensure!(run.append_only != Some(true), "a shovel removes the messages that it moves: remove --append-only");
    let api = management_api(&context.source, run.source_http.as_deref())?;
    let mut inventory = Inventory::read(&api, &context.source.path, &run.only).await?;
    ensure!(
        inventory.left_behind.is_empty(),
        "nothing was imported. An exchange must move with all its queues, so --only must also select: {}",
        inventory.left_behind.join(", ")
    );
    // An exchange that is imported without its bindings would drop every message.
    if let Some(vhost) = inventory.hidden_vhosts.first() {
        bail!("nothing was imported, because the virtual host {vhost} cannot be read. {VHOST_REMEDY}");
    }
    if inventory.lacks_users {
        output::warn(format!("users, permissions and parameters cannot be read, and are not imported. {USERS_REMEDY}"));
    }

    let target = Box::pin(read_target(&context.admin)).await?;
    let placement = Placement::new(context, &inventory, &target)?;
    let clashes = Box::pin(placement.clashes(&context.admin, &inventory, &target)).await?;
    let mut left_out = Vec::new();
    for queue in inventory.leave_out(clashes.keys()) {
        let reason = clashes.get(&label(&queue)).map_or_else(|| MOVES_WITH_CLASH.to_owned(), ToString::to_string);
        let sentence = format!("the queue {} stays in RabbitMQ: {reason}", label(&queue));
        output::warn(&sentence);
        left_out.push(LeftOut { queue, sentence });
    }
    ensure!(clashes.is_empty() || !inventory.queues.is_empty(), "nothing was imported, because no queue can move");

    let script = script::write(context, &api, &inventory, &placement, &left_out, &run.only).await?;
    Box::pin(import::import(&context.admin, &placement.definitions(&inventory))).await?;
    for queue in inventory.queues.iter().filter(|queue| !is_movable(queue) && queue["exclusive"] != true) {
        output::warn(format!("the queue {} gets no shovel, because it is transient or auto-delete", label(queue)));
    }

    let queues: Vec<String> = inventory.queues.iter().filter(|queue| is_movable(queue)).map(label).collect();
    let staying = Vec::from_iter(left_out.iter().map(|it| label(&it.queue)));
    let result = json!({ "queues": queues, "left_out": staying, "script": script });
    output::print(context.format, &result, |_| script.clone())?;
    output::note(format!(
        "the definitions are imported. To move the messages of {}, save the printed script and run `bash FILE cutover`",
        output::counted(queues.len() as u64, "queue")
    ));
    ensure!(staying.is_empty(), "the import and the script leave out these queues: {}", staying.join(", "));
    Ok(ExitCode::SUCCESS)
}

async fn read_target(admin: &str) -> anyhow::Result<Target> {
    // This request has a short timeout.
    node_tools::api::cluster(admin).await?;
    Target::read(admin, Protocol::Amqp, &ledger::list(admin).await?.migrations).await
}
