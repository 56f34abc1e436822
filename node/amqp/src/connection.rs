//! One client connection: its frames go to its channels, what they put into the output goes to the client.
//! Owns the channels: a task each, ended with the connection. Invariant: exclusive queues are gone before the client
//! hears that the connection is; what a client sent before it closed is carried out before close-ok; a connection that
//! fails says why with connection.close, and waits a moment for the answer. A node that is out of service closes
//! the connection without waiting for commands or deletions.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::FusedFuture;
use model::controller::security::Resource;
use node_base::memory::Share;
use node_base::platform::{Stop, Stream};
use node_cluster::RegisteredConnection;
use node_cluster::access::{Caller, Read};
use node_cluster::listening;
use node_delivery::LEADER_TIMEOUT;
use tokio::io::ReadHalf;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout};
use wire::amqp::method::{Method, channel, connection};
use wire::amqp::{Frame, Kind, ReplyCode};

use super::alarm::Alarm;
use super::assembly::{Assembly, Command, Memory, announced_bytes};
use super::channel::Channel;
use super::end::{CLIENT_CLOSE_TIMEOUT, CLOSE_TIMEOUT, End, close_handshake, drain_input};
use super::failure::{self, Failure, failure};
use super::handshake::{Agreed, Handshake};
use super::input::Input;
use super::intake::Intake;
use super::output::Output;
use super::session::Session;
use super::{LISTENER, Shared, login};

/// From the first byte to the login, and on to open.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// How often bodies are checked against their deadline.
const DEADLINE_CHECK: Duration = Duration::from_secs(10);
/// Commands of a channel that wait for those before them; the budget bounds their bytes.
const COMMANDS: usize = 64;

/// Serves one connection until either side ends it. Without `has_place` it is rejected after login.
pub async fn serve(stream: Stream, registered: RegisteredConnection, shared: Arc<Shared>, stop: Stop, has_place: bool) {
    let peer = stream.peer_addr();
    stream.keep_alive();
    let (stream, caller) = match Box::pin(open(stream, &shared)).await {
        Ok(opened) => opened,
        Err(why) => return note_failure(&shared, peer, &why),
    };

    let (reader, mut writer) = tokio::io::split(stream);
    let mut input = Input::new(reader, HANDSHAKE, registered.account(Share::Requests));
    let output = Arc::new(Output::new(registered.account(Share::Responses)));
    let (end, has_heard) = {
        let mut write = Box::pin(output.write_all(&mut writer));
        let live = Box::pin(async {
            let end = live(&mut input, &output, &shared, &caller, registered, &stop, has_place).await;
            if matches!(end, End::Closed) {
                drain_input(&mut input, CLIENT_CLOSE_TIMEOUT, &stop).await;
            }
            end
        });
        tokio::select! {
            biased;
            end = live => {
                output.buffer.close();
                let is_dead = matches!(end, End::Lost(_));
                (end, !is_dead && matches!(timeout(CLOSE_TIMEOUT, write).await, Ok(Ok(()))))
            }
            written = &mut write => {
                (End::Lost(written.err().map_or_else(String::new, |error| error.to_string())), false)
            }
        }
    };
    if has_heard {
        drain_input(&mut input, CLOSE_TIMEOUT, &stop).await;
    } else {
        input.into_reader().unsplit(writer).reset();
    }
    if let End::Failed(failure) = &end
        && failure.code == ReplyCode::ResourceError
    {
        tracing::warn!(%peer, %failure, "closed an AMQP connection because of a resource limit on this node");
    }
    let why = match end {
        End::Closed => return,
        End::Failed(failure) => failure.to_string(),
        End::Dropped(why) | End::Lost(why) => why,
    };
    note_failure(&shared, peer, &why);
}

/// Runs the TLS handshake, if there is one. A client without the TLS that is required never gets to send its password.
async fn open(stream: Stream, shared: &Shared) -> Result<(Stream, Caller), String> {
    let access = &shared.handles.access;
    let within = access.open_timeout(HANDSHAKE);
    let opened = timeout(within, access.open(stream, LISTENER)).await.unwrap_or_else(|late| Err(late.into()));
    let (stream, caller) = opened.map_err(|error| error.to_string())?;
    access.admits_transport(&caller).map_err(|rejection| access.reject(&caller, rejection).to_string())?;
    Ok((stream, caller))
}

fn note_failure(shared: &Shared, peer: SocketAddr, why: &str) {
    shared.metrics.connections_failed.get_or_create(&LISTENER).inc();
    tracing::debug!(%peer, why, "amqp connection closed");
}

async fn live(
    input: &mut Input<ReadHalf<Stream>>,
    output: &Arc<Output>,
    shared: &Arc<Shared>,
    caller: &Caller,
    registered: RegisteredConnection,
    stop: &Stop,
    has_place: bool,
) -> End {
    let handshake = Handshake { input, output, shared, caller, registered: &registered, has_place };
    let agreed = match timeout(HANDSHAKE, handshake.run()).await {
        Ok(Ok(agreed)) => agreed,
        Ok(Err(end)) => {
            close_handshake(&end, input, output).await;
            return end;
        }
        Err(_elapsed) => return End::Dropped("the handshake timed out".to_owned()),
    };
    let Agreed { caller, vhost, channel_max, cancels_notified, blocks_notified, is_library, enforces_frame_max } =
        agreed;
    let access = &shared.handles.access;
    let _visit = access.visit(&caller);
    let session =
        Session::new(shared.clone(), output.clone(), caller, vhost, cancels_notified, is_library, enforces_frame_max);
    let requests = listening::Intake::new(registered.account(Share::Requests), shared.handles.fairness.clone());
    let connection = Connection {
        session: Arc::new(session),
        registered,
        input,
        channels: BTreeMap::new(),
        tasks: JoinSet::new(),
        channel_max,
        memory: Memory::new(requests, shared.disks_low.clone()),
    };

    let alarm = Alarm::new(output, &shared.disks_low, blocks_notified);
    let end = tokio::select! {
        end = connection.run(&alarm, stop) => end,
        never = alarm.follow() => never,
    };
    close_handshake(&end, input, output).await;
    end
}

/// An open channel, as the connection sees it.
struct Slot {
    commands: mpsc::Sender<Command>,
    assembly: Assembly,
    confirms: bool,
    transacts: bool,
    /// Since when the channel's publishes have been held up without a break.
    held_up_since: Option<Instant>,
}

impl Slot {
    fn new(commands: mpsc::Sender<Command>) -> Self {
        Self { commands, assembly: Assembly::default(), confirms: false, transacts: false, held_up_since: None }
    }

    fn notices_rejections(&self) -> bool {
        self.confirms || self.transacts
    }
}

struct Connection<'a> {
    session: Arc<Session>,
    registered: RegisteredConnection,
    input: &'a mut Input<ReadHalf<Stream>>,
    channels: BTreeMap<u16, Slot>,
    /// One task per channel. An error closes the connection.
    tasks: JoinSet<failure::Result<()>>,
    channel_max: u16,
    memory: Memory,
}

impl Connection<'_> {
    /// Serves until the connection ends or the node goes out of service.
    async fn run(mut self, alarm: &Alarm<'_>, stop: &Stop) -> End {
        let watch = self.registered.outage().clone();
        let outage = tokio::select! {
            biased;
            outage = watch.begun() => outage,
            end = self.converse(alarm, stop) => return end,
        };
        // Nothing can commit, so the channels are not awaited. The exclusive queues are deleted in the background.
        self.tasks.shutdown().await;
        failure!(ConnectionForced, "{outage}").into()
    }

    /// Serves until the connection ends, and lets its channels finish.
    async fn converse(&mut self, alarm: &Alarm<'_>, stop: &Stop) -> End {
        let closed = self.registered.closed();
        let session = self.session.clone();
        let access = &session.handles().access;
        let may_stay = || {
            access.admits(&session.caller).map_err(|rejection| rejection.to_string())?;
            session
                .authorize(Read, Resource::vhost(&session.vhost))
                .map(drop)
                .map_err(|forbidden| forbidden.to_string())
        };
        let mut forced = std::pin::pin!(async {
            tokio::select! {
                () = stop.stopped() => End::from(failure!(ConnectionForced, "the server is shutting down")),
                why = closed => End::from(failure!(ConnectionForced, "{why}")),
                why = access.revoked(may_stay) => End::from(failure!(ConnectionForced, "{why}")),
            }
        });
        let mut end = tokio::select! {
            end = self.read(alarm) => end,
            end = &mut forced => end,
        };

        self.channels.clear();
        let mut finished = Box::pin(async { while self.tasks.join_next().await.is_some() {} }.fuse());
        // close-ok says that all publishes have arrived, so it waits for them as long as the client does.
        if matches!(end, End::Closed) {
            tokio::select! {
                biased;
                () = &mut finished => {}
                _gone = self.input.end() => {}
                forced = forced => end = forced,
            }
        }
        if !finished.is_terminated() {
            let _as_far_as_it_goes = timeout(CLOSE_TIMEOUT, &mut finished).await;
        }

        drop(finished);
        self.tasks.shutdown().await;
        self.session.end().await;
        end
    }

    async fn read(&mut self, alarm: &Alarm<'_>) -> End {
        // A check that is missed while a frame waits for room is not made up for, so that time does not count.
        let mut deadline_checks = tokio::time::interval(DEADLINE_CHECK);
        deadline_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut intake = Intake::default();
        loop {
            let outcome = tokio::select! {
                Some(ended) = self.tasks.join_next() => channel_end(ended),
                _ = deadline_checks.tick() => if intake.is_waiting() { Ok(()) } else { self.check_deadlines() },
                frame = intake.frame(self.input, &self.session) => match frame {
                    Ok(frame) => {
                        alarm.see(&frame, &self.registered);
                        if frame.kind == Kind::Header && self.session.handles().disk_quotas().is_any_reached() {
                            Box::pin(self.wait_for_disk_quota(&frame, &mut intake, alarm)).await;
                        }
                        if frame.kind == Kind::Header && self.may_be_held_up(&frame) {
                            Box::pin(self.wait_for_queues(&frame, &mut intake)).await;
                        }
                        self.take(frame).await
                    }
                    Err(error) => Err(error.into()),
                },
            };
            if let Err(end) = outcome {
                return end;
            }
        }
    }

    /// Blocks this connection at the content header of a publish without confirms, while a disk quota of the message's
    /// queues is reached. The message has taken no memory from the node's budget yet, so no other client waits for it.
    async fn wait_for_disk_quota(&mut self, header: &Frame, intake: &mut Intake, alarm: &Alarm<'_>) {
        let slot = self.channels.get(&header.channel).filter(|slot| !slot.notices_rejections());
        let Some(envelope) = slot.and_then(|slot| slot.assembly.envelope(header)) else { return };
        let session = &self.session;
        let check = || envelope.check_disk_quotas(&session.handles().queues, &session.caller, &session.vhost);
        let Err(reached) = check() else { return };

        alarm.set_quota(Some(reached), &self.registered);
        intake.block(self.input, session, &|| check().is_err()).await;
        alarm.set_quota(None, &self.registered);
    }

    /// Whether [`Self::wait_for_queues`] must check the content header. Routes no message.
    fn may_be_held_up(&self, header: &Frame) -> bool {
        self.session.handles().queues.delivery().queues().has_offline_waits()
            || self.channels.get(&header.channel).is_some_and(|slot| slot.held_up_since.is_some())
            || self.memory.account().room() < announced_bytes(header)
    }

    /// Blocks this connection at the content header of a publish that could only wait in memory that other clients
    /// need: one for an offline queue without room, or one that a disk alarm stops. With confirms, such publishes are
    /// nacked once they have been held up for `LEADER_TIMEOUT`. A transaction's messages wait for the commit anyway.
    async fn wait_for_queues(&mut self, header: &Frame, intake: &mut Intake) {
        let Some(slot) = self.channels.get_mut(&header.channel).filter(|slot| !slot.transacts) else { return };
        let Some(envelope) = slot.assembly.envelope(header) else { return };
        let session = &self.session;
        let queues = &session.handles().queues;
        let account = self.memory.account();
        let bytes = announced_bytes(header);
        let confirms = slot.confirms;
        let is_held_up = || {
            let has_room = account.room() >= bytes;
            if !confirms && !has_room && *session.shared.disks_low.borrow() {
                return true;
            }
            let targets = envelope.targets(queues, &session.caller, &session.vhost);
            targets.iter().any(|queue| queues.delivery().queues().holds_up(queue, bytes, has_room))
        };

        if is_held_up() {
            let since = *slot.held_up_since.get_or_insert_with(Instant::now);
            let is_late = || confirms && since.elapsed() >= LEADER_TIMEOUT;
            intake.block(self.input, session, &|| !is_late() && is_held_up()).await;
            if is_late() && is_held_up() {
                return slot.assembly.reject();
            }
        }
        slot.held_up_since = None;
    }

    fn check_deadlines(&mut self) -> Result<(), End> {
        for (number, slot) in &mut self.channels {
            if slot.assembly.is_late_after(DEADLINE_CHECK) {
                return Err(failure!(ResourceError, "timed out waiting for a message body on channel {number}").into());
            }
        }
        Ok(())
    }

    async fn take(&mut self, frame: Frame) -> Result<(), End> {
        if frame.kind == Kind::Heartbeat {
            return Ok(());
        }
        if frame.channel == 0 {
            return self.own(frame).await;
        }
        let number = frame.channel;
        let Some(slot) = self.channels.get_mut(&number) else { return self.open(frame) };
        let received = self.input.received();
        let Some(command) = slot.assembly.take(frame, received, &mut self.memory).await? else { return Ok(()) };
        slot.confirms |= matches!(command.method, Method::Confirm(_));
        slot.transacts |= matches!(command.method, Method::Tx(_));
        self.memory.transacts |= slot.transacts;
        let is_last = match &command.method {
            Method::Channel(channel::Method::Open(_)) => {
                return Err(failure!(ChannelError, "second 'channel.open' seen").of(command.method.id()).into());
            }
            Method::Channel(channel::Method::Close(_) | channel::Method::CloseOk(_)) => true,
            Method::Connection(_) => {
                let failure = failure!(CommandInvalid, "{} is allowed only on channel 0", command.method.name());
                return Err(failure.of(command.method.id()).into());
            }
            _ => false,
        };
        // An ended channel reports its failure through its task.
        let _told = slot.commands.send(command).await;
        if is_last {
            self.channels.remove(&number);
        }
        Ok(())
    }

    /// A frame on a channel that is not open.
    fn open(&mut self, frame: Frame) -> Result<(), End> {
        let number = frame.channel;
        let id = Method::id_of(&frame.payload).unwrap_or_default();
        let method = (frame.kind == Kind::Method).then(|| Method::decode(frame.payload)).transpose();
        match method.map_err(|error| Failure::wire(&error).of(id))? {
            Some(Method::Channel(channel::Method::Open(_))) => {}
            // Both sides closed the channel at once, and the answer to our close comes behind the client's own.
            Some(Method::Channel(channel::Method::CloseOk(_))) => return Ok(()),
            _ => return Err(failure!(ChannelError, "expected 'channel.open' on channel {number}").of(id).into()),
        }
        if number > self.channel_max {
            return Err(failure!(NotAllowed, "channel {number} exceeds channel_max {}", self.channel_max)
                .of(id)
                .into());
        }
        let (commands, inbox) = mpsc::channel(COMMANDS);
        if let Entry::Vacant(entry) = self.channels.entry(number) {
            let listed = self.registered.list_channel(&self.session.caller, number);
            let listed = listed.map_err(|reached| failure!(NotAllowed, "{reached}").of(id))?;
            entry.insert(Slot::new(commands));
            let requests = self.memory.account().clone();
            self.tasks.spawn(Channel::new(number, self.session.clone(), inbox, listed, requests).run());
        }
        Ok(())
    }

    /// Handles a frame on channel 0.
    async fn own(&mut self, frame: Frame) -> Result<(), End> {
        if frame.kind != Kind::Method {
            return Err(failure!(UnexpectedFrame, "{:?} frame is not allowed on channel 0", frame.kind).into());
        }
        let id = Method::id_of(&frame.payload).unwrap_or_default();
        let method = Method::decode(frame.payload).map_err(|error| Failure::wire(&error).of(id))?;
        match method {
            Method::Connection(connection::Method::Close(_)) => Err(End::Closed),
            Method::Connection(connection::Method::CloseOk(_)) => Ok(()),
            Method::Connection(connection::Method::UpdateSecret(update)) => {
                let renewal = login::renew(&self.session.handles().access, &self.session.caller, &update.new_secret);
                Box::pin(renewal).await.map_err(|failure| failure.of(id))?;
                self.session.output.put_method(0, connection::UpdateSecretOk {});
                Ok(())
            }
            other => Err(failure!(ChannelError, "unexpected method {} on channel 0", other.name()).of(id).into()),
        }
    }
}

fn channel_end(ended: Result<failure::Result<()>, tokio::task::JoinError>) -> Result<(), End> {
    match ended {
        Ok(ended) => ended.map_err(End::Failed),
        Err(error) if error.is_panic() => {
            tracing::error!(%error, "an amqp channel panicked");
            Err(failure!(InternalError, "a channel failed unexpectedly; see the node's log").into())
        }
        Err(_aborted) => Ok(()),
    }
}
