//! A writer of the bucket: reads a key, and sets it on condition that its revision is still the one read.
//! It never repeats a write.

use rand::RngExt;
use serde_json::{Value, json};

use super::DUPLICATE_WINDOW;
use super::client::Client;
use crate::history::nats::Swap;
use crate::workload::now;

pub const STREAM: &str = "KV_locks";
const KEYS: u32 = 2;

/// The request that makes the bucket, and its body.
pub fn creation(revisions_kept: u32) -> (String, Value) {
    let config = json!({
        "subjects": ["$KV.locks.>"], "max_msgs_per_subject": revisions_kept, "discard": "new", "allow_direct": true,
        "allow_rollup_hdrs": true, "deny_delete": true, "duplicate_window": DUPLICATE_WINDOW.as_nanos(),
    });
    (format!("STREAM.CREATE.{STREAM}"), config)
}

pub async fn run(mut client: Client) {
    loop {
        let _any_failure = swap(&mut client).await;
        client.pause(100..400).await;
    }
}

async fn swap(client: &mut Client) -> Result<(), String> {
    let history = client.history.clone();
    let key = client.rng.random_range(0..KEYS);
    let subject = format!("$KV.locks.{key}");

    let asked = now();
    let last = client.request(&[(&format!("$JS.API.DIRECT.GET.{STREAM}.{subject}"), "")], "").await?.remove(0);
    let revision = last.stored_at()?;
    if let Some(revision) = revision {
        history.borrow_mut().nats.swaps[last.number()].revisions.insert(revision);
    }
    client.pause(0..150).await;

    let expected = revision.unwrap_or(0);
    let number = history.borrow().nats.swaps.len();
    history.borrow_mut().nats.swaps.push(Swap { key, asked, expected, ..Swap::default() });
    let condition = format!("Nats-Expected-Last-Subject-Sequence: {expected}");
    let answer = client.call(&subject, &condition, &number.to_string()).await;

    let mut history = history.borrow_mut();
    let swap = &mut history.nats.swaps[number];
    match answer {
        Ok(answer) => {
            swap.confirmed = Some(now());
            swap.revisions.extend(answer["seq"].as_u64());
            history.count("NATS swaps won");
        }
        Err(error) if error.starts_with("wrong last sequence") => {
            swap.is_refused = true;
            history.count("NATS swaps lost");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
