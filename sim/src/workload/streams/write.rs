//! A writer of the stream. It chooses some ids, even in the future; sends some entries with IDMP until they are
//! confirmed, and then sometimes once more; never repeats the others; and removes a few of the newest.

use model::stream::Id;
use rand::RngExt;

use super::client::{self, Client};
use super::{KEYS, Limit, PADDING_BYTES, SPARED, STREAM, writing_end};
use crate::workload::now;

/// Ends with a confirmed entry.
pub async fn run(mut client: Client, limit: Limit) {
    let mut last = Id::ZERO;
    loop {
        client.pause(200..500).await;
        let Some((id, number)) = add(&mut client, limit, last).await else { continue };
        last = id;
        if now() >= writing_end() {
            return;
        }

        if client.rng.random_bool(0.08) {
            client.history.borrow_mut().streams.stream.entries[number].removed = Some(now());
            let is_deleted = client.call(&format!("XDEL {STREAM} {id}")).await.is_ok_and(|it| it.texts() == ["1"]);
            client.history.borrow_mut().streams.stream.entries[number].is_deleted = is_deleted;
        }
    }
}

async fn add(client: &mut Client, limit: Limit, last: Id) -> Option<(Id, usize)> {
    let key = client.rng.random_range(0..KEYS);
    let number = client.history.borrow_mut().streams.stream.send(key, now());
    let ms = last.ms + client.rng.random_range(1..1_000);
    let wanted = match client.rng.random_range(0..10) {
        0 => format!("{ms}-7"),
        1 => format!("{ms}-*"),
        2..5 => format!("IDMP writer {number} *"),
        _ => "*".to_owned(),
    };
    let trim = if limit == Limit::Length { format!("MAXLEN {}", 2 * SPARED) } else { String::new() };
    let command = format!("XADD {STREAM} {trim} {wanted} number {number} lane {key} pad {}", ".".repeat(PADDING_BYTES));

    let is_idempotent = wanted.starts_with("IDMP");
    let mut id = send(client, &command, number).await;
    while is_idempotent && (id.is_none() || client.rng.random_bool(0.2)) {
        client.history.borrow_mut().streams.stream.entries[number].is_repeated = true;
        id = send(client, &command, number).await;
    }
    Some((id?, number))
}

async fn send(client: &mut Client, command: &str, number: usize) -> Option<Id> {
    let answer = client.call(command).await;
    let mut history = client.history.borrow_mut();
    let entry = &mut history.streams.stream.entries[number];
    if answer.as_ref().is_err_and(|error| error.contains("equal or smaller")) {
        entry.refused = Some(now());
    }

    let id = client::id(answer.ok()?.texts().first()?)?;
    entry.confirmed = Some(now());
    entry.ids.insert(id);
    history.count("entries confirmed");
    Some(id)
}
