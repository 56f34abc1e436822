//! A small AMQP client with one channel, heartbeats, and a deadline for each response. Any error ends the connection.
//! Cancelling a read loses nothing; cancelling a write leaves the connection unusable.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use node_cluster::access::AccessError;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use turmoil::net::TcpStream;
use wire::amqp::method::{Method, basic, channel, connection, exchange};
use wire::amqp::{ContentHeader, Kind, Properties, ShortStr, TableBuilder, Value, frame};

use crate::plan::{AMQP_PORT, Password, host};
use crate::workload::now;

/// An answer that takes longer is given up, and the connection with it.
const DEADLINE: Duration = Duration::from_secs(3);
/// The heartbeat timeout, in seconds.
const HEARTBEAT: u16 = 1;
/// The idle time after which the client sends a heartbeat.
pub const BEAT: Duration = Duration::from_millis(400);
/// A server that is silent for this long counts as dead.
const SILENCE: Duration = Duration::from_millis(2_000);
const FRAME_MAX: usize = 131_072;
const CHANNEL: u16 = 1;
const ACCESS_REFUSED: u16 = 403;
const NOT_ALLOWED: u16 = 530;

/// The server has closed the channel or rejected the virtual host, because the user lacks a permission.
#[derive(Debug)]
pub struct Forbidden;

impl fmt::Display for Forbidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a right is missing")
    }
}

/// The server has closed the channel, because the queue does not exist.
#[derive(Debug)]
pub struct NoQueue;

impl fmt::Display for NoQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the queue does not exist")
    }
}

/// A delivered message.
pub struct Message {
    pub deliver: basic::Deliver,
    pub properties: Properties,
    pub body: Bytes,
}

/// A message or a method from the server.
pub enum Event {
    Message(Box<Message>),
    /// Anything without content.
    Method(Method),
}

pub struct Connection {
    stream: TcpStream,
    received: BytesMut,
    /// A message whose body has not come whole.
    partial: Option<(Method, Option<ContentHeader>, BytesMut)>,
    /// Messages that arrived while the client waited for a response.
    events: VecDeque<Event>,
    /// When the last frame arrived.
    pub heard: Duration,
    sent: Duration,
}

pub fn short(text: &str) -> ShortStr {
    ShortStr::shortened(text)
}

impl Connection {
    /// Connects to a node and opens a channel.
    pub async fn open(node: u32) -> anyhow::Result<Self> {
        Self::open_as(node, Password::WORKLOAD).await
    }

    pub async fn open_as(node: u32, password: Password) -> anyhow::Result<Self> {
        timeout(DEADLINE, Self::log_in(node, password)).await.context("connecting takes too long")?
    }

    /// Like [`Self::open_as`], without a deadline. A final rejection is [`AccessError::WrongLogin`].
    pub async fn log_in(node: u32, password: Password) -> anyhow::Result<Self> {
        Self::connect(node, password, TableBuilder::default(), false).await
    }

    /// Like [`Self::open`], with a `connection_name`.
    pub async fn open_named(node: u32, name: &str) -> anyhow::Result<Self> {
        let properties = TableBuilder::default().put("connection_name", &Value::text(name));
        timeout(DEADLINE, Self::connect(node, Password::WORKLOAD, properties, false)).await?
    }

    /// Like [`Self::open`], as Flotilla's library, which gets `x-delivery-count` from every queue.
    pub async fn open_as_library(node: u32) -> anyhow::Result<Self> {
        timeout(DEADLINE, Self::connect(node, Password::WORKLOAD, TableBuilder::default(), true)).await?
    }

    async fn connect(
        node: u32,
        password: Password,
        properties: TableBuilder,
        is_library: bool,
    ) -> anyhow::Result<Self> {
        let stream = TcpStream::connect((host(node).as_str(), AMQP_PORT)).await?;
        let mut this = Self {
            stream,
            received: BytesMut::new(),
            partial: None,
            events: VecDeque::new(),
            heard: now(),
            sent: now(),
        };
        this.write(&frame::PROTOCOL_HEADER).await?;
        this.answer().await?;
        let capabilities = TableBuilder::default()
            .put("authentication_failure_close", &Value::Bool(true))
            .put("flotilla.nack_full", &Value::Bool(is_library))
            .build()?;
        let start_ok = connection::StartOk {
            client_properties: properties.put("capabilities", &Value::Table(capabilities)).build()?,
            mechanism: short("PLAIN"),
            response: password.plain().into(),
            locale: short("en_US"),
        };
        this.send(0, start_ok).await?;
        this.answer().await?;
        let tune_ok = connection::TuneOk { channel_max: 1, frame_max: FRAME_MAX as u32, heartbeat: HEARTBEAT };
        this.send(0, tune_ok).await?;
        this.send(0, connection::Open { virtual_host: short("/") }).await?;
        this.answer().await?;
        this.ask(channel::Open {}).await?;
        Ok(this)
    }

    /// Sends a method that has no response.
    pub async fn tell(&mut self, method: impl Into<Method>) -> anyhow::Result<()> {
        self.send(CHANNEL, method).await
    }

    /// Sends a method and waits for its response.
    pub async fn ask(&mut self, method: impl Into<Method>) -> anyhow::Result<Method> {
        self.send(CHANNEL, method).await?;
        self.answered().await
    }

    /// Waits for the next method.
    pub async fn answered(&mut self) -> anyhow::Result<Method> {
        self.answered_by(now() + DEADLINE).await
    }

    pub async fn answered_by(&mut self, until: Duration) -> anyhow::Result<Method> {
        loop {
            if let Ok(answer) = timeout(BEAT, self.answer()).await {
                return answer;
            }
            anyhow::ensure!(now() < until, "no answer in time");
            // Keep sending heartbeats, or the server drops the connection and redelivers its messages.
            self.beat().await?;
        }
    }

    /// Returns once the server has processed everything sent so far: a channel executes its methods in order.
    pub async fn sync(&mut self) -> anyhow::Result<()> {
        let there = exchange::Declare { exchange: short("amq.direct"), passive: true, ..Default::default() };
        self.ask(there).await.map(drop)
    }

    /// Closes the connection with the AMQP handshake.
    pub async fn close(&mut self) -> anyhow::Result<()> {
        self.send(0, connection::Close { reply_code: 200, ..Default::default() }).await?;
        timeout(DEADLINE, self.answer()).await.context("no answer in time")?.map(drop)
    }

    /// Publishes a message. The default exchange, "", routes by queue name.
    pub async fn publish(
        &mut self,
        exchange: &str,
        key: &str,
        properties: &Properties,
        body: &[u8],
    ) -> anyhow::Result<()> {
        let publish = basic::Publish { exchange: short(exchange), routing_key: short(key), ..Default::default() };
        let header = ContentHeader { body_bytes: body.len() as u64, properties: properties.to_raw() };
        let mut out = BytesMut::new();
        frame::put_method(&mut out, CHANNEL, &publish.into(), FRAME_MAX)?;
        frame::put_header(&mut out, CHANNEL, &header, FRAME_MAX)?;
        frame::put_body(&mut out, CHANNEL, body, FRAME_MAX);
        self.write(&out).await
    }

    /// Sends a heartbeat if one is due. Fails if the server has been silent for too long.
    pub async fn beat(&mut self) -> anyhow::Result<()> {
        anyhow::ensure!(now() < self.heard + SILENCE, "the server is silent");
        if now() < self.sent + BEAT {
            return Ok(());
        }
        let mut out = BytesMut::new();
        frame::put_heartbeat(&mut out);
        self.write(&out).await
    }

    /// The next event, or `None` if none arrives within `wait`.
    pub async fn event(&mut self, wait: Duration) -> anyhow::Result<Option<Event>> {
        if let Some(event) = self.events.pop_front() {
            return Ok(Some(event));
        }
        timeout(wait, self.next()).await.ok().transpose()
    }

    async fn answer(&mut self) -> anyhow::Result<Method> {
        loop {
            match self.next().await? {
                Event::Method(method) => return Ok(method),
                message @ Event::Message(_) => self.events.push_back(message),
            }
        }
    }

    async fn send(&mut self, channel: u16, method: impl Into<Method>) -> anyhow::Result<()> {
        let mut out = BytesMut::new();
        frame::put_method(&mut out, channel, &method.into(), FRAME_MAX)?;
        self.write(&out).await
    }

    async fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        timeout(DEADLINE, self.stream.write_all(bytes)).await.context("the server reads nothing")??;
        self.sent = now();
        Ok(())
    }

    async fn next(&mut self) -> anyhow::Result<Event> {
        loop {
            if let Some(frame) = frame::next_frame(&mut self.received, FRAME_MAX)? {
                self.heard = now();
                if let Some(event) = self.take(frame)? {
                    return Ok(event);
                }
            } else if self.stream.read_buf(&mut self.received).await? == 0 {
                bail!("connection closed");
            }
        }
    }

    /// Takes a frame, and returns the event that it completes, if any.
    fn take(&mut self, frame: frame::Frame) -> anyhow::Result<Option<Event>> {
        match frame.kind {
            Kind::Heartbeat => return Ok(None),
            Kind::Method => match Method::decode(frame.payload)? {
                Method::Connection(connection::Method::Close(close)) if close.reply_code == ACCESS_REFUSED => {
                    return Err(AccessError::WrongLogin.into());
                }
                Method::Connection(connection::Method::Close(connection::Close {
                    reply_code: NOT_ALLOWED, ..
                }))
                | Method::Channel(channel::Method::Close(channel::Close { reply_code: ACCESS_REFUSED, .. })) => {
                    bail!(Forbidden)
                }
                // A queue without a leader has the same reply code.
                Method::Channel(channel::Method::Close(close))
                    if close.reply_text.to_string_lossy().contains("no queue") =>
                {
                    bail!(NoQueue)
                }
                method @ (Method::Connection(connection::Method::Close(_))
                | Method::Channel(channel::Method::Close(_))
                | Method::Basic(basic::Method::Cancel(_))) => bail!("{method:?}"),
                method if method.has_content() => self.partial = Some((method, None, BytesMut::new())),
                method => return Ok(Some(Event::Method(method))),
            },
            Kind::Header => {
                let header = ContentHeader::decode(frame.payload)?;
                self.partial.as_mut().context("a header without a method")?.1 = Some(header);
            }
            Kind::Body => {
                let partial = self.partial.as_mut().context("a body without a method")?;
                partial.2.extend_from_slice(&frame.payload);
            }
        }
        let whole = |(_, header, body): &mut (_, Option<ContentHeader>, BytesMut)| {
            header.as_ref().is_some_and(|header| header.body_bytes == body.len() as u64)
        };
        let Some((method, header, body)) = self.partial.take_if(whole) else { return Ok(None) };
        let Method::Basic(basic::Method::Deliver(deliver)) = method else { bail!("{method:?} was not expected") };
        let properties = header.map(|header| header.properties.read()).unwrap_or_default();
        Ok(Some(Event::Message(Box::new(Message { deliver, properties, body: body.freeze() }))))
    }
}
