//! One client connection: its frames go to its channels, what they put into the outbox goes to the client.
//! Owns the channels: a task each, ended with the connection. Invariant: exclusive queues are gone before the client
//! hears that the connection is; what a client sent before it closed is carried out; a connection that fails says why
//! with connection.close, and waits a moment for the answer.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, ReadHalf};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use wire::amqp::method::{Method, basic, channel, connection};
use wire::amqp::{Frame, Kind, ShortStr};

use super::assembly::{Assembly, Command};
use super::channel::Channel;
use super::end::{CLOSE_TIMEOUT, End, close_handshake, drain_input};
use super::failure::{self, Failure, failure};
use super::handshake::{Agreed, Handshake};
use super::input::{self, Input};
use super::outbox::Outbox;
use super::session::Session;
use super::{LISTENER, Shared};
use crate::cluster::{Connected, Registered};
use crate::seams::{Stop, Stream};

/// From the first byte to the login, and on to open.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// How often bodies are checked against their deadline.
const DEADLINE_CHECK: Duration = Duration::from_secs(10);
/// Commands of a channel that wait for those before them; the budget bounds their bytes.
const COMMANDS: usize = 64;
/// Class and method of basic.publish.
const PUBLISH: (u16, u16) = (basic::CLASS, 40);

/// Serves one connection until either side ends it. Without `has_place` it is refused after login.
pub async fn serve(stream: Stream, shared: Arc<Shared>, stop: Stop, has_place: bool) {
    let peer = stream.peer_addr();
    let local = stream.local_addr();
    stream.keep_alive();
    let (reader, mut writer) = tokio::io::split(stream);
    let mut input = Input::new(reader, HANDSHAKE);
    let outbox = Arc::new(Outbox::default());
    let (end, has_heard) = {
        let mut write = Box::pin(outbox.write_all(&mut writer));
        let live = Box::pin(live(&mut input, &outbox, &shared, peer, local, &stop, has_place));
        tokio::select! {
            biased;
            end = live => {
                outbox.close();
                let is_dead = matches!(end, End::Lost(_));
                (end, !is_dead && matches!(timeout(CLOSE_TIMEOUT, write).await, Ok(Ok(()))))
            }
            written = &mut write => {
                (End::Lost(written.err().map_or_else(String::new, |error| error.to_string())), false)
            }
        }
    };
    if has_heard {
        drain_input(&end, input, &stop).await;
    } else {
        input.into_reader().unsplit(writer).reset();
    }
    let why = match end {
        End::Closed => return,
        End::Failed(failure) => failure.to_string(),
        End::Dropped(why) | End::Lost(why) => why,
    };
    shared.metrics.connections_failed.get_or_create(&LISTENER).inc();
    tracing::debug!(%peer, why, "amqp connection closed");
}

async fn live(
    input: &mut Input<ReadHalf<Stream>>,
    outbox: &Arc<Outbox>,
    shared: &Arc<Shared>,
    peer: SocketAddr,
    local: SocketAddr,
    stop: &Stop,
    has_place: bool,
) -> End {
    let handshake = Handshake { input, outbox, shared, peer, has_place };
    let agreed = match timeout(HANDSHAKE, handshake.run()).await {
        Ok(Ok(agreed)) => agreed,
        Ok(Err(end)) => {
            close_handshake(&end, input, outbox).await;
            return end;
        }
        Err(_elapsed) => return End::Dropped("the handshake takes too long".to_owned()),
    };
    let channel_max = agreed.channel_max;
    let alarm = Alarm::new(shared, agreed.blocks_notified);
    let Agreed { user, vhost, cancels_notified, client, .. } = agreed;
    let connected = Connected { peer, local, user: user.clone(), vhost: vhost.clone(), client };
    let registered = shared.rooms.cluster.register_connection(connected);
    let session = Session::new(shared.clone(), outbox.clone(), user, vhost, cancels_notified);
    let session = Arc::new(session);
    let channels = BTreeMap::new();
    let tasks = JoinSet::new();
    let mut connection = Connection { session, registered, input, channels, tasks, channel_max, alarm };
    let end = connection.run(stop).await;
    let Connection { session, input, channels, mut tasks, .. } = connection;
    drop(channels);
    if !matches!(end, End::Failed(_)) {
        let ended = async { while tasks.join_next().await.is_some() {} };
        let _as_far_as_it_goes = timeout(CLOSE_TIMEOUT, ended).await;
    }
    tasks.shutdown().await;
    session.end().await;
    close_handshake(&end, input, outbox).await;
    end
}

/// An open channel, as the connection sees it.
struct Slot {
    commands: mpsc::Sender<Command>,
    assembly: Assembly,
}

/// Sends connection.blocked and unblocked on disk alarms, only to connections that have published.
struct Alarm {
    disks_low: watch::Receiver<bool>,
    /// The client has the capability `connection.blocked`.
    is_wanted: bool,
    publishes: bool,
    is_told: bool,
}

impl Alarm {
    fn new(shared: &Shared, is_wanted: bool) -> Self {
        Self { disks_low: shared.disks_low.clone(), is_wanted, publishes: false, is_told: false }
    }

    /// Notes the connection's first publish, and then reports a disk alarm if one is active.
    fn see(&mut self, frame: &Frame, outbox: &Outbox, registered: &Registered) {
        let is_publish = || frame.kind == Kind::Method && Method::id_of(&frame.payload) == Some(PUBLISH);
        if !self.publishes && is_publish() {
            self.publishes = true;
            registered.note_publish();
            self.tell(outbox);
        }
    }

    fn tell(&mut self, outbox: &Outbox) {
        let are_low = *self.disks_low.borrow_and_update();
        if !self.is_wanted || !self.publishes || self.is_told == are_low {
            return;
        }
        self.is_told = are_low;
        if are_low {
            outbox.put_method(0, connection::Blocked { reason: ShortStr::shortened("the disk is full") });
        } else {
            outbox.put_method(0, connection::Unblocked {});
        }
    }
}

struct Connection<'a> {
    session: Arc<Session>,
    registered: Registered,
    input: &'a mut Input<ReadHalf<Stream>>,
    channels: BTreeMap<u16, Slot>,
    /// One task per channel. An error closes the connection.
    tasks: JoinSet<failure::Result<()>>,
    channel_max: u16,
    alarm: Alarm,
}

impl Connection<'_> {
    async fn run(&mut self, stop: &Stop) -> End {
        let mut deadline_checks = tokio::time::interval(DEADLINE_CHECK);
        loop {
            let outcome = tokio::select! {
                () = stop.stopped() => Err(failure!(ConnectionForced, "the server is shutting down").into()),
                why = self.registered.closed() => Err(failure!(ConnectionForced, "{why}").into()),
                Some(ended) = self.tasks.join_next() => channel_end(ended),
                Ok(()) = self.alarm.disks_low.changed() => {
                    self.alarm.tell(&self.session.outbox);
                    Ok(())
                }
                _ = deadline_checks.tick() => self.check_deadlines(),
                frame = next_frame(self.input, &self.session.outbox) => match frame {
                    // Taking a frame may block for long, and must not delay a stop.
                    Ok(frame) => tokio::select! {
                        biased;
                        taken = self.take(frame) => taken,
                        () = stop.stopped() => Err(failure!(ConnectionForced, "the server is shutting down").into()),
                    },
                    Err(error) => Err(error.into()),
                },
            };
            if let Err(end) = outcome {
                return end;
            }
        }
    }

    fn check_deadlines(&self) -> Result<(), End> {
        match self.channels.iter().find(|(_, slot)| slot.assembly.is_late()) {
            Some((number, _)) => {
                Err(failure!(ResourceError, "the body of a message on channel {number} does not come").into())
            }
            None => Ok(()),
        }
    }

    async fn take(&mut self, frame: Frame) -> Result<(), End> {
        if frame.kind == Kind::Heartbeat {
            return Ok(());
        }
        if frame.channel == 0 {
            return self.own(frame);
        }
        let number = frame.channel;
        let Some(slot) = self.channels.get_mut(&number) else { return self.open(frame) };
        self.alarm.see(&frame, &self.session.outbox, &self.registered);
        let Some(command) = slot.assembly.take(frame, &self.session.shared.budget).await? else { return Ok(()) };
        let is_last = match &command.method {
            Method::Channel(channel::Method::Open(_)) => {
                return Err(failure!(ChannelError, "second 'channel.open' seen").of(command.method.id()).into());
            }
            Method::Channel(channel::Method::Close(_) | channel::Method::CloseOk(_)) => true,
            Method::Connection(_) => {
                return Err(failure!(CommandInvalid, "{} on a channel", command.method.name()).into());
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
            return Err(failure!(NotAllowed, "channel {number} is above channel_max {}", self.channel_max)
                .of(id)
                .into());
        }
        let (commands, inbox) = mpsc::channel(COMMANDS);
        if let Entry::Vacant(entry) = self.channels.entry(number) {
            entry.insert(Slot { commands, assembly: Assembly::default() });
            let listed = self.registered.list_channel(number);
            self.tasks.spawn(Channel::new(number, self.session.clone(), inbox, listed).run());
        }
        Ok(())
    }

    /// Handles a frame on channel 0.
    fn own(&mut self, frame: Frame) -> Result<(), End> {
        if frame.kind != Kind::Method {
            return Err(failure!(UnexpectedFrame, "{:?} on channel 0", frame.kind).into());
        }
        let id = Method::id_of(&frame.payload).unwrap_or_default();
        match Method::decode(frame.payload).map_err(|error| Failure::wire(&error).of(id))? {
            Method::Connection(connection::Method::Close(_)) => Err(End::Closed),
            Method::Connection(connection::Method::CloseOk(_)) => Ok(()),
            // A password does not expire: there is nothing to renew.
            Method::Connection(connection::Method::UpdateSecret(_)) => {
                self.session.outbox.put_method(0, connection::UpdateSecretOk {});
                Ok(())
            }
            other => Err(failure!(CommandInvalid, "{} on channel 0", other.name()).of(id).into()),
        }
    }
}

/// Reads the next frame once the outbox has room. Until then any bytes that the client sends or reads prove it alive.
/// Cancel safe.
async fn next_frame<R: AsyncRead + Unpin>(input: &mut Input<R>, outbox: &Outbox) -> Result<Frame, input::Error> {
    loop {
        tokio::select! {
            biased;
            () = outbox.room_for_answers() => return input.frame().await,
            () = outbox.taken() => input.lives(),
            error = input.end() => return Err(error),
        }
    }
}

fn channel_end(ended: Result<failure::Result<()>, tokio::task::JoinError>) -> Result<(), End> {
    match ended {
        Ok(ended) => ended.map_err(End::Failed),
        Err(error) if error.is_panic() => {
            tracing::error!(%error, "an amqp channel panicked");
            Err(failure!(InternalError, "the channel failed").into())
        }
        Err(_aborted) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use tokio::io::AsyncWriteExt;
    use tokio::time::{Instant, sleep};
    use wire::amqp::frame;

    use super::*;

    const SILENCE_MAX: Duration = Duration::from_secs(25);

    /// No frames are handled while the outbox is full, but heartbeats still count.
    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_nothing_lives_for_as_long_as_it_beats() {
        let (mut client, reader) = tokio::io::duplex(64);
        let mut input = Input::new(reader, SILENCE_MAX);
        let outbox = Outbox::default();
        let begun = Instant::now();
        outbox.put_raw(&vec![0; 16 << 20]);
        let beats = async {
            let mut beat = BytesMut::new();
            frame::put_heartbeat(&mut beat);
            for _ in 0..360 {
                client.write_all(&beat).await.expect("the heartbeat is read");
                sleep(Duration::from_secs(10)).await;
            }
            std::future::pending::<()>().await;
        };
        let ended = tokio::select! {
            ended = next_frame(&mut input, &outbox) => ended,
            () = beats => unreachable!(),
        };
        assert!(matches!(ended, Err(input::Error::Silent(_))), "{ended:?}");
        assert_eq!(begun.elapsed(), Duration::from_secs(359 * 10) + SILENCE_MAX);
    }
}
