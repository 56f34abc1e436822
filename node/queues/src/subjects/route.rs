//! Hands one message to every subscriber, and to one member of each group. It crosses to another node once.
//! Invariant: a subscription gets only the subjects that its caller may read now, whatever its pattern; and a
//! member that may not get a message is not drawn for it, at whichever node it is.
use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::Arc;
use std::time::Duration;

use model::NodeId;
use model::controller::security::{Asker, Authorization, Operation, Resource};
use model::controller::topology::SUBJECTS_EXCHANGE;
use node_cluster::access::Guarded;
use node_peer::rpc::subjects::MemberLogin;
use wire::nats::Message;

use super::Subjects;
use super::fan_out::FanOut;
use super::table::{Local, Members, Receiver};

/// A message on its way.
#[derive(Clone, Copy)]
pub(super) struct Envelope<'a> {
    pub(super) vhost: &'a str,
    /// The subject whose subscribers get the message. A message of a stream keeps its own.
    pub(super) to: &'a str,
    pub(super) message: Message<'a>,
    pub(super) way: Route<'a>,
    /// The stream that the message is from, if only its readers may get it.
    pub(super) stream: Option<&'a str>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route<'a> {
    ToAll,
    /// To all but the subscriptions of this session.
    NoEcho(u64),
    /// To all, and within its group to this subscription.
    Prefer {
        id: u64,
        group: Option<&'a str>,
    },
    /// From another node: to the subscribers here, and to a member here of these groups, with blanks between them.
    Forwarded(&'a str),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RouteResult {
    pub has_receivers: bool,
    /// The link to another node is behind, so the publisher should pause.
    pub is_congested: bool,
    /// Set if the copies for this node's subscribers take memory that is short.
    pub pause: Option<Duration>,
}

#[derive(Clone, Copy)]
enum Member<'a> {
    Local(&'a Local),
    At(NodeId),
}

impl Subjects {
    pub(super) fn route(&self, envelope: Envelope<'_>) -> RouteResult {
        let mode = self.0.access.switches().authorization;
        let is_closed = mode == Authorization::Closed;
        let envelope = Envelope { stream: envelope.stream.filter(|_| is_closed), ..envelope };
        let stream = envelope.stream.map(|name| self.guard_of(envelope.vhost, name));
        let fan_out = FanOut::new(&self.0.large_messages, envelope.message.payload);
        let give = |local: &Local| {
            envelope.way != Route::NoEcho(local.session)
                && (mode == Authorization::Open || self.is_given(local, &envelope, mode))
                && stream.as_deref().is_none_or(|stream| self.0.access.may(&local.caller, Operation::Read, stream))
                && local.receiver.deliver(&envelope.message, fan_out.add_receiver())
        };
        let has_arrived = matches!(envelope.way, Route::Forwarded(_));

        let state = self.0.state.read();
        let mut heard = RouteResult::default();
        let mut nodes: BTreeMap<NodeId, Vec<&str>> = BTreeMap::new();
        let mut groups: BTreeMap<&str, Vec<&Members>> = BTreeMap::new();
        state.table.each(envelope.vhost, envelope.to, |audience| {
            audience.subscribers.locals.values().for_each(|local| heard.has_receivers |= give(local));
            audience
                .subscribers
                .nodes
                .keys()
                .filter(|_| !has_arrived)
                .for_each(|node| _ = nodes.entry(*node).or_default());
            audience.groups.iter().for_each(|(name, members)| groups.entry(name).or_default().push(members));
        });

        for (name, members) in groups {
            if matches!(envelope.way, Route::Forwarded(wanted) if !wanted.split(' ').any(|group| group == name)) {
                continue;
            }
            // With authorization enabled, a pushed message goes only to the member whose permissions were used to take
            // it.
            let only = match envelope.way {
                Route::Prefer { id, group } if is_closed && group == Some(name) => Some(id),
                _ => None,
            };
            let takes = |member: &Member<'_>| match *member {
                Member::Local(local) => only.is_none_or(|id| id == local.id) && give(local),
                Member::At(_) if only.is_some() => false,
                Member::At(node) => !is_closed || self.may_get_at(node, &members, &envelope, stream.as_deref()),
            };
            // The members of a silent node stay in the table until its link times out, so they are the last choice.
            let is_silent = |member: &Member<'_>| matches!(*member, Member::At(node) if !self.is_presumed_alive(node));
            let chosen = choose(&members, envelope.way, |member| !is_silent(member) && takes(member))
                .or_else(|| choose(&members, envelope.way, |member| is_silent(member) && takes(member)));
            match chosen {
                Some(Member::Local(_)) => heard.has_receivers = true,
                Some(Member::At(node)) => nodes.entry(node).or_default().push(name),
                None => {}
            }
        }

        for (node, groups) in nodes {
            let Some(link) = state.links.get(&node) else { continue };
            heard.has_receivers = true;
            heard.is_congested |= self.forward(link, &envelope, &groups.join(" "));
        }
        RouteResult { pause: fan_out.pause(), ..heard }
    }

    /// The subscription that alone gets what is routed to a subject, if it is of this node, is in no group, and may
    /// read the stream. A cluster that watches has none, since it lists each message.
    pub(super) fn sole_receiver(&self, vhost: &str, to: &str, stream: &str) -> Option<Arc<dyn Receiver>> {
        let mode = self.0.access.switches().authorization;
        let stream = (mode == Authorization::Closed).then(|| self.guard_of(vhost, stream));

        let state = self.0.state.read();
        let local = state.table.sole_subscriber(vhost, to)?;
        let is_given = match stream.as_deref() {
            Some(stream) => {
                self.may_read(local, vhost, to) && self.0.access.may(&local.caller, Operation::Read, stream)
            }
            None => mode == Authorization::Open,
        };
        is_given.then(|| local.receiver.clone())
    }

    /// Whether a member at another node may get the message. A member whose login is unknown counts as allowed.
    fn may_get_at(
        &self,
        node: NodeId,
        all: &[&Members],
        envelope: &Envelope<'_>,
        stream: Option<&dyn Guarded>,
    ) -> bool {
        let exchange = Resource::exchange(envelope.vhost, SUBJECTS_EXCHANGE);
        let key = exchange.clone().with_key(envelope.to);
        let may_get = |login: &MemberLogin| {
            let asker = Asker { user: &login.user, address: Some(login.address) };
            let may = |guarded: &dyn Guarded| self.0.access.would_allow(asker, Operation::Read, guarded);
            may(&exchange) && may(&key) && stream.is_none_or(may)
        };
        let mut there = all.iter().filter(|members| members.nodes.contains_key(&node));
        there.any(|members| members.logins.get(&node).is_none_or(|logins| logins.iter().any(may_get)))
    }

    /// Lists a message that a closed cluster withholds, since the subscriber hears of no rejection.
    fn is_given(&self, local: &Local, envelope: &Envelope<'_>, mode: Authorization) -> bool {
        let is_given = self.may_read(local, envelope.vhost, envelope.to);
        if !is_given || mode == Authorization::Watch {
            self.0.access.note_withheld(&local.caller, envelope.vhost, &local.interest.subject, Some(envelope.to));
        }
        is_given
    }

    pub(super) fn may_read(&self, local: &Local, vhost: &str, subject: &str) -> bool {
        let exchange = Resource::exchange(vhost, SUBJECTS_EXCHANGE);
        let may = |resource: &Resource<'_>| self.0.access.may(&local.caller, Operation::Read, resource);
        may(&exchange) && may(&exchange.clone().with_key(subject))
    }
}

/// Draws a member of a group, and goes on from there until one takes the message.
fn choose<'a>(all: &[&'a Members], way: Route<'_>, takes: impl Fn(&Member<'_>) -> bool) -> Option<Member<'a>> {
    let members = all.iter().flat_map(|members| {
        let nodes = members.nodes.iter().filter(move |_| !matches!(way, Route::Forwarded(_)));
        let elsewhere = nodes.flat_map(|(node, count)| repeat_n(Member::At(*node), *count as usize));
        members.locals.values().map(Member::Local).chain(elsewhere)
    });
    let count = members.clone().count();
    let drawn = members.cycle().skip(rand::random_range(0..count.max(1))).take(count);
    let preferred =
        if let Route::Prefer { id, .. } = way { all.iter().find_map(|it| it.locals.get(&id)) } else { None };

    preferred.map(Member::Local).into_iter().chain(drawn).find(takes)
}
