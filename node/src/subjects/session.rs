//! The entries for one client: subscribing, publishing, and sending it answers. Subjects are routing keys of the
//! exchange `amq.nats`, and need the rights that those do.
//! Invariant: nothing is sent to a subject in a client's name unless the client may publish there.
use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use model::controller::security::{Kind, Resource};
use model::controller::topology::{Queue, SUBJECTS_EXCHANGE};
use model::exchange::{ArgValue, Headers, Routed};
use model::subject;
use wire::amqp::{Properties, ShortStr, TableBuilder, Value};
use wire::nats::{self, Message};

use super::route::{Envelope, Way};
use super::table::Local;
use super::{Heard, Listening, Receiver, Subjects};
use crate::access::{Access, Action, Caller, Forbidden, Permit, Read, Write};
use crate::base::message::Content;
use crate::cursors::{self, PublishOptions, Stream};
use crate::peer::subjects::{Interest, Role};
use crate::queues::Queues;

/// The memory of a node's subscriptions, and what one counts for each word of its subject besides its texts.
const SUBSCRIPTIONS_BYTES_MAX: usize = 256 << 20;
const WORD_BYTES: usize = 256;
/// A text is also kept by its interest, by the table and by the other nodes; all of them must fit into one batch.
const TEXT_WEIGHT: usize = 4;
/// How the subjects begin at which the node itself listens.
const SYSTEM: &str = "$JS.";
/// Services take this header for the server's word on who asks.
const REQUESTER: &str = "Nats-Request-Info";

/// A client in its virtual host.
pub struct Session {
    subjects: Subjects,
    pub caller: Arc<Caller>,
    pub vhost: String,
    id: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum Refused {
    #[error("a subject has up to 64 words between dots, none empty, and only the last can be >")]
    Invalid,
    /// Whoever answers would make a request in its own name.
    #[error("no answer goes to a subject that begins with {SYSTEM}")]
    System,
    #[error("the node has as many subscriptions as it may")]
    TooMany,
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
}

/// A subject to which the session may have messages sent.
#[derive(Clone, Debug)]
pub struct Inbox(String);

/// A subscription, until it is dropped.
pub struct Subscription {
    subjects: Subjects,
    interest: Arc<Interest>,
    pub id: u64,
}

/// Where a published message has gone, and where it has yet to go.
#[derive(Default)]
pub struct Published {
    pub heard: Heard,
    /// The stream that listens to the subject, for [`Session::store`].
    pub stream: Option<Listening>,
    /// Ends when the queues that are bound to the subject have the message.
    pub copies: Option<BoxFuture<'static, ()>>,
}

impl Deref for Session {
    type Target = Subjects;

    fn deref(&self) -> &Subjects {
        &self.subjects
    }
}

impl Inbox {
    pub fn subject(&self) -> &str {
        &self.0
    }
}

impl Interest {
    fn bytes(&self) -> usize {
        let group = if let Role::Member(group) = &self.role { group.len() } else { 0 };
        TEXT_WEIGHT * (self.vhost.len() + self.subject.len() + group) + WORD_BYTES * self.subject.split('.').count()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.subjects.change(|state| {
            state.table.remove(&self.interest, self.id);
            state.own_bytes -= self.interest.bytes();
            state.count_own(&self.interest, -1);
        });
        self.subjects.metrics.traffic.subjects.subscriptions.dec();
    }
}

impl Subjects {
    pub fn session(&self, caller: Caller, vhost: &str) -> Result<Session, Forbidden> {
        self.0.access.authorize(&caller, Read, Resource::vhost(vhost))?;
        Ok(Session { subjects: self.clone(), caller: Arc::new(caller), vhost: vhost.to_owned(), id: self.new_id() })
    }
}

impl Session {
    pub fn access(&self) -> &Access {
        &self.0.access
    }

    /// The node's own session in the same virtual host.
    pub(super) fn of_node(&self) -> Self {
        Self { subjects: self.subjects.clone(), caller: Arc::new(Caller::owner()), vhost: self.vhost.clone(), id: 0 }
    }

    fn check<A: Action>(&self, action: A, subject: &str) -> Result<(), Refused> {
        if !subject::is_valid(subject) {
            return Err(Refused::Invalid);
        }
        let exchange = Resource::exchange(&self.vhost, SUBJECTS_EXCHANGE);
        // A pattern is asked for with each message.
        if A::OPERATION == Write::OPERATION || !subject::has_wildcard(subject) {
            self.access().authorize(&self.caller, action, exchange.clone().with_key(subject))?;
        }
        self.access().authorize(&self.caller, action, exchange)?;
        Ok(())
    }

    pub fn subscribe(
        &self,
        subject: &str,
        group: Option<&str>,
        receiver: Arc<dyn Receiver>,
    ) -> Result<Subscription, Refused> {
        self.check(Read, subject)?;
        let role = group.map_or(Role::Subscriber, |group| Role::Member(group.to_owned()));
        let interest = Arc::new(Interest { vhost: self.vhost.clone(), subject: subject.to_owned(), role });

        let id = self.new_id();
        self.change(|state| {
            if state.own_bytes + interest.bytes() > SUBSCRIPTIONS_BYTES_MAX {
                return Err(Refused::TooMany);
            }
            state.own_bytes += interest.bytes();
            state.count_own(&interest, 1);
            state.table.add(&interest, Local { id, session: self.id, caller: self.caller.clone(), receiver });
            Ok(())
        })?;
        self.metrics.traffic.subjects.subscriptions.inc();
        Ok(Subscription { subjects: self.subjects.clone(), interest, id })
    }

    /// Whether a subscription of any node matches the subject.
    pub fn is_heard(&self, subject: &str) -> bool {
        let mut is_heard = false;
        self.0.state.read().table.each(&self.vhost, subject, |audience| is_heard |= audience.has_members());
        is_heard
    }

    pub fn inbox(&self, subject: &str) -> Result<Inbox, Refused> {
        self.check_reply(subject).map(|()| Inbox(subject.to_owned()))
    }

    fn check_reply(&self, subject: &str) -> Result<(), Refused> {
        if subject.starts_with(SYSTEM) { Err(Refused::System) } else { self.check(Write, subject) }
    }

    /// Sends the node's answer to the subscribers of an inbox, and to no stream or queue. In a group it goes to the
    /// subscription `through`. Returns whether anybody has got it.
    pub fn send(&self, inbox: &Inbox, message: Message<'_>, through: Option<u64>) -> bool {
        let way = through.map_or(Way::ToAll, Way::Through);
        self.route(Envelope { vhost: &self.vhost, to: &inbox.0, message, way }).by_anybody
    }

    /// Shows a request to the node also to its subject's subscribers, if the client may publish to them.
    pub fn show(&self, request: Message<'_>) {
        let is_allowed = || {
            let exchange = Resource::exchange(&self.vhost, SUBJECTS_EXCHANGE);
            [exchange.clone().with_key(request.subject), exchange]
                .iter()
                .all(|it| self.access().may(&self.caller, Write::OPERATION, it))
        };
        if self.is_heard(request.subject) && is_allowed() {
            // Only the node answers.
            let message = Message { reply: "", headers: &[], ..request };
            self.route(Envelope { vhost: &self.vhost, to: request.subject, message, way: Way::ToAll });
        }
    }

    /// The entry for publishing: hands the message to its subscribers and its queues, and finds its stream.
    pub fn publish(&self, message: Message<'_>, echoes: bool) -> Result<Published, Refused> {
        self.check(Write, message.subject)?;
        if !message.reply.is_empty() {
            self.check_reply(message.reply)?;
        }
        let headers = without_requester(message.headers);
        let message = Message { headers: &headers, ..message };

        let (stream, queues) = self.receivers_of(message);
        for queue in &queues {
            let topic =
                self.image.borrow().topic_by_id(queue.topic).map(|topic| topic.name.clone()).unwrap_or_default();
            self.access().authorize(&self.caller, Write, Resource::new(Kind::TopicOfQueue, &topic))?;
        }

        self.metrics.traffic.subjects.published.inc();
        let way = if echoes { Way::ToAll } else { Way::Past(self.id) };
        let mut heard = self.route(Envelope { vhost: &self.vhost, to: message.subject, message, way });
        heard.by_anybody |= stream.is_some() || !queues.is_empty();
        Ok(Published { heard, stream, copies: self.copy_to(queues, message) })
    }

    /// The stream that listens to the message's subject, and the other queues that its bindings lead to.
    fn receivers_of(&self, message: Message<'_>) -> (Option<Listening>, Vec<Arc<Queue>>) {
        let routed = Routed { keys: &[message.subject], headers: &Fields(message), waits: false };
        let mut queues = Queues::route(self, &self.vhost, SUBJECTS_EXCHANGE, &routed).unwrap_or_default().queues;

        let listening = queues.iter().enumerate().find_map(|(place, queue)| {
            let rules = self.image.borrow().subject_stream(queue)?.clone();
            let listens = rules.subjects.iter().any(|pattern| subject::matches(pattern, message.subject));
            listens.then(|| (place, Listening { stream: Stream::of_queue(queue.clone()), rules }))
        });
        if let Some((place, _)) = &listening {
            queues.remove(*place);
        }
        (listening.map(|(_, listening)| listening), queues)
    }

    fn copy_to(&self, queues: Vec<Arc<Queue>>, message: Message<'_>) -> Option<BoxFuture<'static, ()>> {
        if queues.is_empty() {
            return None;
        }
        let mut table = TableBuilder::default();
        for (name, value) in nats::fields(message.headers).filter(|(name, _)| name.len() <= u8::MAX.into()) {
            table = table.put(name, &Value::Str(Bytes::copy_from_slice(value)));
        }
        let content = Content {
            exchange: ShortStr::shortened(SUBJECTS_EXCHANGE),
            routing_key: ShortStr::shortened(message.subject),
            properties: Properties { headers: table.build().ok().filter(|it| !it.is_empty()), ..Properties::default() }
                .to_raw(),
            body: Bytes::copy_from_slice(message.payload),
            new_deaths: None,
            blind_keys: Vec::new(),
        };

        let batch = content.to_batch(self.clock().wall_ms()).ok()?;
        let copy = cursors::Message { batch, options: PublishOptions::default(), unconfirmed: true };
        Some(
            join_all(queues.into_iter().map(|queue| self.publish_to(Permit::node(queue), copy.clone())))
                .map(drop)
                .boxed(),
        )
    }
}

/// The headers of a message, for an exchange that routes by them.
struct Fields<'a>(Message<'a>);

impl Headers for Fields<'_> {
    fn get(&self, name: &str) -> Option<ArgValue> {
        self.0.header(name).map(|value| ArgValue::Bytes(value.to_vec()))
    }
}

pub(super) fn without_requester(headers: &[u8]) -> Cow<'_, [u8]> {
    let is_requester = |name: &[u8]| name.eq_ignore_ascii_case(REQUESTER.as_bytes());
    if !nats::fields(headers).any(|(name, _)| is_requester(name)) {
        return headers.into();
    }
    let kept = nats::fields(headers).filter(|(name, _)| !is_requester(name));
    kept.fold(nats::Headers::default(), |block, (name, value)| block.with(name, value)).build().into()
}
