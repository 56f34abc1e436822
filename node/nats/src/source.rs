//! Takes a flow's messages from its consumer's named cursor or reader, a page in each round, and waits for more.
//! Invariant: a message waits at the leader while the client is behind, and one that reaches nobody is given back.
use model::stream::{LeaseVerdict, Receipt};
use node_base::memory::Charge;
use node_cluster::access::Rate;
use node_delivery::{
    Advisory, ByteLimit, ConsumerEvent, Handover, KnownReader, PullError, StreamError, TakeRequest, Waiter,
};
use node_queues::subjects::server_name;
use tokio::sync::SemaphorePermit;

use super::burst::PageSender;
use super::carried::Carried;
use super::client::Client;
use super::consumer::{AckPolicy, Consumer};
use super::flow::Flow;
use super::json;

/// The most bytes of one take.
const TAKE_BYTES: usize = 1 << 20;
/// The least bytes of one take while a quarter of the share is free, so that many concurrent pulls get whole batches.
const TAKE_BYTES_MIN: usize = 64 << 10;
/// If the next message does not fit into a round's memory, the round is repeated with so many times as much.
const GROWTH: usize = 4;

pub struct Source<'a> {
    flow: &'a Flow<'a>,
    consumer: &'a Consumer,
    kind: Kind<'a>,
}

enum Kind<'a> {
    Cursor(&'a Waiter),
    /// A reader has no line, and nothing to settle.
    Reader(&'a KnownReader),
}

/// What a round asks for.
#[derive(Clone, Copy)]
pub struct Demand {
    pub messages: usize,
    pub bytes: Option<usize>,
    /// Only a flow that will wait for more joins a cursor's line.
    pub may_wait: bool,
}

/// What a round has sent.
#[derive(Default)]
pub struct Round {
    pub messages: usize,
    pub bytes: usize,
    /// Whether a further round would find nothing, until the consumer has news.
    pub is_drained: bool,
}

/// What a round holds of its connection and its node until its page is sent.
struct Reserved<'a> {
    _turn: Option<SemaphorePermit<'a>>,
    memory: Charge,
    /// The most bytes of the page.
    bytes: usize,
    /// Whether the memory may be too little for one message, so that the first message must fit too.
    is_short: bool,
}

impl Reserved<'_> {
    /// Leaves the memory of a page that is sent to the client's write buffer.
    fn hand_to(self, client: &Client) {
        client.output.adopt(self.memory);
    }
}

impl<'a> Source<'a> {
    /// Unless the flow `wants_rest`, any message ends its wait.
    pub fn new(flow: &'a Flow<'a>, consumer: &'a Consumer, wants_rest: bool) -> Self {
        let kind = match &consumer.reader {
            Some(reader) => Kind::Reader(reader),
            None => Kind::Cursor(
                flow.waiter.get_or_init(|| flow.client.delivery().wait_queues().new_waiter(&flow.cursor, wants_rest)),
            ),
        };
        Self { flow, consumer, kind }
    }

    /// Whether the leader shares the messages among the flows of all nodes.
    pub fn gets_allotments(&self) -> bool {
        matches!(self.kind, Kind::Cursor(_))
    }

    /// Waits until a round may find more than the last one, or the flow is not wanted. Cancel safe.
    pub async fn news(&self) -> Result<(), StreamError> {
        let flow = self.flow;
        let permit = flow.permit(self.consumer)?;
        let news = async {
            match &self.kind {
                Kind::Cursor(waiter) => flow.client.delivery().wait_queues().await_wake_up(waiter).await,
                Kind::Reader(reader) => flow.client.delivery().readers().wait_reader(&permit, reader).await,
            }
        };
        tokio::select! {
            biased;
            () = flow.unwanted() => Ok(()),
            forbidden = flow.client.session.access().revoked(|| flow.permit(self.consumer).map(drop)) => Err(forbidden),
            () = news => Ok(()),
        }
    }

    /// Waits outside the line until the quotas allow a take. Returns false if `expired` comes first, or the flow
    /// is not wanted.
    pub async fn wait_for_quota(&self, expired: impl Future<Output = ()>) -> Result<bool, StreamError> {
        let flow = self.flow;
        if let Kind::Cursor(waiter) = &self.kind {
            waiter.leave();
        }
        let permit = flow.permit(self.consumer)?;
        let expires_ms = json::ms(self.consumer.config.inactive_threshold);
        let consumers = flow.client.delivery().consumers();
        // A pull that ends at once is a use too.
        if expires_ms.is_some() {
            consumers.note_in_use(&permit).await?;
        }
        tokio::select! {
            biased;
            () = flow.unwanted() => Ok(false),
            () = expired => Ok(false),
            () = flow.client.quota.wait_to_take() => Ok(true),
            gone = consumers.prevent_expiry(&permit, expires_ms), if expires_ms.is_some() => Err(gone),
        }
    }

    /// Takes one page, and sends it.
    pub async fn round(&self, demand: Demand) -> Result<Round, StreamError> {
        let mut needed = None;
        loop {
            let reserved = tokio::select! {
                biased;
                reserved = self.reserve(needed) => reserved,
                () = self.flow.given_up() => return Ok(Round::default()),
            };
            // The rounds that had their turn earlier may have used up the quota.
            if self.flow.client.quota.is_in_debt(Rate::Consume) {
                return Ok(Round::default());
            }

            let is_limited_by_client = demand.bytes.is_some_and(|bytes| bytes <= reserved.bytes);
            let may_grow = reserved.is_short && !is_limited_by_client;
            needed = Some(reserved.memory.bytes() * GROWTH);
            let round = match &self.kind {
                Kind::Cursor(waiter) => self.take(demand.may_wait.then_some(*waiter), demand, reserved).await,
                Kind::Reader(reader) => Box::pin(self.read(reader, demand, reserved)).await,
            };
            if !may_grow || !matches!(round, Err(StreamError::NotPulled(PullError::TooLarge))) {
                return round;
            }
        }
    }

    async fn take(
        &self,
        waiter: Option<&Waiter>,
        demand: Demand,
        reserved: Reserved<'a>,
    ) -> Result<Round, StreamError> {
        let Self { flow, consumer, .. } = *self;
        let client = flow.client;
        let (take, fit) = self.request(demand, &reserved);
        let permit = flow.permit(consumer)?;
        if consumer.config.acks.ack_policy == AckPolicy::None {
            client.output.protect();
        }

        let mut handover = self.handover();
        let mut in_order = client.order.begin(flow.cursor.stream.group(), &flow.cursor.name);
        let consumers = client.delivery().consumers();
        let (page, leased) = consumers.pull(&permit, take, fit, consumer.digest, waiter, &handover).await?;
        if client.quota.limits_writes()
            && consumer.config.acks.ack_policy != AckPolicy::None
            && let Ok(leases) = consumer.leases()
        {
            let names = format!("{}.{}", flow.stream_name(), flow.cursor.name);
            client.quota.leases.note(&names, &permit, &leases, &page, &leased);
        }
        // Carried acknowledgements may free messages that only the next plan sees, as with order by key.
        let has_carried = flow.carried.lock().note_committed();
        let is_drained = !has_carried && page.left == 0;
        if let Some((first, last)) = leased.deliveries.first().zip(leased.deliveries.last()) {
            in_order.wait(first.sequence..=last.sequence).await;
        }

        let mut receipts = Vec::new();
        let mut sender = PageSender::new(flow, consumer);
        let sending = sender.send(&page, &leased, |offset, delivery| {
            handover.note_sent(offset);
            if consumer.config.acks.ack_policy == AckPolicy::None {
                receipts.push(Receipt { offset, deliveries: delivery.count, verdict: LeaseVerdict::Accept });
            }
        });
        let sent = sending.await;
        if sent.is_ok() {
            handover.note_all_sent();
        }
        drop((page, handover, in_order));
        reserved.hand_to(client);

        if consumer.yields_name {
            // A durable consumer may have replaced this one while the client was behind.
            Box::pin(consumers.settle_generation(&permit, consumer.generation, &receipts)).await?;
        } else if !receipts.is_empty() {
            consumers.settle_leases(&permit, &receipts).await?;
        }
        if !leased.dead.is_empty() {
            let delivery_limit = json::limit(consumer.config.acks.max_deliver).unwrap_or(0);
            let event = ConsumerEvent::Exhausted { offsets: leased.dead, delivery_limit };
            client.session.advise(Advisory { cursor: flow.cursor.clone(), event }).await;
        }
        sent.map(|()| Round { messages: sender.messages, bytes: sender.bytes, is_drained })
    }

    async fn read(&self, reader: &KnownReader, demand: Demand, reserved: Reserved<'a>) -> Result<Round, StreamError> {
        let flow = self.flow;
        let (take, fit) = self.request(demand, &reserved);
        let permit = flow.permit(self.consumer)?;
        let (page, leased, pull) = flow.client.delivery().readers().pull_reader(&permit, reader, take, fit).await?;

        let mut sender = PageSender::new(flow, self.consumer);
        sender.send(&page, &leased, |offset, delivery| pull.note_sent(offset, delivery)).await?;
        reserved.hand_to(flow.client);
        Ok(Round { messages: sender.messages, bytes: sender.bytes, is_drained: page.left == 0 })
    }

    /// Takes what the node can spare for a page, or else waits for the bytes that are `needed`.
    async fn reserve(&self, needed: Option<usize>) -> Reserved<'a> {
        let client = self.flow.client;
        client.output.wait_for_space().await;
        let turn = client.turns.acquire().await.ok();

        let account = client.output.account();
        let whole = TAKE_BYTES.max(client.shared.config.payload_bytes_max);
        let memory = if let Some(needed) = needed {
            let mut memory = account.charge(0);
            memory.grow(needed.min(whole)).await;
            memory
        } else {
            let mut memory = account.take_some(TAKE_BYTES).await;
            if memory.bytes() < TAKE_BYTES_MIN && account.free() > account.capacity() / 4 {
                memory.try_cover(TAKE_BYTES_MIN);
            }
            memory
        };

        // A page of more than a second's worth would make long pauses.
        let rate = client.quota.throttle.rate(Rate::Consume);
        let bytes = rate.map_or(memory.bytes(), |rate| memory.bytes().min(rate as usize));
        Reserved { _turn: turn, is_short: memory.bytes() < whole, memory, bytes }
    }

    fn request(&self, demand: Demand, reserved: &Reserved<'_>) -> (TakeRequest, ByteLimit) {
        let flow = self.flow;
        let take = TakeRequest { consumer: server_name(flow.client.shared.node_id()), count: demand.messages };
        let asked = demand.bytes.filter(|bytes| *bytes <= reserved.bytes);
        let overhead = ByteLimit::DELIVERY_BYTES + flow.stream_name().len() + flow.cursor.name.len();
        let is_strict = asked.is_some() || reserved.is_short;
        (take, ByteLimit { bytes: asked.unwrap_or(reserved.bytes), overhead, is_strict })
    }

    /// Carries the pull's acknowledgements, unless an ephemeral consumer has taken their consumer's name.
    fn handover(&self) -> Handover {
        let mut carried = self.flow.carried.lock();
        if self.consumer.ephemeral.is_some() {
            *carried = Carried::default();
        }
        let mut handover = self.flow.client.delivery().consumers().handover();
        handover.carry(carried.receipts.clone());
        handover
    }
}
