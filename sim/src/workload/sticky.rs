//! The clients of a run with a lasting fault. Like real clients, they retry on the same connection until it is closed,
//! and only then try the next address. A message is repeated until it is confirmed, so a client that can send only
//! small messages makes no progress.

use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use futures::FutureExt;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;
use wire::amqp::Properties;
use wire::amqp::method::{Method, basic, queue};
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;
use wire::kafka::messages::MetadataRequest;
use wire::kafka::messages::metadata::MetadataRequestTopic;

use super::client::{Client as KafkaClient, METADATA_VERSION};
use super::nats::client::{Client as NatsClient, publication};
use super::queues::client::{Connection, short};
use super::streams::client::{Reply, ask};
use super::{PAUSE, SharedHistory, admin, now, probes, produce};
use crate::history::Partition;
use crate::history::progress::{ClientProgress, Progress};
use crate::plan::{GRACE, NATS_PORT, REDIS_PORT, heal_time, host};

const TOPIC: &str = "kafka-topic";
const QUEUE: &str = "amqp-queue";
const REDIS_STREAM: &str = "redis-stream";
/// The name of the JetStream stream, and its subject.
const NATS_STREAM: &str = "nats-stream";

/// The delay before each further message, retry or connection.
const SEND_DELAY: Duration = Duration::from_millis(350);
/// A NATS request may get no response, so the client repeats it after this time.
const NATS_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The story mentions stalls that are longer than this.
const NOTABLE_STALL: Duration = Duration::from_secs(2);
/// One message in this many is larger than a packet.
const LARGE_EVERY: u64 = 3;
const LARGE_BYTES: usize = 2_000;
/// The size of the records that build a backlog.
const BACKLOG_RECORD_BYTES: usize = 100_000;

pub type SharedProgress = Rc<RefCell<Progress>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    KafkaProducer,
    AmqpPublisher,
    AmqpConsumer,
    RedisWriter,
    NatsPublisher,
}

const ROLES: [Role; 5] =
    [Role::KafkaProducer, Role::AmqpPublisher, Role::AmqpConsumer, Role::RedisWriter, Role::NatsPublisher];

struct Client {
    role: Role,
    /// The client's position in [`Progress::clients`].
    index: usize,
    nodes: u32,
    /// The client abandons a connection that gives no response for this long.
    response_timeout: Duration,
    /// The number of the message that is being sent.
    number: u64,
    progress: SharedProgress,
    history: SharedHistory,
}

/// Starts a client of each role at each node, and runs them until [`GRACE`] after healing.
pub async fn run(
    nodes: u32,
    response_timeout: Duration,
    progress: SharedProgress,
    history: SharedHistory,
) -> turmoil::Result {
    admin::create(nodes, TOPIC, 1, &[("retention.ms", "-1".to_owned())]).await;
    while let Err(error) = Box::pin(declare(&history)).await {
        history.borrow_mut().tell(now(), format!("a declaration fails: {error:#}"));
        sleep(SEND_DELAY).await;
    }

    let mut tasks = JoinSet::new();
    for node in 1..=nodes {
        for role in ROLES {
            let name = format!("{role:?}{node}");
            progress.borrow_mut().clients.push(ClientProgress { name, node, ..ClientProgress::default() });
            let client = Client {
                role,
                index: tasks.len(),
                nodes,
                response_timeout,
                number: 0,
                progress: progress.clone(),
                history: history.clone(),
            };
            tasks.spawn_local(client.run());
        }
    }

    // The world sets the time of healing only when it heals the fault.
    while now() < heal_time() + GRACE {
        sleep(PAUSE).await;
    }
    tasks.shutdown().await;
    Ok(())
}

/// Creates the queue and the JetStream stream. The first `XADD` creates the Redis stream.
async fn declare(history: &SharedHistory) -> anyhow::Result<()> {
    let declare = queue::Declare { queue: short(QUEUE), durable: true, ..Default::default() };
    Connection::open(1).await?.ask(declare).await?;

    let mut client = NatsClient::new(history.clone(), SmallRng::seed_from_u64(0));
    let config = json!({"subjects": [NATS_STREAM]}).to_string();
    client.call(&format!("$JS.API.STREAM.CREATE.{NATS_STREAM}"), "", &config).await.map_err(anyhow::Error::msg)?;
    Ok(())
}

impl Client {
    async fn run(mut self) {
        loop {
            let session = match self.role {
                Role::KafkaProducer => self.produce_kafka().boxed_local(),
                Role::AmqpPublisher => self.publish_amqp().boxed_local(),
                Role::AmqpConsumer => self.consume_amqp().boxed_local(),
                Role::RedisWriter => self.write_redis().boxed_local(),
                Role::NatsPublisher => self.publish_nats().boxed_local(),
            };
            let ended = session.await;
            if let Err(error) = ended {
                self.record_error(&format!("the connection ends: {error:#}"));
            }

            let next = self.node() % self.nodes + 1;
            self.state().node = next;
            sleep(SEND_DELAY).await;
        }
    }

    /// Like librdkafka, asks for metadata on the connection that is already open.
    async fn produce_kafka(&mut self) -> anyhow::Result<()> {
        let mut client = KafkaClient::with_deadline(self.nodes, 0, self.response_timeout);
        let topic = MetadataRequestTopic::default().with_name(Some(TOPIC.to_owned().into()));
        let metadata = MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false);
        loop {
            let mut batch = BatchBuilder::new(Compression::None);
            batch.push(1, None, Some(self.message().as_bytes()));
            let request = produce::request(Partition { topic: TOPIC, index: 0 }, batch.build()?);
            let response = client.call_node(self.node(), produce::PRODUCE_VERSION, &request).await?;
            let (code, _) = produce::outcome(&response);
            if code == 0 {
                self.record_confirmation();
            } else {
                let response = client.call_node(self.node(), METADATA_VERSION, &metadata).await?;
                let partition = response.topics.first().and_then(|topic| topic.partitions.first());
                let leader = partition.map_or(-1, |partition| partition.leader_id);
                self.record_error(&format!("error code {code}, and the metadata names leader {leader}"));
                if let Ok(leader) = u32::try_from(leader) {
                    self.state().node = leader;
                }
            }
            sleep(SEND_DELAY).await;
        }
    }

    async fn publish_amqp(&mut self) -> anyhow::Result<()> {
        let mut connection = probes::confirming(self.node()).await?;
        loop {
            connection.publish("", QUEUE, &Properties::default(), self.message().as_bytes()).await?;
            match connection.answered_by(now() + self.response_timeout).await? {
                Method::Basic(basic::Method::Ack(_)) => self.record_confirmation(),
                other => self.record_error(&format!("{other:?}")),
            }
            sleep(SEND_DELAY).await;
        }
    }

    /// A consumer has no timeout, because it cannot tell a stalled queue from an empty one.
    async fn consume_amqp(&self) -> anyhow::Result<()> {
        let mut connection = Connection::open(self.node()).await?;
        probes::consume(&mut connection, QUEUE, 2).await?;
        while let Some(message) = probes::delivery(&mut connection, Duration::MAX).await? {
            connection.tell(basic::Ack { delivery_tag: message.deliver.delivery_tag, multiple: false }).await?;
            self.record_success();
        }
        Ok(())
    }

    async fn write_redis(&mut self) -> anyhow::Result<()> {
        let mut connection = self.connect(REDIS_PORT).await?;
        loop {
            let command = format!("XADD {REDIS_STREAM} * body {}", self.message());
            match timeout(self.response_timeout, ask(&mut connection, &command)).await?? {
                Reply::Error(error) => self.record_error(&error),
                _ => self.record_confirmation(),
            }
            sleep(SEND_DELAY).await;
        }
    }

    async fn publish_nats(&mut self) -> anyhow::Result<()> {
        let mut connection = self.connect(NATS_PORT).await?;
        let greeting = format!("CONNECT {}\r\nSUB _INBOX.{}.* inbox\r\n", json!({"verbose": false}), self.index);
        connection.write_all(greeting.as_bytes()).await?;

        let mut lines = connection.lines();
        loop {
            let response = timeout(self.response_timeout, self.request_nats(&mut lines)).await??;
            if response.contains(r#""seq""#) && !response.contains(r#""error""#) {
                self.record_confirmation();
            } else {
                self.record_error(&response);
            }
            sleep(SEND_DELAY).await;
        }
    }

    /// Publishes the current message until a response arrives, and returns the response's payload.
    async fn request_nats(&self, lines: &mut Lines<BufReader<TcpStream>>) -> anyhow::Result<String> {
        let inbox = format!("_INBOX.{}.{}", self.index, self.number);
        let request = publication(NATS_STREAM, &inbox, "", &self.message());
        loop {
            lines.get_mut().write_all(request.as_bytes()).await?;
            while let Ok(line) = timeout(NATS_RETRY_DELAY, lines.next_line()).await {
                let line = line?.context("the connection is closed")?;
                if line.starts_with(&format!("MSG {inbox} ")) {
                    return lines.next_line().await?.context("the connection is closed");
                } else if line == "PING" {
                    lines.get_mut().write_all(b"PONG\r\n").await?;
                } else if line.starts_with("-ERR") {
                    self.record_error(&line);
                }
            }
        }
    }

    async fn connect(&self, port: u16) -> anyhow::Result<BufReader<TcpStream>> {
        let name = host(self.node());
        let socket = timeout(self.response_timeout, TcpStream::connect((name.as_str(), port))).await??;
        Ok(BufReader::new(socket))
    }

    fn state(&self) -> RefMut<'_, ClientProgress> {
        RefMut::map(self.progress.borrow_mut(), |progress| &mut progress.clients[self.index])
    }

    fn node(&self) -> u32 {
        self.state().node
    }

    fn label(&self) -> String {
        format!("{}-{}", self.state().name, self.number)
    }

    fn message(&self) -> String {
        let builds_backlog = self.role == Role::KafkaProducer && self.progress.borrow().builds_backlog;
        let padding = if builds_backlog {
            BACKLOG_RECORD_BYTES
        } else if self.number.is_multiple_of(LARGE_EVERY) {
            LARGE_BYTES
        } else {
            0
        };

        // LZ4 cannot compress random characters, so the message is still large between the nodes and on disk.
        let mut rng = SmallRng::seed_from_u64(self.number);
        let mut message = format!("<{}>", self.label()).into_bytes();
        for _ in 0..padding / 8 {
            let characters = (rng.random::<u64>() & u64::from_le_bytes([0x1f; 8])) | u64::from_le_bytes([b'@'; 8]);
            message.extend_from_slice(&characters.to_le_bytes());
        }
        String::from_utf8(message).expect("the padding is ASCII")
    }

    fn record_confirmation(&mut self) {
        let label = self.label();
        self.progress.borrow_mut().confirmed.insert(label);
        self.history.borrow_mut().count("messages confirmed");
        self.number += 1;
        self.record_success();
    }

    fn record_success(&self) {
        let mut state = self.state();
        state.error = None;
        let stall = state.succeeded_at.replace(now()).map_or(Duration::ZERO, |before| now().saturating_sub(before));
        if stall > NOTABLE_STALL {
            let line = format!("{} resumes at node {} after {stall:?}", state.name, state.node);
            self.history.borrow_mut().tell(now(), line);
        }
    }

    /// Adds the error to the story, unless it repeats the previous one.
    fn record_error(&self, error: &str) {
        let mut state = self.state();
        let error = format!("at node {}, {error}", state.node);
        if state.error.as_ref() != Some(&error) {
            self.history.borrow_mut().tell(now(), format!("{}: {error}", state.name));
            state.error = Some(error);
        }
    }
}
