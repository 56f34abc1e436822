//! Adds an entry to a stream that has nothing left to take or to trim, and then takes or trims it through each node.
//! A leader that was replaced meanwhile does not know the entry, and would find nothing to do.

use futures::future::join_all;
use rand::RngExt;

use super::client::{Client, LogOf};
use crate::history::streams::{Emptied, READER};
use crate::workload::now;

pub(super) const SCRATCH: &str = "scratch";
pub(super) const SCRATCH_LOG: LogOf = |streams| &mut streams.scratch;
/// One for the client of each node.
const GROUPS: [&str; 3] = ["first", "second", "third"];

/// The client of one node.
struct Taker {
    client: Client,
    group: &'static str,
    /// A node gives back what a failed take has got, so an entry may rightly follow an empty take.
    has_failed: bool,
}

/// Runs until it is dropped.
pub async fn run(mut writer: Client, at_nodes: [Client; 3]) {
    let mut takers = Vec::new();
    for (node, (mut client, group)) in (1..).zip(at_nodes.into_iter().zip(GROUPS)) {
        writer.create_group(SCRATCH, group).await;
        client.node = Some(node);
        takers.push(Taker { client, group, has_failed: false });
    }

    loop {
        writer.pause(300..700).await;
        if writer.add(SCRATCH_LOG, SCRATCH).await.is_err() {
            continue;
        }
        if writer.rng.random_bool(0.5) {
            join_all(takers.iter_mut().map(take)).await;
        } else {
            let place = writer.rng.random_range(0..takers.len());
            let _any_failure = trim(&mut takers[place].client).await;
        }
    }
}

/// A second take shows what an empty one has missed.
async fn take(taker: &mut Taker) {
    let group = taker.group;
    let command = format!("XREADGROUP GROUP {group} taker STREAMS {SCRATCH} >");
    let asked = now();
    let mut taken = taker.client.receive(SCRATCH_LOG, group, &command).await;
    if !taker.has_failed && taken.as_ref().is_ok_and(Vec::is_empty) {
        taker.client.history.borrow_mut().streams.emptied.push(Emptied { group: Some(group), asked, at: now() });
        taken = taker.client.receive(SCRATCH_LOG, group, &command).await;
    }
    taker.has_failed |= taken.is_err();
}

async fn trim(client: &mut Client) -> Result<(), String> {
    let asked = now();
    client.call(&format!("XTRIM {SCRATCH} MAXLEN 0")).await?;
    client.history.borrow_mut().streams.emptied.push(Emptied { group: None, asked, at: now() });
    client.history.borrow_mut().count("stream trimmed");
    client.receive(SCRATCH_LOG, READER, &format!("XRANGE {SCRATCH} - +")).await.map(drop)
}
