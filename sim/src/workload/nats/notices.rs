//! Core NATS: a publisher sends bursts of notices, and changes its node whenever the subscriber is at the same one.
//! Both end each round with a PING, and so notice a dead connection. Neither leaves a living one after healing.

use std::cell::Cell;

use rand::RngExt;

use super::client::{Client, Message, publication};
use crate::history::nats::{Arrival, NOTICES, Notice};
use crate::plan::heal_time;
use crate::workload::now;

pub async fn run(publisher: Client, subscriber: Client) {
    let subscribed_at = Cell::new(subscriber.node);
    tokio::join!(publish(publisher, &subscribed_at), subscribe(subscriber, &subscribed_at));
}

async fn publish(mut client: Client, subscribed_at: &Cell<u32>) {
    loop {
        while client.node == subscribed_at.get() {
            client.vanish();
        }

        let mut operations = String::new();
        for _ in 0..client.rng.random_range(1..4) {
            let notices = &mut client.history.borrow_mut().nats.notices;
            operations += &publication(NOTICES, "", "", &notices.len().to_string());
            notices.push(Notice { connection: client.name, node: client.node, sent: now() });
        }
        let _any_failure = client.exchange(&(operations + "PING\r\n"), |_pong| true).await;
        client.pause(0..150).await;
    }
}

async fn subscribe(mut client: Client, subscribed_at: &Cell<u32>) {
    let history = client.history.clone();
    loop {
        if now() < heal_time() && client.rng.random_bool(0.02) {
            client.vanish();
        }
        subscribed_at.set(client.node);

        let subscription = if client.is_connected() { String::new() } else { format!("SUB {NOTICES} all\r\n") };
        let (connection, node) = (client.name, client.node);
        let take = |message: Message| {
            let is_pong = message.subject.is_empty();
            if !is_pong {
                history.borrow_mut().nats.arrivals.push(Arrival { number: message.number(), connection, node });
                history.borrow_mut().count("NATS core messages received");
            }
            is_pong
        };
        if client.exchange(&(subscription + "PING\r\n"), take).await.is_ok() {
            client.pause(100..300).await;
        }
    }
}
