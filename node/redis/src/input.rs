//! Reads the requests of a connection ahead of their commands, and so notices a client that leaves while it is blocked.
//! Invariants: memory is taken from the node's budget as bytes arrive, never by an announced length; a client that has
//! yet to log in takes none, and has one small request read at a time; a write waits for its quota before it takes any.
//! A throttled request whose client has left is dropped with all input behind it, because Redis clients retry.
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use model::limits::TOKEN_BYTES_MAX;
use node_base::memory::{Charge, Share};
use node_cluster::access::Rate;
use node_cluster::listening::Intake;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use wire::resp::{Command, Decoder, Limits, Request, Verb};

use super::client::Client;
use super::failure::End;
use super::output::{STALL, STEP_WITHIN};
use super::quota::{self, Writes};
use super::socket::SharedSocket;

/// How long a client has to log in, if it must. People type their password at `redis-cli`.
pub const LOGIN_WITHIN: Duration = Duration::from_secs(30);
/// One argument may be as long as the body of an AMQP message.
const LIMITS: Limits = Limits { words: 1 << 16, word_bytes: 16 << 20, bytes: 17 << 20 };
const LIMITS_OF_STRANGER: Limits = Limits { words: 10, word_bytes: TOKEN_BYTES_MAX, bytes: 64 << 10 };
/// The most bytes of one read. A longer request is charged before the rest of it is read.
const READ_BYTES: usize = 16 << 10;
/// A request up to this size is charged at once, and a longer one step by step.
const SMALL_BYTES: usize = 64 << 10;
const STEP_BYTES: usize = 128 << 10;

/// What a request holds until it is answered.
#[derive(Default)]
pub struct Hold {
    charge: Option<Charge>,
    /// Set for a large request.
    since: Option<Arc<Instant>>,
    /// The next request is read when this is dropped.
    turn: Option<oneshot::Sender<()>>,
}

pub struct Received {
    pub request: Request,
    pub hold: Hold,
    /// A time by which the request had been read from the socket.
    pub read_at: Instant,
}

/// A request, or why none can follow.
pub type Next = Result<Received, Ended>;

pub enum Ended {
    Protocol(wire::resp::Error),
    Connection(End),
}

pub struct Input<'a> {
    client: &'a Client,
    socket: SharedSocket,
    bytes: BytesMut,
    /// When the last read from the socket ended.
    read_at: Instant,
    decoder: Decoder,
    intake: Intake,
    /// Set while the client has yet to log in.
    login_until: Option<Instant>,
    writes: Writes,
}

impl<'a> Input<'a> {
    pub fn new(client: &'a Client, socket: SharedSocket) -> Self {
        let intake = Intake::new(client.registered.account(Share::Requests), client.shared.fairness.clone());
        Self {
            client,
            socket,
            bytes: BytesMut::new(),
            read_at: Instant::now(),
            decoder: Decoder::default(),
            intake,
            login_until: None,
            writes: Writes::default(),
        }
    }

    /// Hands on the requests until there are no more.
    pub async fn forward(mut self, requests: mpsc::Sender<Next>) {
        loop {
            let mut next = self.next().await;
            let is_last = next.is_err();
            let verb = next.as_ref().ok().and_then(|next| self.metered(&next.request));
            let goes_alone =
                self.login_until.is_some() || verb.is_some_and(|verb| quota::goes_alone(self.client, verb));
            let answered = next.as_mut().ok().filter(|_| goes_alone).map(|received| {
                let (turn, answered) = oneshot::channel();
                received.hold.turn = Some(turn);
                answered
            });

            // A client that leaves while its requests wait here would not be noticed.
            if !matches!(timeout(STALL, requests.send(next)).await, Ok(Ok(()))) || is_last {
                return;
            }
            match answered {
                Some(answered) if self.login_until.is_some() => drop(answered.await),
                Some(answered) => self.wait_for_reply(answered).await,
                None => {}
            }
        }
    }

    /// If the client has left, the requests that it has sent still run, up to the first throttled one. They must wait
    /// for this reply too, because a new name or login decides which quota applies to them.
    async fn wait_for_reply(&mut self, mut answered: oneshot::Receiver<()>) {
        if self.while_here(&mut answered).await.is_err() {
            // Ends a blocked read, which would delay the reply forever.
            _ = self.client.has_left.set(());
            drop(answered.await);
        }
    }

    /// The request's command, if any client has a quota.
    fn metered(&self, request: &Request) -> Option<Verb> {
        if self.client.throttle().has_quotas() { Command::of(&request.words).ok().map(|it| it.verb) } else { None }
    }

    /// Waits, and reads a little ahead. Fails if that shows that the client has left. Behind more bytes than the socket
    /// holds, only a reply can show that the client has gone, so the wait ends after `STALL`.
    async fn while_here(&mut self, wait: impl Future) -> Result<(), Ended> {
        let leaves = async {
            while self.bytes.len() < SMALL_BYTES {
                self.read(None).await?;
            }
            sleep(STALL).await;
            self.client.stalled.notify_waiters();
            Ok::<(), Ended>(())
        };
        tokio::select! {
            biased;
            _ = wait => Ok(()),
            result = leaves => result,
        }
    }

    /// Delays a throttled write whose client may be about to time out, and fails if the client leaves. The write has
    /// already `spent` its quota, so it keeps its turn. Without the refund, every retry would wait just as long.
    async fn outwait_timeout(&mut self, throttled_at: Instant, spent: usize) -> Result<(), Ended> {
        let Some(delay) = quota::start_delay(throttled_at.elapsed()) else { return Ok(()) };
        if self.while_here(sleep(delay)).await.is_err() || self.socket.is_closed_by_peer() {
            self.client.throttle().refund(Rate::Produce, spent);
            return Err(Ended::Connection(End::Closed));
        }
        Ok(())
    }

    async fn next(&mut self) -> Next {
        let mut hold = Hold::default();
        let mut covered = SMALL_BYTES;
        let mut step_until = None;
        let mut has_waited = false;
        let mut throttled_at = None;
        loop {
            let is_stranger = self.client.is_stranger();
            self.login_until = is_stranger.then(|| self.login_until.unwrap_or_else(|| Instant::now() + LOGIN_WITHIN));
            let limits = if is_stranger { LIMITS_OF_STRANGER } else { LIMITS };
            let request = self.decoder.next(&mut self.bytes, limits).map_err(Ended::Protocol)?;

            let bytes = request.as_ref().map_or(self.decoder.bytes() + self.bytes.len(), |request| request.bytes);
            let client = self.client;
            let verb = request.as_ref().and_then(|request| self.metered(request)).filter(|_| !is_stranger);
            // A large request takes budget before its command is known.
            let is_large = request.is_none() && bytes > covered && !is_stranger && client.throttle().has_quotas();
            let is_write = is_large || verb.is_some_and(quota::writes);
            if is_write && !std::mem::replace(&mut has_waited, true) && self.writes.must_wait(client) {
                throttled_at = Some(Instant::now());
                Box::pin(self.while_here(client.throttle().wait(Rate::Produce))).await?;
                if request.is_none() {
                    continue;
                }
            }
            // The end of the input may arrive only with the last bytes of a large request.
            if throttled_at.is_some() && self.socket.is_closed_by_peer() {
                return Err(Ended::Connection(End::Closed));
            }
            if let Some((verb, request)) = verb.zip(request.as_ref()) {
                let spent = self.writes.count(client, verb, request);
                if let Some(since) = throttled_at {
                    Box::pin(self.outwait_timeout(since, spent)).await?;
                }
            }

            while !is_stranger && bytes > covered {
                timeout(STALL, hold.step(&self.intake, self.client))
                    .await
                    .map_err(|_| late("timed out waiting for memory"))?;
                covered += STEP_BYTES;
                step_until = Some(Instant::now() + STEP_WITHIN);
            }

            let Some(request) = request else {
                // A write that a quota may delay must hold no memory, and only the whole request shows its command.
                if bytes > READ_BYTES && !is_stranger && !client.throttle().has_quotas() {
                    hold.admit(&self.intake, SMALL_BYTES).await?;
                }
                tokio::select! {
                    biased;
                    read = self.read(self.login_until.or(step_until)) => read?,
                    () = hold.displaced() => return Err(late("stalled while others were waiting for memory")),
                }
                continue;
            };
            if !is_stranger {
                hold.admit(&self.intake, bytes).await?;
            }
            if bytes > READ_BYTES {
                hold.shrink_to(bytes);
                // The rest of the input would keep the large buffer alive.
                self.bytes = BytesMut::from(&self.bytes[..]);
            }
            return Ok(Received { request, hold, read_at: self.read_at });
        }
    }

    async fn read(&mut self, until: Option<Instant>) -> Result<(), Ended> {
        if self.bytes.capacity() - self.bytes.len() < READ_BYTES / 4 {
            self.bytes.reserve(READ_BYTES);
        }
        let mut room = (&mut self.bytes).limit(READ_BYTES);
        let read = self.socket.read_buf(&mut room);
        let read = match until {
            Some(until) if until <= Instant::now() => return Err(late("was not received in time")),
            Some(until) => timeout_at(until, read).await.map_err(|_| late("was not received in time"))?,
            None => read.await,
        };
        self.read_at = Instant::now();
        if read.is_ok_and(|count| count > 0) { Ok(()) } else { Err(Ended::Connection(End::Closed)) }
    }
}

impl Hold {
    pub fn without_memory(self) -> Self {
        Self { turn: self.turn, ..Self::default() }
    }

    /// Whether the request takes memory that other clients are short of.
    pub fn is_in_the_way(&self) -> bool {
        self.charge.as_ref().is_some_and(|charge| charge.account().is_crowded_by(charge.bytes()))
    }

    /// Charges `bytes`, unless the request has a charge.
    async fn admit(&mut self, intake: &Intake, bytes: usize) -> Result<(), Ended> {
        if self.charge.is_none() {
            let admitted = timeout(STALL, intake.admit(bytes)).await;
            self.charge = Some(admitted.map_err(|_| late("timed out waiting for memory"))?);
        }
        Ok(())
    }

    /// Charges the next step of a large request.
    async fn step(&mut self, intake: &Intake, client: &Client) {
        match &mut self.charge {
            Some(charge) => intake.grow(charge, STEP_BYTES).await,
            None => self.charge = Some(intake.admit(STEP_BYTES).await),
        }
        if self.since.is_none() {
            self.since = Some(client.note_large_request());
        }
    }

    fn shrink_to(&mut self, bytes: usize) {
        if let Some(charge) = &mut self.charge {
            charge.shrink_to(bytes);
        }
    }

    /// Ends if the client stalls within a charged request while others wait for memory.
    async fn displaced(&self) {
        match &self.charge {
            Some(charge) => charge.account().displaced().await,
            None => std::future::pending().await,
        }
    }
}

fn late(how: &str) -> Ended {
    Ended::Connection(End::Failed(format!("a request {how}")))
}
