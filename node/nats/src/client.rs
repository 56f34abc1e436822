//! A client as its jobs see it: its session, and the ways in which it gets answers.
use std::collections::BTreeMap;
use std::sync::Arc;

use model::GroupId;
use model::controller::topology::SubjectStream;
use node_base::memory::Share;
use node_cluster::listening::WriteBuffer;
use node_cluster::{OutageWatch, RegisteredConnection};
use node_delivery::Delivery;
use node_queues::subjects::{BoundStream, Recipients, ReplyInbox, SubjectSession, Subjects};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Semaphore, watch};
use wire::nats::{Headers, Message, error_line};

use super::Shared;
use super::consumer::Consumer;
use super::login::Options;
use super::order::SendOrder;
use super::quota::Quota;
use super::stream::StreamConfig;

/// The requests and takes of one client that run at a time, since each may hold a page.
const TURNS_MAX: usize = 32;
const FLOWS_MAX: usize = 10_000;
/// The streams, and the consumers, whose configuration a connection keeps.
pub const REMEMBERED_MAX: usize = 128;

type Known = (Arc<SubjectStream>, Arc<StreamConfig>);

pub struct Client {
    pub shared: Arc<Shared>,
    pub session: SubjectSession,
    pub options: Options,
    pub output: Arc<WriteBuffer>,
    pub quota: Quota,
    /// An outage drops a JetStream client without an error line, since an unknown error stops clients from
    /// reconnecting.
    pub outage: OutageWatch,
    pub turns: Semaphore,
    pub order: SendOrder,
    /// The places for its pulls and pushes.
    pub flows: Arc<Semaphore>,
    /// Each of its pulls that waits for messages has a receiver.
    pub waiting_pulls: watch::Sender<()>,
    /// The consumers that the client has pulled from, by stream and name. The leader rejects an outdated one.
    pub consumers: Mutex<BTreeMap<(String, String), Arc<Consumer>>>,
    /// The streams that the client has published to or got from, with the rules that each was read from.
    streams: Mutex<BTreeMap<GroupId, Known>>,
    /// The consumer that the client has deleted last: its log, its name and its generation.
    pub last_deleted: Mutex<Option<(GroupId, String, u64)>>,
    /// Whether the client is connected; marked as changed whenever one of its subscriptions ends.
    pub is_here: watch::Sender<bool>,
}

impl Client {
    pub fn new(
        shared: Arc<Shared>,
        session: SubjectSession,
        options: Options,
        registered: &RegisteredConnection,
    ) -> Self {
        Self {
            output: Arc::new(WriteBuffer::closing(registered.account(Share::Responses))),
            shared,
            session,
            options,
            quota: Quota::new(registered.throttle().clone()),
            outage: registered.outage().clone(),
            turns: Semaphore::new(TURNS_MAX),
            order: SendOrder::default(),
            flows: Arc::new(Semaphore::new(FLOWS_MAX)),
            waiting_pulls: watch::Sender::new(()),
            consumers: Mutex::default(),
            streams: Mutex::default(),
            last_deleted: Mutex::default(),
            is_here: watch::Sender::new(true),
        }
    }

    pub fn subjects(&self) -> &Subjects {
        &self.shared.handles.subjects
    }

    pub fn delivery(&self) -> &Delivery {
        self.subjects().delivery()
    }

    /// Ends once the connection is not read any more.
    pub async fn gone(&self) {
        let _the_client_has_the_sender = self.is_here.subscribe().wait_for(|is_here| !is_here).await.is_ok();
    }

    pub fn stream_of(&self, listening: &BoundStream) -> Arc<StreamConfig> {
        let mut streams = self.streams.lock();
        let known = streams.get(&listening.stream.group()).filter(|(rules, _)| Arc::ptr_eq(rules, &listening.rules));
        if let Some((_, stream)) = known {
            return stream.clone();
        }

        if streams.len() >= REMEMBERED_MAX {
            streams.pop_first();
        }
        let stream = Arc::new(StreamConfig::of(listening));
        streams.insert(listening.stream.group(), (listening.rules.clone(), stream.clone()));
        stream
    }

    /// Whether the majority is gone of a stream that the client has published to or got from.
    pub fn has_stream_without_majority(&self) -> bool {
        self.streams.lock().keys().any(|group| self.shared.is_majority_gone(*group))
    }

    pub fn answer(&self, inbox: &ReplyInbox, headers: &[u8], payload: &[u8]) {
        self.answer_only(Recipients::All, inbox, headers, payload);
    }

    pub fn answer_only(&self, recipients: Recipients<'_>, inbox: &ReplyInbox, headers: &[u8], payload: &[u8]) {
        self.session.send(inbox, Message { subject: inbox.subject(), reply: "", headers, payload }, recipients);
    }

    pub fn answer_json(&self, inbox: &ReplyInbox, json: &impl Serialize) {
        self.answer(inbox, &[], &serde_json::to_vec(json).unwrap_or_default());
    }

    pub fn answer_status(&self, inbox: &ReplyInbox, status: Headers) {
        self.answer(inbox, &status.build(), &[]);
    }

    /// Tells a client that has asked for it that nobody listens to the subject of its request.
    pub fn no_responders(&self, inbox: &ReplyInbox, subject: &str) {
        if self.options.no_responders && self.options.headers {
            self.answer_status(inbox, Headers::status("503").with("Nats-Subject", subject));
        }
    }

    /// Tells the client that it lacks a permission, where no answer can.
    pub fn violate(&self, subject: &str) {
        self.output.put_line(&error_line(&format!("Permissions Violation for Publish to \"{subject}\"")));
    }

    /// Notes a deletion or a changed setting in the audit log.
    pub fn audit(&self, action: impl std::fmt::Display) {
        self.session.access().note_change(&self.session.caller, action);
    }
}
