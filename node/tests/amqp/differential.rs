//! Seeded sequences of commands on queues with random arguments, compared step by step with `rabbit_rules`.

use std::net::SocketAddr;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use wire::amqp::method::{Method, basic, confirm, queue};
use wire::amqp::{Properties, ShortStr, Table, Value};

use crate::amqp::frames::{Frames, rules, short, start};
use crate::amqp::rabbit_rules::{Arguments, Message, Queue, Seen};

const SEEDS: u64 = 100;
const STEPS: usize = 40;
const BURST_MAX: usize = 5;
const ANY: &[u8] = &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19];
/// Only a command with a response waits for a requeue, and for what the queue drops because of it.
const AFTER_REQUEUE: &[u8] = &[0, 9, 10, 12];
/// A consumer that gets room at the moment of the confirm may still get a message whose time to live is 0.
const AFTER_EXPIRING: &[u8] = &[0, 9, 10];
const _: () = assert!(STEPS * BURST_MAX < u8::MAX as usize, "a message's id is one byte");

#[tokio::test(flavor = "multi_thread")]
async fn queues_keep_the_rules_of_rabbitmq() {
    let node = start().await;
    let address = node.running.addresses().amqp.expect("AMQP is set up");
    for seed in 0..SEEDS {
        Run::start(address, seed, |_| {}).await.play().await;
    }
}

/// Checks the model itself: `RABBITMQ=127.0.0.1:5672`. Each failed seed shows a difference, or a mistake of the model.
#[tokio::test]
#[ignore = "not a test: lists where the model differs from a running RabbitMQ"]
async fn the_model_beside_rabbitmq() {
    let address = std::env::var("RABBITMQ").expect("an address").parse().expect("an address");
    let mut differing = Vec::new();
    for seed in 0..3 * SEEDS {
        let run = Run::start(address, seed, |classic| classic.delivery_limit = None).await;
        if tokio::spawn(run.play()).await.is_err() {
            differing.push(seed);
        }
    }
    println!("{} of {} seeds differ: {differing:?}", differing.len(), 3 * SEEDS);
}

struct Run {
    client: Frames,
    name: String,
    model: Queue,
    dice: StdRng,
    /// Some messages have an expiration of their own.
    has_expirations: bool,
    published: u8,
    consumers: usize,
    /// The commands that the next step may be, by their numbers in `step`.
    next: &'static [u8],
    /// The delivery tags of the publishes that are not confirmed.
    unconfirmed: Vec<u64>,
    /// What was done so far, for the message of a failure.
    story: String,
}

fn draw_arguments(dice: &mut StdRng) -> Arguments {
    Arguments {
        max_length: dice.random_bool(0.5).then(|| dice.random_range(0..6)),
        max_bytes: dice.random_bool(0.5).then(|| dice.random_range(50..1_500)),
        overflow: ["drop-head", "drop-head", "reject-publish", "reject-publish-dlx"].choose(dice).expect("four"),
        expires: dice.random_bool(0.1),
        max_priority: dice.random_bool(0.3).then_some(2),
        delivery_limit: dice.random_bool(0.3).then(|| dice.random_range(0..3)),
        has_dead_letters: dice.random_bool(0.7),
    }
}

fn table(arguments: &Arguments, graves: &str) -> Table {
    let number = |number: usize| Value::I32(i32::try_from(number).expect("small"));
    let all = [
        ("x-overflow", Some(Value::text(arguments.overflow))),
        ("x-max-length", arguments.max_length.map(number)),
        ("x-max-length-bytes", arguments.max_bytes.map(number)),
        ("x-message-ttl", arguments.expires.then(|| number(0))),
        ("x-max-priority", arguments.max_priority.map(|max| number(max.into()))),
        ("x-delivery-limit", arguments.delivery_limit.map(|limit| number(limit as usize))),
        ("x-dead-letter-exchange", arguments.has_dead_letters.then(|| Value::text(""))),
        ("x-dead-letter-routing-key", arguments.has_dead_letters.then(|| Value::text(graves))),
    ];
    rules(&Vec::from_iter(all.into_iter().filter_map(|(name, value)| Some((name, value?)))))
}

impl Run {
    async fn start(address: SocketAddr, seed: u64, change: impl FnOnce(&mut Arguments)) -> Self {
        let mut dice = StdRng::seed_from_u64(seed);
        let mut arguments = draw_arguments(&mut dice);
        change(&mut arguments);
        let has_expirations = dice.random_bool(0.3);

        let name = format!("run-{}-seed-{seed}", std::process::id());
        let mut client = Frames::connect_to(address).await.with_channel().await;
        client.declare(&format!("{name}-dead"), Table::default()).await;
        client.declare(&name, table(&arguments, &format!("{name}-dead"))).await;
        client.ask(1, confirm::Select { no_wait: false }).await;

        let story = format!("seed {seed}: {arguments:?}");
        let model = Queue::new(arguments);
        Self {
            client,
            name,
            model,
            dice,
            has_expirations,
            published: 0,
            consumers: 0,
            next: ANY,
            unconfirmed: Vec::new(),
            story,
        }
    }

    async fn play(mut self) {
        for _ in 0..STEPS {
            self.step().await;
            self.compare().await;
        }

        if self.model.prefetch.is_some() {
            let consumer_tag = self.consumer_tag();
            self.client.ask(1, basic::Cancel { consumer_tag, no_wait: false }).await;
        }
        self.model.count();
        self.client.send(1, queue::Delete { queue: short(&self.name), ..Default::default() }).await;
        self.compare().await;
        self.compare_dead_letters().await;
    }

    async fn step(&mut self) {
        let queue = short(&self.name);
        let held = self.model.held.keys().copied().choose(&mut self.dice);
        let kind = *std::mem::replace(&mut self.next, ANY).choose(&mut self.dice).expect("a command");
        let method: Method = match (kind, held) {
            (0..3, _) => {
                let no_ack = self.dice.random_bool(0.3);
                self.model.get(no_ack);
                basic::Get { queue, no_ack }.into()
            }
            (3..5, Some(delivery_tag)) => {
                self.model.acknowledge(delivery_tag);
                basic::Ack { delivery_tag, multiple: false }.into()
            }
            (5..9, Some(delivery_tag)) => {
                let requeue = self.dice.random_bool(0.7);
                self.model.reject(delivery_tag, requeue);
                self.next = if requeue { AFTER_REQUEUE } else { ANY };
                basic::Reject { delivery_tag, requeue }.into()
            }
            (9, _) => {
                self.model.purge();
                queue::Purge { queue, ..Default::default() }.into()
            }
            (10..12, _) => {
                self.model.count();
                queue::Declare { queue, passive: true, ..Default::default() }.into()
            }
            (12..14, _) if self.model.prefetch.is_some() => {
                self.model.consume(None);
                basic::Cancel { consumer_tag: self.consumer_tag(), no_wait: false }.into()
            }
            (12..14, _) => {
                let prefetch_count = self.dice.random_range(1..8);
                self.client.ask(1, basic::Qos { prefetch_count, ..Default::default() }).await;
                self.story += &format!("\nprefetch {prefetch_count}");
                self.model.consume(Some(prefetch_count.into()));
                self.consumers += 1;
                basic::Consume { queue, consumer_tag: self.consumer_tag(), ..Default::default() }.into()
            }
            _ => return self.publish_burst().await,
        };
        self.story += &format!("\n{method:?}");
        self.client.send(1, method).await;
    }

    /// A new one for each consumer: RabbitMQ would credit a consumer with the acknowledgements of its namesake.
    fn consumer_tag(&self) -> ShortStr {
        short(&self.consumers.to_string())
    }

    /// A burst has one priority: a broker may sort what arrives together.
    async fn publish_burst(&mut self) {
        let priority = self.dice.random_range(0..4);
        for _ in 0..self.dice.random_range(1..=BURST_MAX) {
            self.published += 1;
            let bytes = *[1, 10, 100, 1_000].choose(&mut self.dice).expect("four");
            let expires = self.has_expirations && self.dice.random_bool(0.2);
            let message = Message { id: self.published, bytes, priority, expires, failures: 0 };
            self.story += &format!("\n{message:?}");
            self.model.publish(message);
            if expires || self.model.arguments.expires {
                self.next = AFTER_EXPIRING;
            }

            let expiration = expires.then(|| short("0"));
            let properties = Properties { priority: Some(priority), expiration, ..Properties::default() };
            let publish = basic::Publish { routing_key: short(&self.name), ..Default::default() };
            self.client.publish(publish, &properties, &vec![message.id; bytes]).await;
            self.unconfirmed.push(message.id.into());
        }
    }

    /// Confirms and deliveries may overtake each other, so their order is compared by their numbers alone.
    async fn compare(&mut self) {
        let mut expected = std::mem::take(&mut self.model.seen);
        let mut seen = Vec::new();
        while seen.len() < expected.len() {
            let late = std::time::Duration::from_secs(10);
            let Ok(more) = tokio::time::timeout(late, self.see()).await else { break };
            seen.extend(more);
        }

        expected.sort();
        seen.sort();
        assert_eq!(seen, expected, "{}", self.story);
    }

    async fn see(&mut self) -> Vec<Seen> {
        let one = match self.client.method(1).await {
            Method::Basic(basic::Method::Ack(ack)) => return self.confirmed(ack.delivery_tag, ack.multiple, true),
            Method::Basic(basic::Method::Nack(nack)) => return self.confirmed(nack.delivery_tag, nack.multiple, false),
            Method::Basic(basic::Method::Deliver(basic::Deliver { delivery_tag: tag, redelivered, .. })) => {
                Seen::Delivered { tag, id: self.client.message().await.body[0], redelivered }
            }
            Method::Basic(basic::Method::GetOk(basic::GetOk {
                delivery_tag: tag, redelivered, message_count, ..
            })) => {
                Seen::Got { tag, id: self.client.message().await.body[0], redelivered, left: message_count as usize }
            }
            Method::Basic(basic::Method::GetEmpty(_)) => Seen::Empty,
            Method::Basic(basic::Method::ConsumeOk(_) | basic::Method::CancelOk(_)) => Seen::Done,
            Method::Queue(
                queue::Method::DeclareOk(queue::DeclareOk { message_count, .. })
                | queue::Method::PurgeOk(queue::PurgeOk { message_count })
                | queue::Method::DeleteOk(queue::DeleteOk { message_count }),
            ) => Seen::Count(message_count as usize),
            other => panic!("{other:?} in {}", self.story),
        };
        vec![one]
    }

    fn confirmed(&mut self, tag: u64, multiple: bool, is_taken: bool) -> Vec<Seen> {
        let ended = self.unconfirmed.extract_if(.., |open| *open == tag || (multiple && *open < tag));
        ended.map(|id| Seen::Confirmed { id: id as u8, is_taken }).collect()
    }

    /// The queue is deleted by now, so all its dead letters must have arrived.
    async fn compare_dead_letters(&mut self) {
        let queue = short(&format!("{}-dead", self.name));
        let mut dead = Vec::new();
        while self.client.ask(1, basic::Get { queue: queue.clone(), no_ack: true }).await.has_content() {
            let letter = self.client.message().await;
            let reason = letter.properties.headers.and_then(|headers| headers.get("x-first-death-reason"));
            let Some(Value::Str(reason)) = reason else { panic!("no reason in {}", self.story) };
            dead.push((letter.body[0], String::from_utf8_lossy(&reason).into_owned()));
        }
        self.client.ask(1, queue::Delete { queue, ..Default::default() }).await;

        dead.sort();
        self.model.dead.sort();
        assert_eq!(dead, self.model.dead, "{}", self.story);
    }
}
