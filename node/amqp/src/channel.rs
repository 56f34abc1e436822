//! One channel: runs its commands in order, delivers to its consumers and confirms its publishes. Invariants: a
//! command sees what the commands before it did. Before close-ok, the channel's publishes have arrived, and its
//! unsettled messages are requeued if their queues answer in time.

mod acknowledge;
mod basic;
mod commands;
mod confirms;
mod consumers;
mod exchanges;
mod publish;
mod queues;
mod replies;
mod streams;
mod transaction;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use model::controller::topology::{EntityKind, TopologyError};
use model::exchange::Args;
use node_base::memory::Account;
use node_cluster::{ChannelState, ListedChannel};
use node_queues::headers::argument;
use node_queues::{MessagesLost, Subscription, TopologyFailure};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use wire::amqp::method::basic::Method as BasicMethod;
use wire::amqp::method::{Method, access, channel, confirm, tx};
use wire::amqp::{ReplyCode, ShortStr, Table};

use self::acknowledge::Unacked;
use self::commands::Commands;
use self::confirms::Confirms;
use self::consumers::Consumers;
use self::replies::Replies;
use self::transaction::Transaction;
use super::assembly::Command;
use super::failure::{Failure, Result, failure};
use super::session::Session;

/// How long a closing channel waits for its messages to be requeued; enough for a change of leader.
const GIVEN_BACK_WITHIN: Duration = Duration::from_secs(2);

/// A channel cannot leave confirm or transaction mode.
enum Mode {
    Plain,
    Confirming,
    Transacting(Transaction),
}

/// How a channel ends in good order.
enum Over {
    /// The client closed it.
    Closed,
    /// The connection ended, and all earlier commands are done.
    Left,
}

pub struct Channel {
    number: u16,
    session: Arc<Session>,
    commands: Commands,
    /// The queue that an empty name stands for.
    last_queue: String,
    mode: Mode,
    confirms: Confirms,
    consumers: Consumers,
    unacked: Unacked,
    /// See [`Subscription::loss`].
    losses: FuturesUnordered<oneshot::Receiver<MessagesLost>>,
    /// One for each subscription, cancelled ones too: resolves once it has ended and its messages are requeued or
    /// settled.
    departures: FuturesUnordered<oneshot::Receiver<()>>,
    replies: Option<Replies>,
    listed: ListedChannel,
}

/// Publishes go on without their channel. Unsettled deliveries may count as failures, unless this node is stopping.
impl Drop for Channel {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _client_has_gone = self.carry_out_rest();
            self.hand_over_publishes();
        }

        let mut held = self.unacked.take_all();
        if let Mode::Transacting(transaction) = &mut self.mode {
            held.extend(std::mem::take(transaction).into_held());
        }
        // A delivery that has not left the output is requeued without a failure.
        held.retain(|one| self.session.output.buffer.has_sent(one.position));
        if !self.session.handles().is_stopping() {
            acknowledge::lose(self.session.handles(), &held);
        }
    }
}

impl Channel {
    /// `requests` is the account to which the connection charges the messages that it reads.
    pub fn new(
        number: u16,
        session: Arc<Session>,
        commands: mpsc::Receiver<Command>,
        listed: ListedChannel,
        requests: Account,
    ) -> Self {
        let confirms = Confirms::new(requests);
        let consumers = Consumers::default();
        let unacked = Unacked::default();
        let last_queue = String::new();
        let mode = Mode::Plain;
        let replies = None;
        let losses = FuturesUnordered::new();
        Self {
            number,
            session,
            commands: Commands::new(commands),
            last_queue,
            mode,
            confirms,
            consumers,
            unacked,
            losses,
            departures: FuturesUnordered::new(),
            replies,
            listed,
        }
    }

    /// From open-ok to close-ok.
    ///
    /// # Errors
    /// What closes the connection.
    pub async fn run(mut self) -> Result<()> {
        self.put(channel::OpenOk {});
        let ended = self.live().await;
        if ended.is_ok() {
            self.all_arrived().await;
        }

        let number = self.number;
        let session = self.session.clone();
        let mut commands = std::mem::replace(&mut self.commands, Commands::new(mpsc::channel(1).1));
        let departures = std::mem::take(&mut self.departures);
        drop(self);
        let _as_far_as_it_goes = timeout(GIVEN_BACK_WITHIN, departures.count()).await;
        match ended {
            Ok(Over::Closed) => session.output.put_method(number, channel::CloseOk {}),
            Ok(Over::Left) => {}
            Err(failure) if failure.code.is_hard() => return Err(failure),
            Err(failure) => {
                session.output.put_method(number, failure.channel_close());
                // Until close-ok arrives, every method but close is ignored.
                while let Some(command) = commands.next(&session, false).await {
                    if let Method::Channel(channel::Method::Close(_)) = command.method {
                        session.output.put_method(number, channel::CloseOk {});
                    }
                }
            }
        }
        Ok(())
    }

    /// Ends the channel if this subscription's unsettled messages are given to other consumers.
    fn watch(&mut self, subscription: &Subscription) {
        self.losses.push(subscription.loss());
        self.departures.extend(subscription.departure());
    }

    /// Updates what operators see of the channel.
    fn show(&self) {
        self.listed.report().state = ChannelState {
            confirms: matches!(self.mode, Mode::Confirming),
            transactional: matches!(self.mode, Mode::Transacting(_)),
            prefetch: self.consumers.prefetch,
            global_prefetch: self.unacked.prefetch,
            unacked: self.unacked.count(),
            unconfirmed: self.confirms.unconfirmed(),
        };
    }

    async fn live(&mut self) -> Result<Over> {
        let mut changes = std::pin::pin!(self.session.handles().access.each_change());
        loop {
            self.show();
            let prefetch_left = self.unacked.has_room();
            let blocks = matches!(self.mode, Mode::Plain);
            tokio::select! {
                command = self.commands.next(&self.session, blocks), if self.confirms.has_room() => {
                    let Some(command) = command else { return Ok(Over::Left) };
                    let id = command.method.id();
                    if self.carry_out(command).await.map_err(|failure| failure.of(id))?.is_break() {
                        return Ok(Over::Closed);
                    }
                }
                sent = self.confirms.next() => self.confirm(sent),
                event = self.consumers.next(&self.session.output, prefetch_left) => self.consumer_event(event)?,
                Some(()) = changes.next() => self.check_consumers()?,
                Some(lost) = self.losses.next() => if let Ok(why) = lost {
                    // The client is not at fault, so its other deliveries are requeued without a failure.
                    drop(self.unacked.take_all());
                    return Err(failure!(PreconditionFailed, "{why}"));
                },
                Some(_departed) = self.departures.next() => {}
                reply = replies::next(&mut self.replies, &self.session.output) => self.deliver_reply(&reply),
            }
        }
    }

    /// Breaks if the client closes the channel.
    async fn carry_out(&mut self, command: Command) -> Result<ControlFlow<()>> {
        match command.method {
            Method::Channel(channel::Method::Close(_)) => return Ok(ControlFlow::Break(())),
            Method::Channel(channel::Method::Flow(flow)) => self.flow(&flow)?,
            Method::Access(access::Method::Request(_)) => self.put(access::RequestOk { ticket: 1 }),
            Method::Exchange(method) => self.exchange(method).await?,
            Method::Queue(method) => self.queue(method).await?,
            Method::Basic(method) => self.basic(method, command.content).await?,
            Method::Confirm(confirm::Method::Select(select)) => self.select_confirms(&select)?,
            Method::Tx(tx::Method::Select(_)) => self.select_transactions()?,
            Method::Tx(tx::Method::Commit(_)) => self.commit().await?,
            Method::Tx(tx::Method::Rollback(_)) => self.roll_back()?,
            other => return Err(failure!(CommandInvalid, "a client must not send {}", other.name())),
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Carries out the publishes and settlements that still waited when the connection ended.
    fn carry_out_rest(&mut self) -> Result<()> {
        while let Some(Command { method, content }) = self.commands.try_next() {
            match method {
                Method::Basic(BasicMethod::Publish(publish)) => self.publish_at_once(publish, content)?,
                Method::Basic(BasicMethod::Ack(ack)) => self.acknowledge(&ack)?,
                Method::Basic(BasicMethod::Nack(nack)) => self.nack(&nack)?,
                Method::Basic(BasicMethod::Reject(reject)) => self.reject(&reject)?,
                // What follows may be meant for a transaction.
                Method::Tx(_) => break,
                _ => {}
            }
        }
        Ok(())
    }

    fn flow(&self, flow: &channel::Flow) -> Result<()> {
        if !flow.active {
            return Err(failure!(NotImplemented, "active=false"));
        }
        self.put(channel::FlowOk { active: true });
        Ok(())
    }

    fn select_confirms(&mut self, select: &confirm::Select) -> Result<()> {
        if matches!(self.mode, Mode::Transacting(_)) {
            return Err(failure!(PreconditionFailed, "cannot switch from tx to confirm mode"));
        }
        self.mode = Mode::Confirming;
        self.answer(confirm::SelectOk {}, select.no_wait);
        Ok(())
    }

    fn put(&self, method: impl Into<Method>) {
        self.session.output.put_method(self.number, method);
    }

    /// Sends the response, unless the client set `no_wait`.
    fn answer(&self, method: impl Into<Method>, no_wait: bool) {
        if !no_wait {
            self.put(method);
        }
    }
}

/// The text of a name.
fn text(name: &ShortStr) -> Result<&str> {
    name.to_str().ok_or_else(|| failure!(SyntaxError, "\"{}\" is not UTF-8", name.escape_ascii()))
}

/// A rejection of the topology, with its code.
fn refused(failure: TopologyFailure) -> Failure {
    let error = match failure {
        TopologyFailure::Unavailable(why) => return failure!(InternalError, "{why}"),
        TopologyFailure::Forbidden(forbidden) => return forbidden.into(),
        TopologyFailure::Refused(error) => error,
    };
    let code = match &error {
        TopologyError::NotFound { kind: EntityKind::Vhost, .. } => ReplyCode::NotAllowed,
        TopologyError::NotFound { .. } => ReplyCode::NotFound,
        TopologyError::Locked { .. } => ReplyCode::ResourceLocked,
        TopologyError::AccessRefused(_) => ReplyCode::AccessRefused,
        TopologyError::NotImplemented(_) => ReplyCode::NotImplemented,
        TopologyError::Limit(_) => ReplyCode::ResourceError,
        TopologyError::NotEqual { .. } | TopologyError::InUse { .. } | TopologyError::Precondition(_) => {
            ReplyCode::PreconditionFailed
        }
    };
    Failure::new(code, error.to_string())
}

/// Arguments as the topology reads them; of two with one name the first counts.
fn arguments(table: &Table) -> Result<Args> {
    let mut read = Args::new();
    for (name, value) in table.iter() {
        read.entry(text(&name)?.to_owned()).or_insert_with(|| argument(&value));
    }
    Ok(read)
}

/// Treats a missing exchange as deleted.
fn fine_if_gone(failure: TopologyFailure) -> std::result::Result<(), TopologyFailure> {
    match failure {
        TopologyFailure::Refused(TopologyError::NotFound { .. }) => Ok(()),
        other => Err(other),
    }
}
