//! The tenant of a closed run, whose permissions keep changing. At every machine it produces, fetches, publishes and
//! consumes, each on a connection that stays open until the node or a fault ends it.
//! Every message holds the time of its sending: a node cannot have decided to deliver it any earlier.

use std::time::Duration;

use futures::FutureExt;
use node_cluster::access::Caller;
use node_services::handles::NodeHandles;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;
use wire::amqp::Properties;
use wire::amqp::method::{basic, confirm, queue};
use wire::compression::Compression;
use wire::kafka::ErrorCode;
use wire::kafka::batch::BatchBuilder;

use super::client::Client;
use super::produce::{self, PRODUCE_VERSION};
use super::queues::client::{BEAT, Connection, Event, Forbidden, short};
use super::read::{FETCH_VERSION, fetch_request, fetched_partition};
use super::{PAUSE, SharedHistory, now};
use crate::history::Partition;
use crate::history::permissions::{Act, Decision};
use crate::operator::ServiceCalls;
use crate::plan::{GUARDED, GUARDED_KEY, MACHINES, NODES, Password, workload_end};

/// Between two requests of one client.
const PAUSE_MS: std::ops::Range<u64> = 100..400;
const PARTITION: Partition = Partition { topic: GUARDED, index: 0 };

/// Makes the Redis stream.
pub async fn create_key(calls: &ServiceCalls, history: &SharedHistory) {
    let create = |handles: NodeHandles| {
        async move { handles.queues.streams().create(&Caller::owner(), GUARDED_KEY).await.is_ok() }.boxed()
    };
    while !calls.succeeds(create).await {
        sleep(PAUSE).await;
    }
    history.borrow_mut().logins.permissions.has_key = true;
}

/// Makes the queue, and begins the clients.
pub async fn spawn(history: &SharedHistory, rng: &mut SmallRng, tasks: &mut JoinSet<()>) {
    while declare(rng.random_range(1..=NODES)).await.is_err() {
        sleep(PAUSE).await;
    }
    history.borrow_mut().logins.permissions.has_queue = true;

    let acts = history.borrow().logins.permissions.acts();
    for node in 1..=MACHINES {
        for &act in &acts {
            let rng = SmallRng::seed_from_u64(rng.random());
            tasks.spawn_local(Tenant { act, node, asked: now(), history: history.clone(), rng }.run());
        }
    }
}

async fn declare(node: u32) -> anyhow::Result<()> {
    let declare = queue::Declare { queue: short(GUARDED), durable: true, ..Default::default() };
    Connection::open(node).await?.ask(declare).await.map(drop)
}

struct Tenant {
    act: Act,
    node: u32,
    /// When the last request began.
    asked: Duration,
    history: SharedHistory,
    rng: SmallRng,
}

impl Tenant {
    async fn run(mut self) {
        while self.next_turn().await {
            let ended = match self.act {
                Act::Produce | Act::Fetch => self.use_topic().await,
                Act::Publish => self.publish(GUARDED).await,
                Act::Consume => self.consume(GUARDED).await,
                Act::PublishToKey => self.publish(GUARDED_KEY).await,
                Act::ConsumeKey => self.consume(GUARDED_KEY).await,
            };
            if ended.is_err_and(|error| error.is::<Forbidden>()) {
                self.note(self.asked, false);
            }
        }
    }

    /// Pauses, and tells whether another request is due.
    async fn next_turn(&mut self) -> bool {
        sleep(Duration::from_millis(self.rng.random_range(PAUSE_MS))).await;
        self.asked = now();
        self.asked < workload_end()
    }

    fn note(&self, from: Duration, is_admitted: bool) {
        self.history.borrow_mut().decision(Decision {
            act: self.act,
            node: self.node,
            from,
            until: now(),
            is_admitted,
        });
    }

    fn body(&self) -> String {
        self.asked.as_millis().to_string()
    }

    /// A node checks the permission first, so any other error, such as that of a follower, has admitted the request.
    async fn use_topic(&mut self) -> anyhow::Result<()> {
        let mut client = Client::logged_in(Password::TENANT);
        loop {
            let code = if self.act == Act::Produce {
                let mut batch = BatchBuilder::new(Compression::None);
                batch.push(1, None, Some(self.body().as_bytes()));
                let request = produce::request(PARTITION, batch.build()?);
                produce::outcome(&client.call_node(self.node, PRODUCE_VERSION, &request).await?).0
            } else {
                let request = fetch_request(PARTITION, 0, -1).with_max_bytes(1);
                fetched_partition(client.call_node(self.node, FETCH_VERSION, &request).await?)?.error_code
            };
            self.note(self.asked, code != ErrorCode::TopicAuthorizationFailed as i16);
            if !self.next_turn().await {
                return Ok(());
            }
        }
    }

    /// A message that gets a nack was admitted too.
    async fn publish(&mut self, log: &str) -> anyhow::Result<()> {
        let mut connection = Connection::open_as(self.node, Password::TENANT).await?;
        connection.ask(confirm::Select { no_wait: false }).await?;
        while self.next_turn().await {
            connection.publish("", log, &Properties::default(), self.body().as_bytes()).await?;
            connection.answered().await?;
            self.note(self.asked, true);
        }
        Ok(())
    }

    async fn consume(&mut self, log: &str) -> anyhow::Result<()> {
        let mut connection = Connection::open_as(self.node, Password::TENANT).await?;
        // A stream needs a prefetch and acknowledgements, which fall due only after more messages than a run has.
        let no_ack = self.act == Act::Consume;
        if !no_ack {
            connection.ask(basic::Qos { prefetch_count: u16::MAX, ..Default::default() }).await?;
        }
        self.asked = now();
        connection.ask(basic::Consume { queue: short(log), no_ack, ..Default::default() }).await?;
        self.note(self.asked, true);

        while now() < workload_end() {
            connection.beat().await?;
            if let Some(Event::Message(message)) = connection.event(BEAT).await? {
                let sent = Duration::from_millis(str::from_utf8(&message.body)?.parse()?);
                self.note(sent.max(self.asked), true);
            }
        }
        Ok(())
    }
}
