//! The clients that read the stream, until they are dropped: a reader, the consumers of the lasting groups, and a
//! client that destroys and makes groups. A consumer takes, claims and acknowledges; before healing it also leaves
//! entries pending, or vanishes with them.

use std::time::Duration;

use model::stream::Id;
use rand::RngExt;
use tokio::time::sleep;

use super::client::{self, Client};
use super::{STREAM, STREAM_LOG};
use crate::history::streams::{Acknowledgement, LIMITED, Owned, READER};
use crate::plan::heal_time;
use crate::workload::now;

const BLOCK_MS: u64 = 400;
/// A request that takes longer may have been repeated by its gateway.
const SLOW: Duration = Duration::from_millis(150);
/// The group with a delivery limit never acknowledges one entry in so many.
const POISON_EVERY: usize = 16;

pub async fn read(mut client: Client) {
    let mut last = Id::ZERO;
    loop {
        let read =
            client.receive(STREAM_LOG, READER, &format!("XREAD COUNT 8 BLOCK 2000 STREAMS {STREAM} {last}")).await;
        last = read.unwrap_or_default().last().map_or(last, |(id, _)| *id);
        client.pause(0..400).await;
    }
}

pub async fn consume(mut client: Client, group: &'static str) {
    loop {
        let _any_failure = round(&mut client, group).await;
        if now() < heal_time() {
            client.pause(0..200).await;
        }
    }
}

async fn round(client: &mut Client, group: &'static str) -> Result<(), String> {
    let name = client.name.clone();
    // After a clock's jump, an entry may seem to be delivered in the future.
    let idle_ms = if now() < heal_time() { 800 } else { 0 };
    let is_claim = client.rng.random_bool(0.2);
    let command = match is_claim {
        true => format!("XAUTOCLAIM {STREAM} {group} {name} {idle_ms} 0-0 COUNT 8"),
        false => format!("XREADGROUP GROUP {group} {name} COUNT 4 BLOCK {BLOCK_MS} STREAMS {STREAM} >"),
    };
    let asked = now();
    let mut entries = client.receive(STREAM_LOG, group, &command).await?;
    if is_claim && !entries.is_empty() {
        client.history.borrow_mut().count("entries claimed");
    }

    if now() > asked + SLOW {
        let pending = client.call(&format!("XPENDING {STREAM} {group} - + 100 {name}")).await?;
        let owned = |id| Owned { consumer: name.clone(), id, at: now() };
        client.history.borrow_mut().streams.owned.extend(pending.texts().into_iter().filter_map(client::id).map(owned));
    }

    if now() < heal_time() {
        if client.rng.random_bool(0.04) {
            client.vanish();
            return Ok(());
        }
        entries.retain(|_| client.rng.random_bool(0.9));
    }
    entries.retain(|(_, number)| group != LIMITED || !number.is_multiple_of(POISON_EVERY));
    if entries.is_empty() { Ok(()) } else { acknowledge(client, group, &entries).await }
}

async fn acknowledge(client: &mut Client, group: &'static str, entries: &[(Id, usize)]) -> Result<(), String> {
    let history = client.history.clone();
    let first = history.borrow().streams.stream.acknowledgements.len();
    let sent = |&(_, number): &(Id, usize)| Acknowledgement { group, number, sent: now(), confirmed: None };
    history.borrow_mut().streams.stream.acknowledgements.extend(entries.iter().map(sent));

    let ids: Vec<String> = entries.iter().map(|(id, _)| id.to_string()).collect();
    client.call(&format!("XACK {STREAM} {group} {}", ids.join(" "))).await?;
    for one in &mut history.borrow_mut().streams.stream.acknowledgements[first..first + entries.len()] {
        one.confirmed = Some(now());
    }
    Ok(())
}

/// Replaces each of two groups by the other in turn. A command for the old group races with both steps.
pub async fn replace([mut destroyer, mut maker, mut latecomer]: [Client; 3]) {
    let mut took = Duration::ZERO;
    for [old, new] in [["even", "odd"], ["odd", "even"]].into_iter().cycle() {
        maker.pause(500..1_500).await;
        let begun = now();
        let delay = took.mul_f64(maker.rng.random_range(0.3..0.7));
        let after = async |delay, client: &mut Client, command: String| {
            sleep(delay).await;
            let _done_or_not = client.call(&command).await;
            now() - begun
        };
        (took, _, _) = tokio::join!(
            after(Duration::ZERO, &mut destroyer, format!("XGROUP DESTROY {STREAM} {old}")),
            after(delay, &mut maker, format!("XGROUP CREATE {STREAM} {new} 0")),
            after(delay + took / 20, &mut latecomer, format!("XGROUP CREATECONSUMER {STREAM} {old} {old}")),
        );

        let consumers = maker.call(&format!("XINFO CONSUMERS {STREAM} {new}")).await;
        if consumers.is_ok_and(|consumers| consumers.texts().contains(&old)) {
            maker.history.borrow_mut().streams.strays.push(now());
        }
    }
}
