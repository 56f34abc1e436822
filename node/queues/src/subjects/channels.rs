//! The entries for a client of Redis' channels, which have the links and the bounds of subjects, and no name in common.
//! A channel needs the permissions of a topic of its name.
//! Invariant: a subscription gets only the messages that its caller may read now, whatever its pattern.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::NodeId;
use model::controller::Image;
use model::controller::security::{Operation, Permission, Resource};
use model::planted::{self, Bug};
use node_cluster::access::{AccessError, Caller, Describe, Forbidden, Guarded, Read, Write};
use node_peer::rpc::subjects::{Channel, ChannelKind, Interest, Role};
use parking_lot::Mutex;
use wire::resp::Glob;

use super::channel_table::{ChannelMessage, ChannelReceiver, LocalSubscriber, Subscribers};
use super::fan_out::FanOut;
use super::{SESSION_BYTES_MAX, SUBSCRIPTIONS_BYTES_MAX, Subjects, TEXT_WEIGHT, WORD_BYTES};

/// The longest channel or pattern, since each message is matched with every pattern.
const CHANNEL_BYTES_MAX: usize = 1_024;

/// A client's subscriptions, until it is dropped.
pub struct ChannelSession {
    subjects: Subjects,
    id: u64,
    receiver: Arc<dyn ChannelReceiver>,
    own: Mutex<Subscriptions>,
}

#[derive(Default)]
struct Subscriptions {
    /// For each [`ChannelKind`] the names, with the login under which the client has subscribed.
    names: [BTreeMap<Bytes, Arc<Caller>>; 3],
    bytes: usize,
}

#[derive(Debug, thiserror::Error)]
pub enum ChannelError {
    #[error("a channel name or pattern must be at most {CHANNEL_BYTES_MAX} bytes long")]
    LongName,
    #[error("the node or the connection has reached its subscription limit: unsubscribe first")]
    TooMany,
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
}

/// A name that a client has subscribed to or left.
pub struct Confirmation {
    /// `None` if the client had nothing to leave.
    pub name: Option<Bytes>,
    /// The client's subscriptions after that: those to sharded channels, or else all others.
    pub count: usize,
}

struct ChannelName<'a>(&'a [u8]);

impl Guarded for ChannelName<'_> {
    fn permissions<'a>(&'a self, operation: Operation, _: &'a Image) -> Vec<Permission<'a>> {
        vec![operation.on(Resource { name: String::from_utf8_lossy(self.0), ..Resource::topic("") })]
    }
}

impl Subscriptions {
    fn of(&self, kind: ChannelKind) -> &BTreeMap<Bytes, Arc<Caller>> {
        &self.names[kind as usize]
    }

    fn confirm(&self, kind: ChannelKind, name: Option<Bytes>) -> Confirmation {
        let count = match kind {
            ChannelKind::Sharded => self.of(kind).len(),
            _ => self.of(ChannelKind::Plain).len() + self.of(ChannelKind::Pattern).len(),
        };
        Confirmation { name, count }
    }
}

/// What a subscription counts towards the bounds. A pattern also counts the most steps that it adds to a publish.
fn weight(kind: ChannelKind, name: &[u8]) -> usize {
    let steps = if kind == ChannelKind::Pattern { Glob(name).repeated_bytes() * CHANNEL_BYTES_MAX } else { 0 };
    TEXT_WEIGHT * (name.len() + WORD_BYTES) + steps
}

fn interest_in(channel: Channel) -> Arc<Interest> {
    Arc::new(Interest { vhost: String::new(), subject: String::new(), role: Role::Channel(channel) })
}

fn check_length(name: &[u8]) -> Result<(), ChannelError> {
    if name.len() > CHANNEL_BYTES_MAX { Err(ChannelError::LongName) } else { Ok(()) }
}

impl Subjects {
    pub fn channel_session(&self, receiver: Arc<dyn ChannelReceiver>) -> ChannelSession {
        ChannelSession { subjects: self.clone(), id: self.new_id(), receiver, own: Mutex::default() }
    }

    /// The entry for publishing. Returns how many subscriptions of the cluster match, whatever their permissions.
    pub async fn publish_to_channel(
        &self,
        caller: &Caller,
        message: ChannelMessage<'_>,
    ) -> Result<usize, ChannelError> {
        check_length(message.channel)?;
        self.0.access.authorize(caller, Write, ChannelName(message.channel))?;
        self.metrics.traffic.channels.published.inc();

        let mut nodes = Vec::new();
        let (count, pause) = self.deliver_to_channel(message, |node| nodes.push(node));
        // This may be the reply to a request that has overtaken its client's SUBSCRIBE on the way here.
        if count == 0 {
            nodes = self.served_nodes();
        }
        nodes.sort_unstable();
        if !planted::is(Bug::ForwardedForEachMatch) {
            nodes.dedup();
        }
        self.forward_to_channel(&nodes, message).await;
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
        Ok(count)
    }

    /// Hands a message to this node's subscribers, and calls `elsewhere` with each node of the others. Returns how many
    /// there are in all, and how long the publisher should pause.
    pub(super) fn deliver_to_channel(
        &self,
        message: ChannelMessage<'_>,
        mut elsewhere: impl FnMut(NodeId),
    ) -> (usize, Option<Duration>) {
        let mut count = 0;
        let fan_out = FanOut::new(&self.0.large_messages, message.payload);
        self.0.state.read().channels.each(message, |subscribers, pattern| {
            for LocalSubscriber { caller, receiver } in subscribers.locals.values() {
                if self.0.access.authorize(caller, Read, ChannelName(message.channel)).is_ok() {
                    receiver.deliver(message, pattern, fan_out.add_receiver());
                }
            }
            subscribers.nodes.keys().copied().for_each(&mut elsewhere);
            count += subscribers.count();
        });
        (count, fan_out.pause())
    }

    /// How many names have a subscriber in the cluster.
    pub fn channel_count(&self, kind: ChannelKind) -> usize {
        self.0.state.read().channels.of(kind).len()
    }

    /// The matching channels that have a subscriber in the cluster, and that the caller may describe.
    pub async fn list_channels(&self, caller: &Caller, kind: ChannelKind, pattern: Glob<'_>) -> Vec<Bytes> {
        let all: Vec<Bytes> = self.0.state.read().channels.of(kind).keys().cloned().collect();
        let mut shown = Vec::new();
        for name in all {
            tokio::task::coop::consume_budget().await;
            if pattern.is_match(&name) && self.0.access.may(caller, Operation::Describe, &ChannelName(&name)) {
                shown.push(name);
            }
        }
        shown
    }

    /// The subscribers of a channel in the cluster, without those of patterns.
    pub fn subscriber_count(&self, caller: &Caller, kind: ChannelKind, name: &[u8]) -> Result<usize, Forbidden> {
        self.0.access.authorize(caller, Describe, ChannelName(name))?;
        Ok(self.0.state.read().channels.of(kind).get(name).map_or(0, Subscribers::count))
    }
}

impl ChannelSession {
    pub fn is_subscribed(&self) -> bool {
        self.own.lock().bytes > 0
    }

    /// Subscribes to all names or to none, and waits until the other nodes know of it. Messages may come meanwhile.
    /// A pattern needs no permission, since each message is judged.
    pub async fn subscribe(
        &self,
        caller: &Arc<Caller>,
        kind: ChannelKind,
        names: &[Bytes],
    ) -> Result<Vec<Confirmation>, ChannelError> {
        for name in names {
            check_length(name)?;
            if kind != ChannelKind::Pattern {
                self.subjects.0.access.authorize(caller, Read, ChannelName(name))?;
            }
        }
        let confirmations = self.add(caller, kind, names)?;
        self.subjects.spread().await;
        Ok(confirmations)
    }

    /// Leaves the names, or without names all of the kind, and waits until the other nodes know of it.
    pub async fn unsubscribe(&self, kind: ChannelKind, names: &[Bytes]) -> Vec<Confirmation> {
        let confirmations = self.remove(kind, names);
        self.subjects.spread().await;
        confirmations
    }

    /// Leaves everything at once.
    pub fn clear(&self) {
        if self.is_subscribed() {
            for kind in [ChannelKind::Plain, ChannelKind::Pattern, ChannelKind::Sharded] {
                self.remove(kind, &[]);
            }
        }
    }

    /// Checks the logins under which the client has subscribed, since it may have logged in as another user since.
    pub fn check_logins(&self) -> Result<(), AccessError> {
        let own = self.own.lock();
        own.names.iter().flat_map(BTreeMap::values).try_for_each(|caller| self.subjects.0.access.admits(caller))
    }

    /// Checks that the client may still read the channels that it has subscribed to by name.
    pub fn check_permissions(&self) -> Result<(), Forbidden> {
        let own = self.own.lock();
        for (name, caller) in own.of(ChannelKind::Plain).iter().chain(own.of(ChannelKind::Sharded)) {
            self.subjects.0.access.authorize(caller, Read, ChannelName(name))?;
        }
        Ok(())
    }

    fn add(&self, caller: &Arc<Caller>, kind: ChannelKind, names: &[Bytes]) -> Result<Vec<Confirmation>, ChannelError> {
        let mut own = self.own.lock();
        let mut state = self.subjects.0.state.write();
        let new = names.iter().filter(|name| !own.of(kind).contains_key(*name));
        let bytes: usize = new.map(|name| weight(kind, name)).sum();
        if own.bytes + bytes > SESSION_BYTES_MAX || state.own_bytes + bytes > SUBSCRIPTIONS_BYTES_MAX {
            return Err(ChannelError::TooMany);
        }

        let mut confirmations = Vec::new();
        for name in names {
            let channel = Channel { kind, name: name.to_vec() };
            let local = LocalSubscriber { caller: caller.clone(), receiver: self.receiver.clone() };
            state.channels.change(&channel, |subscribers| drop(subscribers.locals.insert(self.id, local)));
            // A slice would keep its whole read buffer.
            if own.names[kind as usize].insert(Bytes::copy_from_slice(name), caller.clone()).is_none() {
                state.count_own(&interest_in(channel), 1);
                state.own_bytes += weight(kind, name);
                self.subjects.metrics.traffic.channels.count(own.bytes == 0, 1);
                own.bytes += weight(kind, name);
            }
            confirmations.push(own.confirm(kind, Some(name.clone())));
        }
        Ok(confirmations)
    }

    fn remove(&self, kind: ChannelKind, names: &[Bytes]) -> Vec<Confirmation> {
        let mut own = self.own.lock();
        let names: Vec<Bytes> = if names.is_empty() { own.of(kind).keys().cloned().collect() } else { names.to_vec() };
        if names.is_empty() {
            return vec![own.confirm(kind, None)];
        }

        let mut state = self.subjects.0.state.write();
        let mut confirmations = Vec::new();
        for name in names {
            if own.names[kind as usize].remove(&name).is_some() {
                let channel = Channel { kind, name: name.to_vec() };
                state.channels.change(&channel, |subscribers| drop(subscribers.locals.remove(&self.id)));
                state.count_own(&interest_in(channel), -1);
                state.own_bytes -= weight(kind, &name);
                own.bytes -= weight(kind, &name);
                self.subjects.metrics.traffic.channels.count(own.bytes == 0, -1);
            }
            confirmations.push(own.confirm(kind, Some(name)));
        }
        confirmations
    }
}

impl Drop for ChannelSession {
    fn drop(&mut self) {
        self.clear();
    }
}
