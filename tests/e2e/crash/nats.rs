//! Background load from NATS' publishers, one at each node. Each sends a message again, under the same id, until it has
//! the PubAck. At the end a consumer reads the stream back, and the ledger checks every PubAck against what was read.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use harness::ledger::{self, Record};
use harness::nats::{Message, Nats};
use harness::{Servers, healed_within};
use serde_json::json;

/// The messages that a publisher sends at once.
const BURST: usize = 32;
const AGAIN: Duration = Duration::from_millis(20);

/// Running publishers. Dropping them without [`Publishers::finish`] ends them.
pub struct Publishers {
    address: SocketAddr,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Vec<Record>>>,
}

#[derive(Default)]
struct Shared {
    is_ending: AtomicBool,
    acks: AtomicUsize,
}

struct Publisher {
    node: u32,
    shared: Arc<Shared>,
    /// The messages so far. A message's body is also its id, and the last word of its reply subject.
    made: usize,
    unacknowledged: BTreeSet<String>,
    acknowledged: Vec<Record>,
}

impl Publishers {
    pub fn start(servers: &Servers) -> Self {
        let address = servers.nodes[0].nats();
        let config = json!({"name": "LOAD", "subjects": ["load.*"]});
        Nats::anonymous(address).expect("a connection").ask("STREAM.CREATE.LOAD", &config);

        let mut publishers = Self { address, shared: Arc::default(), threads: Vec::new() };
        for node in &servers.nodes {
            let publisher = Publisher {
                node: node.id,
                shared: publishers.shared.clone(),
                made: 0,
                unacknowledged: BTreeSet::new(),
                acknowledged: Vec::new(),
            };
            let address = node.nats();
            publishers.threads.push(spawn(move || publisher.run(address)));
        }
        publishers
    }

    /// Returns right after a PubAck, so that a fault which follows strikes a stream under load.
    pub fn await_further_ack(&self) {
        let acks = || self.shared.acks.load(Ordering::Relaxed);
        let before = acks();
        let deadline = Instant::now() + healed_within();
        while acks() == before {
            assert!(Instant::now() < deadline, "no PubAck within {:?}", healed_within());
            sleep(Duration::from_millis(1));
        }
    }

    /// Stops the publishers, and checks that no message is stored twice and that each is where its PubAck said.
    pub fn finish(mut self) {
        self.await_further_ack();
        self.shared.is_ending.store(true, Ordering::Relaxed);
        let acknowledged: Vec<Record> =
            self.threads.drain(..).flat_map(|thread| thread.join().expect("no publisher gives up")).collect();

        if let Err(broken) = ledger::check(&acknowledged, &read_back(self.address)) {
            panic!("{broken}");
        }
        println!("{} messages have a PubAck, none lost or doubled", acknowledged.len());
    }
}

impl Drop for Publishers {
    fn drop(&mut self) {
        self.shared.is_ending.store(true, Ordering::Relaxed);
    }
}

impl Publisher {
    fn run(mut self, address: SocketAddr) -> Vec<Record> {
        while !self.is_ending() {
            // The connection ends with its node.
            drop(Nats::anonymous(address).and_then(|client| self.publish_over(client)));
            sleep(AGAIN);
        }
        self.acknowledged
    }

    fn is_ending(&self) -> bool {
        self.shared.is_ending.load(Ordering::Relaxed)
    }

    fn publish_over(&mut self, mut client: Nats) -> Result<(), String> {
        let inbox = format!("_INBOX.node-{}.", self.node);
        client.subscribe(&format!("{inbox}*"));
        while !self.is_ending() {
            while self.unacknowledged.len() < BURST {
                self.made += 1;
                self.unacknowledged.insert(format!("{}-{}", self.node, self.made));
            }
            for id in &self.unacknowledged {
                let message = Message::new(&format!("load.{}", self.node), id).replying_to(&format!("{inbox}{id}"));
                client.publish(&message.with_headers(&format!("Nats-Msg-Id: {id}")));
            }

            for _ in 0..BURST {
                let answer = client.receive()?;
                let id = answer.subject.strip_prefix(&inbox).expect("a subject of the inbox");
                if let Some(sequence) = answer.json()["seq"].as_u64().filter(|sequence| *sequence > 0) {
                    self.unacknowledged.remove(id);
                    self.acknowledged.push(record(sequence, id));
                    self.shared.acks.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        Ok(())
    }
}

fn record(sequence: u64, body: &str) -> Record {
    Record::parse(&format!("0 {} {body}", sequence - 1))
}

fn read_back(address: SocketAddr) -> Vec<Record> {
    let mut client = Nats::anonymous(address).expect("a connection");
    let count = client.ask("STREAM.INFO.LOAD", &json!({}))["state"]["messages"].as_u64().expect("a count");
    client.ask("CONSUMER.CREATE.LOAD.all", &json!({"config": {"durable_name": "all"}}));
    let inbox = client.inbox();
    client.publish(&Message::new("$JS.API.CONSUMER.MSG.NEXT.LOAD.all", &count.to_string()).replying_to(&inbox));

    let mut read = Vec::new();
    for _ in 0..count {
        let message = client.receive().expect("a message");
        // The reply subject is `$JS.ACK.STREAM.CONSUMER.DELIVERIES.SEQUENCE...`.
        let sequence = message.reply.split('.').nth(5).and_then(|word| word.parse().ok());
        read.push(record(sequence.unwrap_or_else(|| panic!("{message:?} is no delivery")), &message.body));
    }
    read
}
