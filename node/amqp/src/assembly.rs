//! Assembles a channel's frames into commands: a method, with header and body if it has content. Bound: a body is
//! charged to the node's budget as it arrives, and has a limited time to do so. One above `BODY_BYTES_MAX` is discarded
//! as it arrives. Invariant: no time counts against a client while this node is the slow side.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use node_base::memory::{Account, Charge};
use node_cluster::listening::Intake;
use node_queues::publication::{BODY_BYTES_MAX, PublishEnvelope};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use wire::amqp::method::basic;
use wire::amqp::{ContentHeader, Frame, Kind, Method, RawProperties};

use super::failure::{Failure, Result, failure};

/// A body has this long to arrive, plus its length at `BODY_BYTES_PER_SECOND`.
const BODY_TIME: Duration = Duration::from_secs(60);
const BODY_BYTES_PER_SECOND: u64 = 64 << 10;
/// A message is charged in steps of one large frame, so that a slow upload holds little more than it has sent.
const STEP_BYTES: usize = 128 << 10;
/// The least that a message of a transaction is charged, for the state that it needs beside its bytes.
const MESSAGE_BYTES_MIN: usize = 1 << 10;
/// Class and method of basic.publish.
const PUBLISH: (u16, u16) = (basic::CLASS, 40);

/// A connection's part of the budget.
pub struct Memory {
    intake: Intake,
    disks_low: watch::Receiver<bool>,
    /// The bodies that have begun and not ended.
    bodies: usize,
    /// A channel has selected transactions.
    pub transacts: bool,
}

impl Memory {
    pub fn new(intake: Intake, disks_low: watch::Receiver<bool>) -> Self {
        Self { intake, disks_low, bodies: 0, transacts: false }
    }

    pub fn account(&self) -> &Account {
        self.intake.account()
    }

    /// Waits for room for the first step of a message of `bytes`.
    async fn take(&mut self, bytes: usize) -> Result<Charge> {
        if self.bodies == 0 && !self.transacts {
            let mut held = self.intake.admit(bytes).await;
            held.shrink_to(STEP_BYTES);
            return Ok(held);
        }

        // The connection's other charges may end only after this message, so it does not count as reading ahead.
        let mut held = self.account().charge(0);
        self.grow(&mut held, bytes.clamp(MESSAGE_BYTES_MIN, STEP_BYTES), true).await?;
        Ok(held)
    }

    /// Waits for more room for a message. The connection reads nothing meanwhile, so with another unfinished body or a
    /// transaction it may be waiting for itself: only then, and outside of a disk alarm, is the wait limited.
    async fn grow(&mut self, held: &mut Charge, bytes: usize, may_wait_for_itself: bool) -> Result<()> {
        let mut room = std::pin::pin!(held.grow(bytes));
        loop {
            let was_low = *self.disks_low.borrow_and_update();
            if timeout(BODY_TIME, &mut room).await.is_ok() {
                return Ok(());
            }
            if may_wait_for_itself && !was_low && !self.disks_low.has_changed().unwrap_or_default() {
                return Err(failure!(ResourceError, "timed out after {BODY_TIME:?} waiting for memory for a message"));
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
    /// Empty above `BODY_BYTES_MAX`, and if the message is rejected.
    pub body: Bytes,
    /// See [`Assembly::reject`].
    pub is_rejected: bool,
    /// Its share of the budget.
    pub held: Charge,
    /// A time by which the whole message had been read from the socket.
    pub received: Instant,
}

/// The frames of an incomplete command.
#[derive(Debug, Default)]
pub enum Assembly {
    #[default]
    Idle,
    Method(Method),
    /// A publish whose body will be discarded.
    Rejected(Method),
    /// Method, header and a part of the body.
    Body(Box<Body>),
}

#[derive(Debug)]
pub struct Body {
    method: Method,
    header: ContentHeader,
    is_rejected: bool,
    held: Charge,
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
            (Self::Method(method), Kind::Header) => Self::begin(method, frame.payload, false, memory).await?,
            (Self::Rejected(method), Kind::Header) => Self::begin(method, frame.payload, true, memory).await?,
            (Self::Body(mut body), Kind::Body) => {
                let missing = body.missing_bytes(frame.payload.len());
                if missing > 0 {
                    let may_wait_for_itself = memory.bodies > 1 || memory.transacts;
                    Box::pin(memory.grow(&mut body.held, missing, may_wait_for_itself)).await?;
                }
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

    async fn begin(method: Method, payload: Bytes, is_rejected: bool, memory: &mut Memory) -> Result<Self> {
        let header = ContentHeader::decode(payload).map_err(|error| Failure::wire(&error).of(method.id()))?;
        let kept_bytes = if is_rejected || header.body_bytes > BODY_BYTES_MAX { 0 } else { header.body_bytes as usize };
        let held = memory.take(kept_bytes + header.properties.as_bytes().len()).await?;
        memory.bodies += 1;

        let time_left = BODY_TIME + Duration::from_secs(header.body_bytes / BODY_BYTES_PER_SECOND);
        let whole = Bytes::new();
        let joined = BytesMut::new();
        Ok(Self::Body(Box::new(Body { method, header, is_rejected, held, whole, joined, came_bytes: 0, time_left })))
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

    /// Makes the channel nack the publish whose content header comes next, so that its body takes no memory.
    pub fn reject(&mut self) {
        *self = match std::mem::take(self) {
            Self::Method(method) => Self::Rejected(method),
            other => other,
        };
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

/// The size of the message that a content header announces, without decoding the properties. 0 for an invalid header.
pub fn announced_bytes(header: &Frame) -> usize {
    // The size of the body follows the class and the weight (AMQP 0-9-1, 4.2.6.1).
    let Some(size) = header.payload.get(4..).and_then(<[u8]>::first_chunk::<8>) else { return 0 };
    u64::from_be_bytes(*size).min(BODY_BYTES_MAX) as usize + header.payload.len()
}

impl Body {
    fn is_kept(&self) -> bool {
        !self.is_rejected && self.header.body_bytes <= BODY_BYTES_MAX
    }

    /// By how much the charge must grow before a part of `part_bytes` is kept.
    fn missing_bytes(&self, part_bytes: usize) -> usize {
        let properties_bytes = self.header.properties.as_bytes().len();
        let held = self.held.bytes();
        let needed = properties_bytes + self.joined.len() + part_bytes;
        if !self.is_kept() || needed <= held {
            return 0;
        }
        let whole = properties_bytes + self.header.body_bytes as usize;
        needed.max(held + STEP_BYTES).min(whole).saturating_sub(held)
    }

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
        if !self.is_kept() {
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
        let content =
            Content { properties, body_bytes, body, is_rejected: self.is_rejected, held: self.held, received };
        Command { method: self.method, content: Some(content) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use wire::amqp::{Properties, frame};

    use super::*;

    const FRAME_BYTES: usize = 4096;

    fn part(text: &'static str) -> Frame {
        Frame { kind: Kind::Body, channel: 1, payload: text.into() }
    }

    fn memory(account: Account, disks_low: watch::Receiver<bool>) -> Memory {
        Memory::new(Intake::new(account, Arc::default()), disks_low)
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
        let mut memory = memory(crate::test_account(), watch::channel(false).1);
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

    #[tokio::test]
    async fn a_body_is_charged_as_it_arrives() {
        const BODY_BYTES: usize = 1_000_000;
        let account = crate::test_account();
        let mut memory = memory(account.clone(), watch::channel(false).1);
        let mut assembly = begun(BODY_BYTES as u64, &mut memory).await.unwrap();
        assert_eq!(account.held(), STEP_BYTES);

        for came in (50_000..=BODY_BYTES).step_by(50_000) {
            let frame = Frame { kind: Kind::Body, channel: 1, payload: vec![0; 50_000].into() };
            let command = assembly.take(frame, Instant::now(), &mut memory).await.unwrap();
            assert_eq!(command.is_some(), came == BODY_BYTES);
            assert!((came..=came + STEP_BYTES).contains(&account.held()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_for_room_ends_only_if_the_connection_may_wait_for_itself_and_no_alarm_is_on() {
        const HOUR: Duration = Duration::from_secs(3_600);
        let account = crate::test_account();
        let alarm = watch::Sender::new(true);
        let [mut holder, mut other] = [(); 2].map(|()| memory(account.sibling(), alarm.subscribe()));
        let mut assembly = begun(1 << 20, &mut holder).await.unwrap();
        let _overdraft = account.take(account.capacity()).await;
        let _share = account.charge(account.capacity());
        assert!(timeout(HOUR, begun(1 << 20, &mut holder)).await.is_err());

        alarm.send_replace(false);
        assert!(timeout(HOUR, begun(1 << 20, &mut other)).await.is_err());
        let refused = begun(1 << 20, &mut holder).await.unwrap_err();
        assert_eq!(refused.code, wire::amqp::ReplyCode::ResourceError);

        let checks = (1..).find(|_| assembly.is_late_after(Duration::from_secs(10)));
        assert_eq!(checks, Some(9), "the body has 76 s of reading");
    }
}
