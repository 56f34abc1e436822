//! One AMQP connection with one channel, over any transport. Owns the frames, the login and the heartbeats.
//! A link has no task: it writes and reads while its owner awaits `next`. After an error it is only closed or dropped.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};
use wire::amqp::method::{Method, channel, connection};
use wire::amqp::{ContentHeader, Frame, Kind, RawProperties, ReplyCode, ShortStr, Table, TableBuilder, Value, frame};

use crate::error::{Error, Result};
use crate::limits::{CLOSE_TIME, FRAME_BYTES_MAX, SILENT_BEATS_MAX};

pub const CHANNEL: u16 = 1;
/// With the last of these, a node sets `requeue` in the nack of a full queue.
const CAPABILITIES: [&str; 3] = ["authentication_failure_close", "consumer_cancel_notify", "flotilla.nack_full"];
/// A node rejects a client with these words at its own limit or a quota's, and takes the client once another has left.
const NO_PLACE: [&str; 3] = ["no place for another connection", "connection limit (", "number of channels opened"];
const READ_BYTES: usize = 32 << 10;

pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

#[derive(Clone)]
pub struct Login {
    pub user: String,
    pub password: String,
    pub vhost: ShortStr,
    /// 0 for a pipe, which needs no heartbeats; a host whose clock is paused would miss them.
    pub heartbeat_seconds: u16,
}

/// Empty for a method without content.
#[derive(Default)]
pub struct Content {
    pub properties: RawProperties,
    pub body: Bytes,
}

/// A method whose content has not arrived whole.
struct Partial {
    method: Method,
    header: Option<ContentHeader>,
    body: BytesMut,
}

pub struct Link {
    io: Box<dyn Io>,
    input: BytesMut,
    output: BytesMut,
    partial: Option<Partial>,
    beats: Option<Interval>,
    /// Heartbeats that were sent since the last bytes came.
    silent_beats: u32,
    /// The queue that a 404 is about.
    queue: String,
}

impl Link {
    /// Logs in and opens the channel.
    pub async fn open(io: Box<dyn Io>, login: &Login, queue: &str) -> Result<Self> {
        let output = BytesMut::from(&frame::PROTOCOL_HEADER[..]);
        let queue = queue.to_owned();
        let mut link = Self { io, input: BytesMut::new(), output, partial: None, beats: None, silent_beats: 0, queue };
        let _start = link.next().await?;

        let start_ok = connection::StartOk {
            client_properties: client_properties(),
            mechanism: ShortStr::shortened("PLAIN"),
            response: format!("\0{}\0{}", login.user, login.password).into(),
            locale: ShortStr::shortened("en_US"),
        };
        let _tune = link.call(start_ok).await?;

        let heartbeat = login.heartbeat_seconds;
        link.send(connection::TuneOk { channel_max: CHANNEL, frame_max: FRAME_BYTES_MAX as u32, heartbeat });
        link.call(connection::Open { virtual_host: login.vhost.clone() }).await?;
        link.call(channel::Open {}).await?;

        if heartbeat > 0 {
            let period = Duration::from_secs(heartbeat.into()) / 2;
            let beats = link.beats.insert(interval_at(Instant::now() + period, period));
            // A time in which the host stood still does not count against the node.
            beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        Ok(link)
    }

    /// Queues a method.
    pub fn send(&mut self, method: impl Into<Method>) {
        let method = method.into();
        let channel = if matches!(method, Method::Connection(_)) { 0 } else { CHANNEL };
        let _no_frame_exceeds_that = frame::put_method(&mut self.output, channel, &method, usize::MAX);
    }

    /// Queues encoded frames.
    pub fn send_frames(&mut self, frames: &[u8]) {
        self.output.extend_from_slice(frames);
    }

    /// Sends a request and returns the next method, which on a link without other traffic is the response.
    pub async fn call(&mut self, request: impl Into<Method>) -> Result<Method> {
        self.send(request);
        Ok(self.next().await?.0)
    }

    /// Writes what is queued, and returns the next method. A close by the node is an error. Cancel safe.
    pub async fn next(&mut self) -> Result<(Method, Content)> {
        loop {
            // A node sends properties in one frame, whatever their length.
            let Some(frame) = frame::next_frame(&mut self.input, usize::MAX / 2).map_err(Error::lost)? else {
                std::future::poll_fn(|context| self.poll_transfer(context)).await.map_err(Error::lost)?;
                continue;
            };
            match self.assemble(frame).map_err(Error::lost)? {
                Some((Method::Connection(connection::Method::Close(close)), _)) => {
                    return Err(rejection(close.reply_code, &close.reply_text, &self.queue));
                }
                Some((Method::Channel(channel::Method::Close(close)), _)) => {
                    self.send(channel::CloseOk {});
                    return Err(rejection(close.reply_code, &close.reply_text, &self.queue));
                }
                Some(whole) => return Ok(whole),
                None => {}
            }
        }
    }

    /// Closes in order. Before the node answers, it commits the acknowledgements and requeues the other deliveries.
    pub async fn close(mut self) {
        self.send(connection::Close { reply_code: ReplyCode::ReplySuccess.code(), ..Default::default() });
        let answered = async {
            while let Ok((method, _)) = self.next().await
                && !matches!(method, Method::Connection(connection::Method::CloseOk(_)))
            {}
        };
        if timeout(CLOSE_TIME, answered).await.is_err() {
            tracing::debug!("the node did not respond to the request to close the connection");
        }
    }

    /// Ready once more bytes are read.
    fn poll_transfer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.beats.as_mut().is_some_and(|beats| beats.poll_tick(context).is_ready()) {
            frame::put_heartbeat(&mut self.output);
            self.silent_beats += 1;
        }
        let written = self.poll_write(context);

        // Reading goes first even after a failed write, since the node may have said why it closed.
        if self.input.capacity() - self.input.len() < READ_BYTES / 8 {
            self.input.reserve(READ_BYTES);
        }
        match pin!(self.io.read_buf(&mut self.input)).poll(context)? {
            Poll::Ready(0) => Poll::Ready(Err(io::Error::other("the node closed the connection"))),
            Poll::Ready(_) => {
                self.silent_beats = 0;
                Poll::Ready(Ok(()))
            }
            Poll::Pending if self.silent_beats > SILENT_BEATS_MAX => {
                Poll::Ready(Err(io::Error::other("missed heartbeats from the node")))
            }
            Poll::Pending => match written {
                Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                _ => Poll::Pending,
            },
        }
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(context, &self.output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.output.advance(written),
            }
        }
        Pin::new(&mut self.io).poll_flush(context)
    }

    /// Adds a frame, and returns the method that it completes.
    fn assemble(&mut self, frame: Frame) -> wire::amqp::Result<Option<(Method, Content)>> {
        match (frame.kind, &mut self.partial) {
            (Kind::Heartbeat, _) => {}
            (Kind::Method, None) => {
                let method = Method::decode(frame.payload)?;
                if !method.has_content() {
                    return Ok(Some((method, Content::default())));
                }
                self.partial = Some(Partial { method, header: None, body: BytesMut::new() });
            }
            (Kind::Header, Some(Partial { header: header @ None, .. })) => {
                *header = Some(ContentHeader::decode(frame.payload)?);
            }
            (Kind::Body, Some(Partial { header: Some(_), body, .. })) => body.extend_from_slice(&frame.payload),
            _ => return Err(wire::amqp::Error::Unexpected("a frame out of order")),
        }

        match self.partial.take() {
            Some(Partial { method, header: Some(header), body }) if body.len() as u64 >= header.body_bytes => {
                Ok(Some((method, Content { properties: header.properties, body: body.freeze() })))
            }
            unfinished => {
                self.partial = unfinished;
                Ok(None)
            }
        }
    }
}

/// The error for a node's close. AMQP has few codes, so the text tells a passing cause from a lasting one.
fn rejection(code: u16, text: &ShortStr, queue: &str) -> Error {
    let text = text.to_string_lossy().into_owned();
    match ReplyCode::from_u16(code) {
        Some(ReplyCode::NotFound) if text.contains("no queue '") => Error::Missing(queue.to_owned()),
        Some(ReplyCode::NotAllowed) if NO_PLACE.iter().any(|words| text.contains(words)) => Error::lost(text),
        Some(ReplyCode::AccessRefused | ReplyCode::NotAllowed) => Error::Refused(text),
        Some(ReplyCode::PreconditionFailed) if text.contains("were redelivered") => Error::lost(text),
        Some(ReplyCode::PreconditionFailed) if text.contains("inequivalent arg") => Error::Conflict(text),
        Some(ReplyCode::ResourceLocked) => Error::Conflict(text),
        Some(ReplyCode::PreconditionFailed | ReplyCode::NotImplemented) => Error::Invalid(text),
        _ => Error::lost(text),
    }
}

fn client_properties() -> Table {
    let capabilities = table(CAPABILITIES.map(|name| (name, Value::Bool(true))));
    table([
        ("product", Value::text(env!("CARGO_PKG_NAME"))),
        ("version", Value::text(env!("CARGO_PKG_VERSION"))),
        ("capabilities", Value::Table(capabilities)),
    ])
}

/// A table whose names are known to be short.
pub fn table(entries: impl IntoIterator<Item = (&'static str, Value)>) -> Table {
    let builder = entries.into_iter().fold(TableBuilder::default(), |table, (name, value)| table.put(name, &value));
    builder.build().unwrap_or_default()
}
