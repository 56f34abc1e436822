//! The subscriptions of all nodes to Redis' channels. It is apart from the table of subjects, so nothing crosses.
//! Invariant: every name in it has a subscriber.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use model::NodeId;
use node_cluster::SharedBytes;
use node_cluster::access::Caller;
use node_peer::rpc::subjects::{Channel, ChannelKind};
use wire::resp::Glob;

#[derive(Clone, Copy, Debug)]
pub struct ChannelMessage<'a> {
    pub channel: &'a [u8],
    pub is_sharded: bool,
    pub payload: &'a [u8],
}

/// Where a client's messages go. Called while the table is locked, so it must neither wait nor subscribe.
pub trait ChannelReceiver: Send + Sync {
    /// `pattern` is set if the subscription is to a pattern. `shared`, if given, is sent in place of the payload and
    /// the line end behind it.
    fn deliver(&self, message: ChannelMessage<'_>, pattern: Option<&[u8]>, shared: Option<&Arc<SharedBytes>>);
}

/// A subscription of this node.
pub(super) struct LocalSubscriber {
    pub(super) caller: Arc<Caller>,
    pub(super) receiver: Arc<dyn ChannelReceiver>,
}

#[derive(Default)]
pub(super) struct Subscribers {
    /// By the ids of their sessions.
    pub(super) locals: BTreeMap<u64, LocalSubscriber>,
    /// How many each other node has.
    pub(super) nodes: BTreeMap<NodeId, u32>,
}

/// The names of each [`ChannelKind`].
#[derive(Default)]
pub(super) struct ChannelTable([BTreeMap<Bytes, Subscribers>; 3]);

impl Subscribers {
    pub(super) fn count(&self) -> usize {
        self.locals.len() + self.nodes.values().map(|count| *count as usize).sum::<usize>()
    }
}

impl ChannelTable {
    pub(super) fn of(&self, kind: ChannelKind) -> &BTreeMap<Bytes, Subscribers> {
        &self.0[kind as usize]
    }

    /// Calls `found` for the subscribers of the message's channel, and then for those of each matching pattern.
    pub(super) fn each(&self, message: ChannelMessage<'_>, mut found: impl FnMut(&Subscribers, Option<&[u8]>)) {
        let kind = if message.is_sharded { ChannelKind::Sharded } else { ChannelKind::Plain };
        if let Some(subscribers) = self.of(kind).get(message.channel) {
            found(subscribers, None);
        }
        if message.is_sharded {
            return;
        }
        for (pattern, subscribers) in self.of(ChannelKind::Pattern) {
            if Glob(&pattern[..]).is_match(message.channel) {
                found(subscribers, Some(&pattern[..]));
            }
        }
    }

    pub(super) fn change(&mut self, channel: &Channel, change: impl FnOnce(&mut Subscribers)) {
        let names = &mut self.0[channel.kind as usize];
        let subscribers = names.entry(Bytes::copy_from_slice(&channel.name)).or_default();
        change(subscribers);
        if subscribers.count() == 0 {
            names.remove(&channel.name[..]);
        }
    }

    /// Sets how many subscribers another node has.
    pub(super) fn set(&mut self, node: NodeId, channel: &Channel, count: u32) {
        self.change(channel, |subscribers| {
            subscribers.nodes.remove(&node);
            if count > 0 {
                subscribers.nodes.insert(node, count);
            }
        });
    }

    /// Removes all subscribers of another node.
    pub(super) fn forget(&mut self, node: NodeId) {
        for names in &mut self.0 {
            names.retain(|_, subscribers| {
                subscribers.nodes.remove(&node);
                subscribers.count() > 0
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_only_plain_channels_and_the_table_ends_empty() {
        let mut table = ChannelTable::default();
        let plain = Channel { kind: ChannelKind::Plain, name: b"news".to_vec() };
        table.set(NodeId(1), &plain, 1);
        table.set(NodeId(2), &Channel { kind: ChannelKind::Pattern, name: b"n*".to_vec() }, 2);
        table.set(NodeId(2), &Channel { kind: ChannelKind::Sharded, ..plain.clone() }, 4);

        for (channel, is_sharded, wanted) in [("news", false, 3), ("news", true, 4), ("n*", false, 2), ("n", true, 0)] {
            let mut count = 0;
            let message = ChannelMessage { channel: channel.as_bytes(), is_sharded, payload: b"" };
            table.each(message, |subscribers, _| count += subscribers.count());
            assert_eq!(count, wanted, "{message:?}");
        }

        table.set(NodeId(1), &plain, 0);
        table.forget(NodeId(2));
        assert!(table.0.iter().all(BTreeMap::is_empty));
    }
}
