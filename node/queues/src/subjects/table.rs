//! The interests of all nodes in subjects, as a tree of words for each virtual host.
//! Invariant: every branch leads to an interest.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::NodeId;
use model::subject::{ONE, REST};
use node_cluster::SharedBytes;
use node_cluster::access::Caller;
use node_peer::rpc::subjects::{Interest, MemberLogin, PushConsumer, Role};
use wire::nats::Message;

/// Where the messages of a subscription go. Called while the table is locked, so it must neither wait nor subscribe.
pub trait Receiver: Send + Sync {
    /// Returns false if the subscription takes no more messages. `shared`, if given, is sent in place of the payload
    /// and the line end behind it.
    fn deliver(&self, message: &Message<'_>, shared: Option<&Arc<SharedBytes>>) -> bool;

    /// A cursor pushes to the subscription's subject. It may be offered again.
    fn offer(&self, source: &PushConsumer);
}

/// A subscription of this node.
pub(super) struct Local {
    pub(super) id: u64,
    pub(super) session: u64,
    pub(super) caller: Arc<Caller>,
    pub(super) interest: Arc<Interest>,
    pub(super) receiver: Arc<dyn Receiver>,
}

#[derive(Default)]
pub(super) struct Members {
    /// By their ids.
    pub(super) locals: BTreeMap<u64, Local>,
    /// How many each other node has.
    pub(super) nodes: BTreeMap<NodeId, u32>,
    /// Who the members of a group at another node are, if that node has said so.
    pub(super) logins: BTreeMap<NodeId, BTreeSet<MemberLogin>>,
}

/// The interests in one pattern.
#[derive(Default)]
pub(super) struct Audience {
    pub(super) subscribers: Members,
    pub(super) groups: BTreeMap<String, Members>,
    sources: BTreeSet<(PushConsumer, NodeId)>,
}

#[derive(Default)]
struct Branch {
    next: BTreeMap<Box<str>, Branch>,
    audience: Audience,
}

#[derive(Default)]
pub(super) struct Table {
    /// The first word is the virtual host.
    root: Branch,
    entries: usize,
}

impl Members {
    fn len(&self) -> usize {
        self.locals.len() + self.nodes.len()
    }

    fn forget(&mut self, node: NodeId) {
        self.nodes.remove(&node);
        self.logins.remove(&node);
    }
}

impl Audience {
    /// The nodes that have announced this source, in ascending order.
    pub(super) fn nodes_with(&self, source: &PushConsumer) -> Vec<NodeId> {
        let all_nodes = (source.clone(), NodeId(0))..=(source.clone(), NodeId(u32::MAX));
        self.sources.range(all_nodes).map(|(_, node)| *node).collect()
    }

    pub(super) fn has_members(&self) -> bool {
        self.subscribers.len() > 0 || !self.groups.is_empty()
    }

    fn len(&self) -> usize {
        self.subscribers.len() + self.groups.values().map(Members::len).sum::<usize>() + self.sources.len()
    }

    fn members(&mut self, role: &Role) -> &mut Members {
        match role {
            Role::Member(group) => self.groups.entry(group.clone()).or_default(),
            Role::Subscriber | Role::Source(_) | Role::Channel(_) => &mut self.subscribers,
        }
    }

    /// Returns how many entries the change has added.
    fn change(&mut self, change: impl FnOnce(&mut Self)) -> isize {
        let before = self.len();
        change(self);
        self.groups.retain(|_, members| members.len() > 0);
        self.len().cast_signed() - before.cast_signed()
    }
}

impl Branch {
    fn is_bare(&self) -> bool {
        self.next.is_empty() && !self.audience.has_members() && self.audience.sources.is_empty()
    }

    fn change<'a>(&mut self, mut words: impl Iterator<Item = &'a str>, change: impl FnOnce(&mut Audience)) -> isize {
        let Some(word) = words.next() else { return self.audience.change(change) };
        let next = self.next.entry(word.into()).or_default();
        let added = next.change(words, change);
        if next.is_bare() {
            self.next.remove(word);
        }
        added
    }

    fn change_all(&mut self, change: &impl Fn(&mut Audience)) -> isize {
        let added =
            self.audience.change(change) + self.next.values_mut().map(|next| next.change_all(change)).sum::<isize>();
        self.next.retain(|_, next| !next.is_bare());
        added
    }

    /// `words` are the rest of a subject, if it has any.
    fn each<'a>(&'a self, words: Option<&str>, found: &mut impl FnMut(&'a Audience)) {
        let Some(words) = words else { return found(&self.audience) };
        let (word, rest) = words.split_once('.').map_or((words, None), |(word, rest)| (word, Some(rest)));
        if let Some(all) = self.next.get(REST) {
            found(&all.audience);
        }
        let named = self.next.get(word).filter(|_| word != ONE && word != REST);
        named.into_iter().chain(self.next.get(ONE)).for_each(|next| next.each(rest, found));
    }
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.entries
    }

    /// Calls `found` for each pattern that matches the subject.
    pub(super) fn each<'a>(&'a self, vhost: &str, subject: &str, mut found: impl FnMut(&'a Audience)) {
        if let Some(branch) = self.root.next.get(vhost) {
            branch.each(Some(subject), &mut found);
        }
    }

    /// The interests in exactly this pattern.
    pub(super) fn exactly(&self, vhost: &str, pattern: &str) -> Option<&Audience> {
        let mut words = [vhost].into_iter().chain(pattern.split('.'));
        words.try_fold(&self.root, |branch, word| branch.next.get(word)).map(|branch| &branch.audience)
    }

    /// The subscription of this node that matches the subject, unless any other does, or it is in a group.
    pub(super) fn sole_subscriber(&self, vhost: &str, subject: &str) -> Option<&Local> {
        let mut matching = 0;
        let mut local = None;
        self.each(vhost, subject, |audience| {
            matching += audience.subscribers.len() + audience.groups.len();
            local = local.or(audience.subscribers.locals.values().next());
        });
        local.filter(|_| matching == 1)
    }

    fn change(&mut self, interest: &Interest, change: impl FnOnce(&mut Audience)) {
        let words = [interest.vhost.as_str()].into_iter().chain(interest.subject.split('.'));
        self.entries = self.entries.saturating_add_signed(self.root.change(words, change));
    }

    pub(super) fn add(&mut self, interest: &Interest, local: Local) {
        self.change(interest, |audience| {
            audience.sources.iter().for_each(|(source, _)| local.receiver.offer(source));
            audience.members(&interest.role).locals.insert(local.id, local);
        });
    }

    pub(super) fn remove(&mut self, interest: &Interest, id: u64) {
        self.change(interest, |audience| drop(audience.members(&interest.role).locals.remove(&id)));
    }

    /// Sets how often a node has an interest. For this node that is only a source.
    pub(super) fn set(&mut self, node: NodeId, interest: &Interest, count: u32) {
        self.change(interest, |audience| match &interest.role {
            Role::Source(source) if count == 0 => _ = audience.sources.remove(&(source.clone(), node)),
            Role::Source(source) => {
                audience.sources.insert((source.clone(), node));
                let members = audience.groups.values().chain([&audience.subscribers]);
                members.flat_map(|members| members.locals.values()).for_each(|local| local.receiver.offer(source));
            }
            role => {
                let members = audience.members(role);
                members.forget(node);
                if count > 0 {
                    members.nodes.insert(node, count);
                }
            }
        });
    }

    /// Notes who another node's members are, until the next [`Self::set`] of that interest.
    pub(super) fn set_logins(&mut self, node: NodeId, interest: &Interest, logins: BTreeSet<MemberLogin>) {
        self.change(interest, |audience| drop(audience.members(&interest.role).logins.insert(node, logins)));
    }

    /// Who this node's members of a group are; `None` unless it has some, and all are users.
    pub(super) fn own_logins(&self, interest: &Interest) -> Option<BTreeSet<MemberLogin>> {
        let Role::Member(group) = &interest.role else { return None };
        let audience = self.exactly(&interest.vhost, &interest.subject)?;
        let members = audience.groups.get(group).filter(|members| !members.locals.is_empty())?;

        let login = |Local { caller, .. }: &Local| {
            Some(MemberLogin { user: caller.principal.user()?.to_owned(), address: caller.address.ip() })
        };
        members.locals.values().map(login).collect()
    }

    /// Removes all interests of another node.
    pub(super) fn forget(&mut self, node: NodeId) {
        let added = self.root.change_all(&|audience| {
            audience.sources.retain(|(_, at)| *at != node);
            audience.groups.values_mut().chain([&mut audience.subscribers]).for_each(|members| members.forget(node));
        });
        self.entries = self.entries.saturating_add_signed(added);
    }
}

#[cfg(test)]
mod tests {
    use model::subject;

    use super::*;

    #[test]
    fn the_table_finds_each_matching_pattern_once_and_ends_empty() {
        let patterns = [">", "*", "a", "a.>", "a.*", "*.b", "a.b", "a.*.c", "*.*.>", "#"];
        let interest =
            |pattern: &str| Interest { vhost: "/".to_owned(), subject: pattern.to_owned(), role: Role::Subscriber };
        let mut table = Table::default();
        for (node, pattern) in (0..).zip(patterns) {
            table.set(NodeId(node), &interest(pattern), 1);
        }

        for sent in ["a", "b", "a.b", "a.b.c", "b.b", "*", "a.*", "a.>", "#"] {
            let mut found = Vec::new();
            table.each("/", sent, |audience| {
                found.extend(audience.subscribers.nodes.keys().map(|node| node.0 as usize))
            });
            table.each("other", sent, |_| panic!("a virtual host has subjects of its own"));
            found.sort_unstable();
            let matching: Vec<usize> = (0..patterns.len()).filter(|at| subject::matches(patterns[*at], sent)).collect();
            assert_eq!(found, matching, "{sent}");
        }

        table.set(NodeId(0), &interest(">"), 0);
        assert_eq!(table.len(), patterns.len() - 1);
        (1..10).for_each(|node| table.forget(NodeId(node)));
        assert!(table.len() == 0 && table.root.is_bare());
    }
}
