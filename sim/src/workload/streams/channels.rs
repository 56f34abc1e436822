//! Redis' channels beside core NATS, under the same name and with the same numbers. In each round two clients of one
//! node subscribe, to the channel and to a pattern; then a client of any node publishes, and both wait for it all.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::timeout;

use super::client::Client;
use crate::history::nats::{Arrival, Miss, NOTICES, Notice};
use crate::plan::NODES;
use crate::workload::{SharedHistory, now};

const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn run(history: SharedHistory, mut rng: SmallRng) {
    loop {
        let [here, there] = [(); 2].map(|()| rng.random_range(1..=NODES));
        let [mut publisher, by_name, by_pattern] = [here, there, there].map(|node| {
            let mut client = Client::new(history.clone(), SmallRng::seed_from_u64(rng.random()));
            client.node = Some(node);
            client
        });
        let _any_failure = play(&mut publisher, by_name, by_pattern).await;
        publisher.pause(50..250).await;
    }
}

async fn play(publisher: &mut Client, mut by_name: Client, mut by_pattern: Client) -> Result<(), String> {
    let from = now();
    // The publisher connects first, so that it sends right after the confirmations.
    publisher.call("PING").await?;
    by_pattern.call("PSUBSCRIBE *").await?;
    by_name.call(&format!("SUBSCRIBE {NOTICES}")).await?;

    let connection = publisher.rng.random();
    let mut numbers = BTreeSet::new();
    for _ in 0..publisher.rng.random_range(1..4) {
        let notice = Notice { connection, node: publisher.node.unwrap_or_default(), sent: now() };
        let number = publisher.history.borrow_mut().nats.publish_to_channel(notice);
        publisher.call(&format!("PUBLISH {NOTICES} {number}")).await?;
        numbers.insert(number);
    }
    tokio::join!(listen(by_name, numbers.clone(), from), listen(by_pattern, numbers, from));
    Ok(())
}

async fn listen(mut client: Client, mut awaited: BTreeSet<usize>, from: Duration) {
    let connection = client.rng.random();
    let node = client.node.unwrap_or_default();
    while let Some(&first) = awaited.first() {
        let Ok(message) = timeout(ARRIVAL_TIMEOUT, client.pushed()).await else {
            client.history.borrow_mut().nats.channels.misses.push(Miss { number: first, node, from, until: now() });
            return;
        };
        let Some(message) = message else { return };
        let number = message.texts().last().and_then(|text| text.parse::<usize>().ok()).expect("a number as payload");
        awaited.remove(&number);

        let mut history = client.history.borrow_mut();
        history.nats.channels.arrivals.push(Arrival { number, connection, node });
        history.count("channel messages received");
    }
}
