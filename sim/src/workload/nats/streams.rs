//! The clients of the streams. A publisher sends each message with its `Nats-Msg-Id` until it has a PubAck or the
//! stream is full, and then sometimes once more. A worker pulls, and waits for the confirmation of each
//! acknowledgement; before healing it also rejects messages, or vanishes with them.

use std::time::Duration;

use rand::RngExt;
use serde_json::json;

use super::client::{Client, Message, publication};
use super::writing_end;
use crate::history::nats::{Consumer, PARCEL_BYTES, PARCELS};
use crate::history::streams::{Acknowledgement, Delivery};
use crate::plan::heal_time;
use crate::workload::now;

const PADDING_BYTES: usize = 300;
const BATCH: usize = 4;
const EXPIRES: Duration = Duration::from_millis(400);

pub async fn publish(mut client: Client, stream: &'static str) {
    loop {
        client.pause(200..500).await;
        let key = client.rng.random_range(0..2);
        let number = client.history.borrow_mut().nats.log(stream).send(key, now());
        let is_unanswered = |error: String| !error.contains("maximum bytes exceeded");
        while send(&mut client, stream, key, number).await.is_err_and(is_unanswered) || client.rng.random_bool(0.15) {
            client.pause(0..300).await;
        }
        if now() >= writing_end() {
            return;
        }
    }
}

pub async fn send(client: &mut Client, stream: &'static str, key: u32, number: usize) -> Result<(), String> {
    let padding = if stream == PARCELS { PARCEL_BYTES[key as usize] } else { PADDING_BYTES };
    let payload = format!("{number}{}", ".".repeat(padding));
    let answer = client.call(&format!("{stream}.{key}"), &format!("Nats-Msg-Id: {number}"), &payload).await?;
    let sequence = answer["seq"].as_u64().ok_or("the answer is no PubAck")?;

    let mut history = client.history.borrow_mut();
    history.nats.see(stream, number, sequence);
    history.nats.log(stream).entries[number].confirmed.get_or_insert(now());
    history.count(if answer["duplicate"] == true { "NATS duplicates refused" } else { "NATS messages confirmed" });
    Ok(())
}

pub async fn work(mut client: Client, consumer: Consumer) {
    loop {
        if let Ok(messages) = pull(&mut client, consumer).await {
            if now() < heal_time() && client.rng.random_bool(0.04) {
                client.vanish();
            } else {
                settle(&mut client, consumer, &messages).await;
            }
        }
        client.pause(0..200).await;
    }
}

async fn pull(client: &mut Client, Consumer { stream, name, .. }: Consumer) -> Result<Vec<Message>, String> {
    let request = json!({"batch": BATCH, "expires": EXPIRES.as_nanos()}).to_string();
    let operation = publication(&format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}"), &client.inbox(), "", &request);
    let history = client.history.clone();
    let worker = format!("{:x} at node {}", client.name, client.node);
    let asked = now();

    let mut messages = Vec::new();
    let take = |message: Message| {
        // The reply subject is $JS.ACK.STREAM.CONSUMER.DELIVERIES.SEQUENCE and more. A status has none.
        let numbers: Vec<u64> = message.reply.split('.').filter_map(|word| word.parse().ok()).collect();
        let [deliveries, sequence, ..] = numbers[..] else { return true };

        let mut history = history.borrow_mut();
        let number = message.number();
        let id = history.nats.see(stream, number, sequence);
        let delivery = Delivery { group: name, consumer: worker.clone(), number, id, asked, at: now() };
        history.nats.log(stream).deliveries.push(delivery);
        history.count(if deliveries > 1 { "NATS messages redelivered" } else { "NATS messages delivered" });
        messages.push(message);
        messages.len() == BATCH
    };
    client.exchange(&operation, take).await?;
    Ok(messages)
}

async fn settle(client: &mut Client, Consumer { stream, name, .. }: Consumer, messages: &[Message]) {
    let history = client.history.clone();
    let mut verdicts = Vec::new();
    let mut places = Vec::new();
    for message in messages {
        let is_refused = now() < heal_time() && client.rng.random_bool(0.15);
        verdicts.push((message.reply.as_str(), if is_refused { "-NAK" } else { "+ACK" }));

        let mut history = history.borrow_mut();
        let sent = &mut history.nats.log(stream).acknowledgements;
        places.push((!is_refused).then_some(sent.len()));
        if !is_refused {
            sent.push(Acknowledgement { group: name, number: message.number(), sent: now(), confirmed: None });
        }
    }

    let answers = client.request(&verdicts, "").await.unwrap_or_default();
    for (answer, place) in answers.iter().zip(places) {
        if let Some(place) = place.filter(|_| answer.status().is_none()) {
            history.borrow_mut().nats.log(stream).acknowledgements[place].confirmed = Some(now());
        }
    }
}

/// The numbers of the messages that the stream holds.
pub async fn read(client: &mut Client, stream: &'static str) -> Result<Vec<usize>, String> {
    let info = client.call(&format!("$JS.API.STREAM.INFO.{stream}"), "", "").await?;
    let [first, last] = ["first_seq", "last_seq"].map(|field| info["state"][field].as_u64().unwrap_or(0));
    let subject = format!("$JS.API.DIRECT.GET.{stream}");
    let bodies: Vec<String> = (first.max(1)..=last).map(|sequence| json!({"seq": sequence}).to_string()).collect();
    let requests: Vec<(&str, &str)> = bodies.iter().map(|body| (subject.as_str(), body.as_str())).collect();

    let mut numbers = Vec::new();
    for answer in client.request(&requests, "").await? {
        if let Some(sequence) = answer.stored_at()? {
            client.history.borrow_mut().nats.see(stream, answer.number(), sequence);
            numbers.push(answer.number());
        }
    }
    client.history.borrow_mut().nats.bytes.insert(stream, info["state"]["bytes"].as_u64().unwrap_or(0) as usize);
    Ok(numbers)
}
