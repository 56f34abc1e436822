//! Assembles a channel's frames into commands: a method, with header and body if it has content. Bound: a body counts
//! against the node's request budget from its header on, and has a limited time to arrive. One above `BODY_BYTES_MAX`
//! is discarded as it arrives. Invariant: no time counts against a client while this node is the slow side.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use node_cluster::listening::{ConnectionBudget, RequestPermit};
use node_queues::publication::{BODY_BYTES_MAX, PublishEnvelope};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use wire::amqp::method::basic;
use wire::amqp::{ContentHeader, Frame, Kind, Method, RawProperties};

use super::failure::{Failure, Result, failure};

/// A body has this long to arrive, plus its length at `BODY_BYTES_PER_SECOND`.
const BODY_TIME: Duration = Duration::from_secs(60);
const BODY_BYTES_PER_SECOND: u64 = 64 << 10;
/// Class and method of basic.publish.
const PUBLISH: (u16, u16) = (basic::CLASS, 40);

/// A connection's part of the budget.
pub struct Memory {
    allowance: ConnectionBudget,
    disks_low: watch::Receiver<bool>,
    /// The bodies that have begun and not ended.
    bodies: usize,
    /// A channel has selected transactions.
    pub transacts: bool,
}

impl Memory {
    pub fn new(allowance: ConnectionBudget, disks_low: watch::Receiver<bool>) -> Self {
        Self { allowance, disks_low, bodies: 0, transacts: false }
    }

    /// Waits for room for a message. The connection reads nothing meanwhile, so with an unfinished body or transaction
    /// it may be waiting for itself: only then, and outside of a disk alarm, is the wait limited.
    async fn take(&mut self, bytes: usize) -> Result<RequestPermit> {
        if self.bodies == 0 && !self.transacts {
            return Ok(self.allowance.frame(bytes).await);
        }

        let mut room = std::pin::pin!(self.allowance.frame_beyond_part(bytes));
        loop {
            let was_low = *self.disks_low.borrow_and_update();
            if let Ok(held) = timeout(BODY_TIME, &mut room).await {
                return Ok(held);
            }
            if !was_low && !self.disks_low.has_changed().unwrap_or_default() {
                return Err(failure!(
                    ResourceError,
                    "timed out after {BODY_TIME:?} waiting for memory for a message of {bytes} bytes"
                ));
            }
        }
    }
}

#[derive(Debug)]
pub struct Command {
    pub method: Method,
    /// Only basic.publish has content.
    pub content: Option<Content>,
}

#[derive(Debug)]
pub struct Content {
    pub properties: RawProperties,
    /// The size that the header announced.
    pub body_bytes: u64,
    /// Empty above `BODY_BYTES_MAX`.
    pub body: Bytes,
    /// Its share of the budget.
    pub held: RequestPermit,
    /// A time by which the whole message had been read from the socket.
    pub received: Instant,
}

/// The frames of an incomplete command.
#[derive(Debug, Default)]
pub enum Assembly {
    #[default]
    Idle,
    Method(Method),
    /// Method, header and a part of the body.
    Body(Box<Body>),
}

#[derive(Debug)]
pub struct Body {
    method: Method,
    header: ContentHeader,
    held: RequestPermit,
    /// The body, if it came in one frame.
    whole: Bytes,
    /// The body of several frames, copied: separate parts would take more memory than their length.
    joined: BytesMut,
    came_bytes: u64,
    time_left: Duration,
}

impl Assembly {
    /// Adds a frame, and returns the command if the frame completes it. Waits for room in the budget.
    ///
    /// # Errors
    /// 501, 503 and 505, which close the connection.
    pub async fn take(&mut self, frame: Frame, received: Instant, memory: &mut Memory) -> Result<Option<Command>> {
        let next = match (std::mem::take(self), frame.kind) {
            (Self::Idle, Kind::Method) => {
                let id = Method::id_of(&frame.payload).unwrap_or_default();
                let method = Method::decode(frame.payload).map_err(|error| Failure::wire(&error).of(id))?;
                Self::Method(method)
            }
            (Self::Method(method), Kind::Header) => Self::begin(method, frame.payload, memory).await?,
            (Self::Body(mut body), Kind::Body) => {
                body.push(frame.payload)?;
                Self::Body(body)
            }
            (Self::Idle, kind) => {
                return Err(failure!(UnexpectedFrame, "expected a method frame, got a {kind:?} frame"));
            }
            (_, kind) => {
                return Err(
                    failure!(UnexpectedFrame, "expected the next content frame, got a {kind:?} frame").of(PUBLISH)
                );
            }
        };
        let (command, rest) = next.finish(received);
        if command.as_ref().is_some_and(|command| command.content.is_some()) {
            memory.bodies -= 1;
        }
        *self = rest;
        Ok(command)
    }

    async fn begin(method: Method, payload: Bytes, memory: &mut Memory) -> Result<Self> {
        let header = ContentHeader::decode(payload).map_err(|error| Failure::wire(&error).of(method.id()))?;
        let kept_bytes = if header.body_bytes > BODY_BYTES_MAX { 0 } else { header.body_bytes as usize };
        let held = memory.take(kept_bytes + header.properties.as_bytes().len()).await?;
        memory.bodies += 1;

        let time_left = BODY_TIME + Duration::from_secs(header.body_bytes / BODY_BYTES_PER_SECOND);
        let whole = Bytes::new();
        let joined = BytesMut::new();
        Ok(Self::Body(Box::new(Body { method, header, held, whole, joined, came_bytes: 0, time_left })))
    }

    /// The envelope of the publish that the content header `frame` continues, if both are valid.
    pub fn envelope(&self, frame: &Frame) -> Option<PublishEnvelope> {
        let Self::Method(Method::Basic(basic::Method::Publish(publish))) = self else { return None };
        Some(PublishEnvelope {
            exchange: publish.exchange.clone(),
            routing_key: publish.routing_key.clone(),
            properties: ContentHeader::decode(frame.payload.clone()).ok()?.properties,
        })
    }

    /// Counts a time in which the connection was reading. Returns whether the rest of a body should have come before.
    pub fn is_late_after(&mut self, reading: Duration) -> bool {
        let Self::Body(body) = self else { return false };
        let is_late = body.time_left.is_zero();
        body.time_left = body.time_left.saturating_sub(reading);
        is_late
    }

    fn finish(self, received: Instant) -> (Option<Command>, Self) {
        match self {
            Self::Method(method) if !method.has_content() => (Some(Command { method, content: None }), Self::Idle),
            Self::Body(body) if body.came_bytes == body.header.body_bytes => (Some(body.finish(received)), Self::Idle),
            unfinished => (None, unfinished),
        }
    }
}

impl Body {
    fn push(&mut self, part: Bytes) -> Result<()> {
        self.came_bytes += part.len() as u64;
        let announced = self.header.body_bytes;
        if self.came_bytes > announced {
            return Err(failure!(
                UnexpectedFrame,
                "received {} bytes of message body, but the content header declares {announced}",
                self.came_bytes
            ));
        }
        if announced > BODY_BYTES_MAX {
            return Ok(());
        }
        if part.len() as u64 == announced {
            self.whole = part;
        } else {
            self.joined.extend_from_slice(&part);
        }
        Ok(())
    }

    fn finish(self, received: Instant) -> Command {
        let body = if self.joined.is_empty() { self.whole } else { self.joined.freeze() };
        let ContentHeader { body_bytes, properties } = self.header;
        Command {
            method: self.method,
            content: Some(Content { properties, body_bytes, body, held: self.held, received }),
        }
    }
}

#[cfg(test)]
mod tests {
    use node_cluster::listening::Budget;
    use wire::amqp::{Properties, frame};

    use super::*;

    const FRAME_BYTES: usize = 4096;

    fn part(text: &'static str) -> Frame {
        Frame { kind: Kind::Body, channel: 1, payload: text.into() }
    }

    /// A publish whose body has so many bytes, up to its header.
    async fn begun(body_bytes: u64, memory: &mut Memory) -> Result<Assembly> {
        let mut bytes = BytesMut::new();
        let publish = basic::Publish::default().into();
        frame::put_method(&mut bytes, 1, &publish, FRAME_BYTES).expect("a small frame");
        let header = ContentHeader { body_bytes, properties: Properties::default().to_raw() };
        frame::put_header(&mut bytes, 1, &header, FRAME_BYTES).expect("a small frame");
        let mut assembly = Assembly::default();
        while let Some(frame) = frame::next_frame(&mut bytes, FRAME_BYTES).expect("frames") {
            assert!(assembly.take(frame, Instant::now(), memory).await?.is_none());
        }
        Ok(assembly)
    }

    #[tokio::test]
    async fn a_body_is_whole_in_one_part_or_many() {
        let mut memory = Memory::new(Budget::new(1 << 20).connection(), watch::channel(false).1);
        for parts in [vec!["abc"], vec!["a", "", "bc"]] {
            let mut assembly = begun(3, &mut memory).await.unwrap();
            let mut command = None;
            for text in parts {
                assert!(command.is_none());
                command = assembly.take(part(text), Instant::now(), &mut memory).await.unwrap();
            }
            assert_eq!(command.unwrap().content.unwrap().body, "abc");
        }
        let mut assembly = begun(3, &mut memory).await.unwrap();
        assert!(assembly.take(part("abcd"), Instant::now(), &mut memory).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_for_room_ends_only_if_the_connection_may_wait_for_itself_and_no_alarm_is_on() {
        const HOUR: Duration = Duration::from_secs(3_600);
        let budget = Budget::new(2 << 20);
        let alarm = watch::Sender::new(true);
        let [mut holder, mut other] = [(); 2].map(|()| Memory::new(budget.connection(), alarm.subscribe()));
        let mut assembly = begun(1 << 20, &mut holder).await.unwrap();
        assert!(timeout(HOUR, begun(1 << 20, &mut holder)).await.is_err());

        alarm.send_replace(false);
        assert!(timeout(HOUR, begun(1 << 20, &mut other)).await.is_err());
        let refused = begun(1 << 20, &mut holder).await.unwrap_err();
        assert_eq!(refused.code, wire::amqp::ReplyCode::ResourceError);

        let checks = (1..).find(|_| assembly.is_late_after(Duration::from_secs(10)));
        assert_eq!(checks, Some(9), "the body has 76 s of reading");
    }
}
