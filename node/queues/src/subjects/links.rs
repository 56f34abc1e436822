//! Tells each node with subjects or channels this node's interests and messages. Bounded by `WAITING_BYTES_MAX`.
//! Invariants: a link has one batch in flight, and a batch has interests before messages, so a reply finds the inbox
//! of its request; after any doubt the other node gets all interests again, and no message twice.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use model::NodeId;
use model::controller::Image;
use node_base::retry::Retry;
use node_cluster::{ListenerKind, PeerCallError};
use node_delivery::Offers;
use node_peer::rpc::requests::ForwardSubjects;
use node_peer::rpc::subjects::{Interest, MemberLogin, Role, SHARDED, Taken};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};
use wire::nats::Message;

use super::Subjects;
use super::channel_table::ChannelMessage;
use super::route::{Envelope, Route};
use super::table::Table;

/// The messages that wait for one node; further ones are dropped. From a quarter of it on, publishers pause.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// What the name of a waiting message's stream counts towards that bound.
const STREAM_BYTES: usize = 300;
/// Beyond so many changed interests, all are sent.
const CHANGES_MAX: usize = 64 << 10;
/// The logins of one batch, so that it fits into a frame. The members beyond them are judged only by their own node.
const LOGINS_MAX: usize = 64 << 10;
/// How often a link looks whether the other node lives, and still knows this node's interests.
const CHECK: Duration = Duration::from_millis(250);
/// How long a client waits for the other nodes to know its subscriptions.
const SPREAD_WITHIN: Duration = Duration::from_millis(500);
/// A large fan-out pauses only during this first part of a batch, since the sender's other messages wait behind it.
const PAUSES_WITHIN: Duration = Duration::from_millis(250);

/// A message, in the order of [`ForwardSubjects::messages`].
type Fields<'a> = [&'a [u8]; 7];

#[derive(Default)]
pub(super) struct Link {
    waiting: Mutex<Waiting>,
    filled: Notify,
    /// The version of this node's interests that the other node has.
    known: watch::Sender<u64>,
}

#[derive(Default)]
struct Waiting {
    /// `None` while the other node needs all interests.
    changed: Option<BTreeSet<Arc<Interest>>>,
    messages: Vec<[u32; 7]>,
    bytes: Vec<u8>,
    /// As [`ForwardSubjects::streams`].
    streams: BTreeMap<usize, String>,
}

impl Link {
    pub(super) fn note_change(&self, interest: &Arc<Interest>) {
        let mut waiting = self.waiting.lock();
        waiting.changed.take_if(|changed| changed.len() >= CHANGES_MAX);
        if let Some(changed) = &mut waiting.changed {
            changed.insert(interest.clone());
        }
        self.filled.notify_one();
    }
}

/// Whether the node serves subjects or channels.
fn takes_subscribers(image: &Image, node: NodeId) -> bool {
    let serves = |kind: ListenerKind| image.nodes.get(&node).is_some_and(|it| it.listeners.contains_key(kind.name()));
    serves(ListenerKind::Nats) || serves(ListenerKind::Redis)
}

impl Subjects {
    /// Runs a link to each other node once any takes subscribers, and enters the cursors that push. Never returns.
    pub async fn keep_links(self) {
        let mut images = self.image_watch();
        let mut offers = self.delivery().offers();
        let mut offered = Offers::new();
        let mut running = FuturesUnordered::new();
        loop {
            let image = images.borrow_and_update().clone();
            let is_used = image.nodes.keys().any(|node| takes_subscribers(&image, *node));
            for node in image.nodes.keys().copied().filter(|node| is_used && *node != self.node_id()) {
                if !self.0.state.read().links.contains_key(&node) {
                    let link = self.change(|state| state.links.entry(node).or_default().clone());
                    running.push(self.run_link(node, link));
                }
            }
            drop(image);

            tokio::select! {
                biased;
                Ok(()) = offers.changed() => {
                    let now = offers.borrow_and_update().clone();
                    self.enter_offers(&std::mem::replace(&mut offered, now), &offered);
                }
                Ok(()) = images.changed() => {}
                Some(()) = running.next() => {}
                else => std::future::pending().await,
            }
        }
    }

    fn enter_offers(&self, before: &Offers, now: &Offers) {
        for (from, to, more) in [(before, now, -1), (now, before, 1)] {
            for (log, offers) in from {
                let others = to.get(log).cloned().unwrap_or_default();
                for interest in
                    offers.iter().take_while(|_| !Arc::ptr_eq(offers, &others)).filter(|it| !others.contains(it))
                {
                    self.change(|state| {
                        state.table.set(self.node_id(), interest, u32::from(more > 0));
                        state.count_own(&Arc::new(interest.clone()), more);
                    });
                }
            }
        }
    }

    /// Waits briefly until the living nodes know of the subscriptions so far.
    pub async fn spread(&self) {
        let (version, links) = {
            let state = self.0.state.read();
            (state.version, state.links.clone())
        };
        let known = links.into_iter().filter(|(node, _)| self.is_served(*node)).map(async |(_, link)| {
            drop(link.known.subscribe().wait_for(|known| *known >= version).await);
        });
        drop(timeout(SPREAD_WITHIN, join_all(known)).await);
    }

    fn is_served(&self, node: NodeId) -> bool {
        self.is_presumed_alive(node) && takes_subscribers(&self.image.borrow(), node)
    }

    /// The other nodes that live, and take subscribers.
    pub(super) fn served_nodes(&self) -> Vec<NodeId> {
        let linked: Vec<NodeId> = self.0.state.read().links.keys().copied().collect();
        linked.into_iter().filter(|node| self.is_served(*node)).collect()
    }

    /// Queues a message. Returns whether the link is congested.
    pub(super) fn forward(&self, link: &Link, envelope: &Envelope<'_>, groups: &str) -> bool {
        let Message { subject, reply, headers, payload } = envelope.message;
        let [vhost, to, groups, subject, reply] =
            [envelope.vhost, envelope.to, groups, subject, reply].map(str::as_bytes);
        self.enqueue(link, [vhost, to, groups, subject, reply, headers, payload], envelope.stream)
    }

    /// Queues a message for each node, and waits briefly for the next batch of each congested link.
    pub(super) async fn forward_to_channel(&self, nodes: &[NodeId], message: ChannelMessage<'_>) {
        let groups: &[u8] = if message.is_sharded { SHARDED } else { &[] };
        let fields: Fields<'_> = [&[], &[], groups, &[], &[], message.channel, message.payload];
        let mut congested = Vec::new();
        for node in nodes {
            if let Some(link) = self.0.state.read().links.get(node)
                && self.enqueue(link, fields, None)
            {
                congested.push(link.known.subscribe());
            }
        }
        for mut known in congested {
            let _or_late = timeout(CHECK, known.changed()).await;
        }
    }

    fn enqueue(&self, link: &Link, fields: Fields<'_>, stream: Option<&str>) -> bool {
        let mut waiting = link.waiting.lock();
        let bytes = waiting.bytes.len() + size_of_val(&waiting.messages[..]) + STREAM_BYTES * waiting.streams.len();
        if bytes + fields.iter().map(|field| field.len()).sum::<usize>() > WAITING_BYTES_MAX {
            let limit = "the buffer for messages that wait for another node is full, so further messages are dropped";
            self.note_limit(limit, "core NATS and Redis Pub/Sub");
            self.metrics.traffic.subjects.dropped.inc();
            return true;
        }
        if waiting.messages.is_empty() {
            link.filled.notify_one();
        }
        if let Some(stream) = stream {
            let place = waiting.messages.len();
            waiting.streams.insert(place, stream.to_owned());
        }
        waiting.messages.push(fields.map(|field| field.len() as u32));
        fields.into_iter().for_each(|field| waiting.bytes.extend_from_slice(field));
        bytes >= WAITING_BYTES_MAX / 4
    }

    /// Ends when the node leaves the cluster.
    async fn run_link(&self, node: NodeId, link: Arc<Link>) {
        while self.image.borrow().nodes.contains_key(&node) {
            if !self.is_presumed_alive(node) && self.0.state.read().senders.contains(&node) {
                self.change(|state| state.forget(node));
            }
            if !self.is_served(node) {
                let lost = std::mem::take(&mut *link.waiting.lock());
                self.metrics.traffic.subjects.dropped.inc_by(lost.messages.len() as u64);
            } else if let Some(next) = self.next_batch(&link) {
                self.send_batch(node, &link, next).await;
            }
            drop(timeout(CHECK, link.filled.notified()).await);
        }

        self.change(|state| {
            state.links.remove(&node);
            state.forget(node);
        });
    }

    /// `None` if the other node neither lacks anything nor has anything to forget.
    fn next_batch(&self, link: &Link) -> Option<Outgoing> {
        let state = self.0.state.read();
        let fresh = Waiting { changed: Some(BTreeSet::new()), ..Waiting::default() };
        let Waiting { changed, messages, bytes, streams } = std::mem::replace(&mut *link.waiting.lock(), fresh);
        if changed.as_ref().is_some_and(BTreeSet::is_empty) && messages.is_empty() && state.own.is_empty() {
            return None;
        }

        let count =
            |interest: &Arc<Interest>| (Interest::clone(interest), state.own.get(interest).copied().unwrap_or(0));
        let counts: Vec<_> = match &changed {
            Some(changed) => changed.iter().map(count).collect(),
            None => state.own.keys().map(count).collect(),
        };
        let logins = logins_of(&state.table, &counts);
        let batch =
            ForwardSubjects { is_whole: changed.is_none(), counts, logins, messages, streams, bytes: bytes.into() };
        Some(Outgoing { batch, version: state.version })
    }

    async fn send_batch(&self, node: NodeId, link: &Link, outgoing: Outgoing) {
        let answer = loop {
            match self.peers.start_request(node, outgoing.batch.clone()).await {
                Err(PeerCallError::Unreachable(_)) if self.is_served(node) => {
                    // Each attempt copies and encodes the batch, which may have all interests of this node.
                    sleep(Retry::POLL.delay()).await;
                    while !self.peers.is_subjects_lane_up(node) && self.is_served(node) {
                        sleep(Retry::POLL.delay()).await;
                    }
                }
                answer => break answer.ok(),
            }
        };

        match answer {
            Some(Taken { knows_sender: true }) => {
                link.known.send_replace(outgoing.version);
                return;
            }
            Some(_) => {}
            None => _ = self.metrics.traffic.subjects.dropped.inc_by(outgoing.batch.messages.len() as u64),
        }
        link.waiting.lock().changed = None;
        link.filled.notify_one();
    }

    /// Takes a batch from another node. While memory is short, the subscribers' connections get time to write.
    #[doc(hidden)]
    pub async fn receive(&self, from: NodeId, batch: ForwardSubjects) -> Taken {
        let ForwardSubjects { is_whole, counts, mut logins, messages, streams, bytes } = batch;
        if messages.iter().flatten().map(|length| *length as usize).sum::<usize>() != bytes.len() {
            return Taken { knows_sender: false };
        }

        if is_whole || !counts.is_empty() {
            self.change(|state| {
                if is_whole {
                    state.forget(from);
                    state.senders.insert(from);
                }
                if state.senders.contains(&from) {
                    for (place, (interest, count)) in counts.iter().enumerate() {
                        match &interest.role {
                            Role::Channel(channel) => state.channels.set(from, channel, *count),
                            _ => state.table.set(from, interest, *count),
                        }
                        if let Some(logins) = logins.remove(&place) {
                            state.table.set_logins(from, interest, logins);
                        }
                    }
                }
            });
        }

        let began = Instant::now();
        let mut rest: &[u8] = &bytes;
        for (place, lengths) in messages.into_iter().enumerate() {
            let fields = lengths.map(|length| rest.split_off(..length as usize).unwrap_or_default());
            match self.deliver_forwarded(fields, streams.get(&place).map(String::as_str)) {
                Some(pause) if began.elapsed() < PAUSES_WITHIN => sleep(pause).await,
                Some(_) => yield_now().await,
                None => {}
            }
        }
        Taken { knows_sender: self.0.state.read().senders.contains(&from) }
    }

    /// Returns how long a publisher on this node would pause after the message.
    fn deliver_forwarded(&self, fields: Fields<'_>, stream: Option<&str>) -> Option<Duration> {
        if let [[], [], groups, _, _, channel, payload] = fields {
            let message = ChannelMessage { channel, is_sharded: groups == SHARDED, payload };
            let (_count, pause) = self.deliver_to_channel(message, |_| {});
            return pause;
        }
        self.route(Envelope { stream, ..envelope(fields)? }).pause
    }
}

/// A batch, and the version of the interests that it brings the other node to.
struct Outgoing {
    batch: ForwardSubjects,
    version: u64,
}

/// As [`ForwardSubjects::logins`].
fn logins_of(table: &Table, counts: &[(Interest, u32)]) -> BTreeMap<usize, BTreeSet<MemberLogin>> {
    let mut all = BTreeMap::new();
    let mut room = LOGINS_MAX;
    for (place, (interest, _)) in counts.iter().enumerate() {
        if let Some(logins) = table.own_logins(interest).filter(|logins| logins.len() <= room) {
            room -= logins.len();
            all.insert(place, logins);
        }
    }
    all
}

fn envelope<'a>(fields: Fields<'a>) -> Option<Envelope<'a>> {
    let [vhost, to, groups, subject, reply, headers, payload] = fields;
    let text = |field: &'a [u8]| str::from_utf8(field).ok();
    let message = Message { subject: text(subject)?, reply: text(reply)?, headers, payload };
    Some(Envelope { vhost: text(vhost)?, to: text(to)?, message, way: Route::Forwarded(text(groups)?), stream: None })
}
