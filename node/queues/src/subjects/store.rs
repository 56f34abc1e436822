//! Stores a published message in the stream that listens to its subject: the subject is the record's key.
//! Invariant: the log's apply judges what a publisher expects, so of two that expect the same, one wins.
use futures::FutureExt;
use futures::future::BoxFuture;
use model::stream::{
    Condition, IdRejection, KeyEnd, Replaces, StreamLimits, StreamRejection, Ttl, UnmetCondition, WantedId,
};
use model::subject;
use node_base::message::MESSAGE_TTL;
use node_base::message::nats::{is_deletion, record_headers};
use node_cluster::access::{Delete, Permit, Write};
use node_delivery::{NewEntry, RangeBound, ReadRange, StreamError, StreamHandle, digest};
use wire::nats::Message;

use super::session::without_requester;
use super::{BoundStream, PurgeRequest, SubjectSession};

/// How often a publish reads the log to check what it expects, while other publishes come between.
const CHECKS_MAX: usize = 16;

/// What a publisher asks for besides storing its message. A sequence is the offset after its record; 0 is none.
#[derive(Clone, Debug, Default)]
pub struct StoreOptions {
    /// A message with the same id, stored shortly before, makes this one a duplicate.
    pub id: Option<Vec<u8>>,
    pub replaces: Replaces,
    pub last_sequence: Option<i64>,
    pub last_id: Option<Vec<u8>>,
    /// The sequence of the last message whose subject matches `of_subject`, which is by default the message's own.
    pub last_of_subject: Option<i64>,
    pub of_subject: Option<String>,
    pub ttl: Option<Ttl>,
    /// Nobody would learn of a rejection, so no disk quota rejects the message, and it is stored again if its outcome
    /// is unknown. A client must wait beforehand while [`SubjectSession::is_blocked_by_disk_quota`].
    pub is_unacknowledged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    pub offset: i64,
    pub is_duplicate: bool,
}

type Outcome = Result<Stored, StreamError>;

/// Whether the publishes in flight may be more than the stream keeps.
fn is_short(limits: &StreamLimits) -> bool {
    limits.messages.is_some_and(|max| max < 65_536) || limits.bytes.is_some_and(|max| max < 64 << 20)
}

/// The marker's TTL, if the message's own is shorter. Such a message could expire while an earlier marker of its
/// subject is still there, and would leave none. With one message for each subject it replaces that marker.
fn raised_ttl_ms(ttl: Option<Ttl>, limits: &StreamLimits) -> Option<i64> {
    let Some(Ttl::Ms(own_ms)) = ttl else { return None };
    limits.whole_marker_ttl_ms().filter(|marker_ms| own_ms < *marker_ms && limits.per_key != Some(1))
}

fn unmet<T>(why: UnmetCondition) -> Result<T, StreamError> {
    Err(StreamRejection::Id(IdRejection::Unmet(why)).into())
}

impl SubjectSession {
    /// Queues the message before it returns, unless it expects something of another subject than its own. The future
    /// ends once a majority has the message; dropping it takes nothing back.
    pub fn store<'a>(
        &'a self,
        listening: BoundStream,
        message: Message<'_>,
        storing: StoreOptions,
    ) -> Result<BoxFuture<'a, Outcome>, StreamError> {
        let is_indexed = listening.rules.limits.is_indexed;
        if storing.replaces != Replaces::Nothing {
            self.access().authorize(&self.caller, Delete, &listening.stream)?;
        }
        let stream = self.access().authorize(&self.caller, Write, listening.stream)?;
        let has_header =
            |name: &[u8], value: &[u8]| wire::nats::fields(message.headers).any(|field| field == (name, value));
        if !storing.is_unacknowledged && !is_deletion(message.subject.as_bytes(), message.payload, has_header) {
            self.subjects.check_disk_quota(stream.queue().topic)?;
        }

        let is_own_subject = storing.of_subject.as_ref().is_none_or(|of| of == message.subject);
        let of_key = storing.last_of_subject.filter(|_| is_own_subject).map(|next| KeyEnd { next, checked: 0 });
        let condition = Condition {
            key: (is_indexed || of_key.is_some()).then(|| digest(&[message.subject.as_bytes()])),
            replaces: storing.replaces,
            expected_offset: storing.last_sequence,
            expected_last_message_id: storing.last_id.as_ref().map(|id| digest(&[id])),
            of_key,
            ttl: storing.ttl,
        };
        let needs_reading = storing.last_of_subject.is_some() && !(is_own_subject && is_indexed);
        let rolls_up_pattern = storing.replaces == Replaces::Key && subject::has_wildcard(message.subject);
        if !needs_reading && !rolls_up_pattern {
            return self.append_message(&stream, message, &storing, condition);
        }

        let is_judged = storing.last_of_subject.is_none() || is_own_subject;
        let first = is_judged.then(|| self.append_message(&stream, message, &storing, condition)).transpose()?;
        let [subject, headers, payload] =
            [message.subject.as_bytes(), message.headers, message.payload].map(<[u8]>::to_vec);
        Ok(Box::pin(async move {
            let subject = str::from_utf8(&subject).unwrap_or_default();
            let message = Message { subject, reply: "", headers: &headers, payload: &payload };
            let stored = match if let Some(first) = first { first.await } else { unmet(UnmetCondition::Unchecked) } {
                Err(StreamError::Refused(StreamRejection::Id(IdRejection::Unmet(UnmetCondition::Unchecked)))) => {
                    self.store_checked(&stream, message, &storing, condition).await?
                }
                stored => stored?,
            };
            if rolls_up_pattern {
                let purge = PurgeRequest { pattern: Some(subject.to_owned()), before: Some(stored.offset), keep: 0 };
                self.purge_log(&Permit::node(stream.into_inner()), purge).await?;
            }
            Ok(stored)
        }))
    }

    /// Looks for the last message of the expected subject, and appends on condition that no further one has come. The
    /// leader lets messages of other subjects pass (`node/delivery/src/queue/leader/append/expectations.rs`).
    async fn store_checked(
        &self,
        stream: &Permit<Write, StreamHandle>,
        message: Message<'_>,
        storing: &StoreOptions,
        condition: Condition,
    ) -> Outcome {
        let pattern = storing.of_subject.as_deref().unwrap_or(message.subject);
        let streams = self.subjects.delivery().streams();
        for _ in 0..CHECKS_MAX {
            let one_of_few = self.subjects.0.searches.acquire().await;
            let checked = streams.describe(&Permit::node(StreamHandle::clone(stream))).await?.next;
            let span =
                ReadRange { to: RangeBound::Offset(checked), backwards: true, ..ReadRange::tail(RangeBound::START, 1) };
            let found = streams.search(&Permit::node(StreamHandle::clone(stream)), span, pattern).await?;
            drop(one_of_few);
            let next = found.entries.first().map_or(0, |last| last.position.offset + 1);
            if storing.last_of_subject != Some(next) {
                return self.reject_unless_duplicate(stream, message, storing, condition, next).await;
            }

            let condition = match (condition.of_key, condition.expected_offset) {
                (Some(_), _) => Condition { of_key: Some(KeyEnd { next, checked }), ..condition },
                (None, Some(expected)) if expected != checked => {
                    return self.reject_unless_duplicate(stream, message, storing, condition, checked).await;
                }
                (None, _) => Condition { expected_offset: Some(checked), ..condition },
            };
            match self.append_message(stream, message, storing, condition)?.await {
                Err(StreamError::Refused(StreamRejection::Id(IdRejection::Unmet(
                    UnmetCondition::Unchecked | UnmetCondition::Unexpected(_),
                )))) => {}
                // The leader made the message depend on an earlier publish, which was rejected.
                Err(StreamError::Refused(StreamRejection::Id(IdRejection::Unmet(
                    UnmetCondition::WrongLastMessageId,
                )))) if storing.last_id.is_none() => {}
                outcome => return outcome,
            }
        }
        unmet(UnmetCondition::Unchecked)
    }

    /// Reports that the last sequence is `actual`, unless the message is a retry. The first copy of a retried message
    /// has itself changed the sequence, and its publisher must not conclude that nothing was stored.
    async fn reject_unless_duplicate(
        &self,
        stream: &Permit<Write, StreamHandle>,
        message: Message<'_>,
        storing: &StoreOptions,
        condition: Condition,
        actual: i64,
    ) -> Outcome {
        if storing.id.is_some() {
            match self.append_message(stream, message, storing, condition.unsatisfiable())?.await {
                Err(StreamError::Refused(StreamRejection::Id(IdRejection::Unmet(UnmetCondition::Unexpected(_))))) => {}
                outcome => return outcome,
            }
        }
        unmet(UnmetCondition::Unexpected(actual))
    }

    fn append_message(
        &self,
        stream: &Permit<Write, StreamHandle>,
        message: Message<'_>,
        storing: &StoreOptions,
        mut condition: Condition,
    ) -> Result<BoxFuture<'static, Outcome>, StreamError> {
        let id = storing.id.as_deref();
        let limits = self
            .subjects
            .image
            .borrow()
            .streams()
            .subject_stream(stream.queue())
            .map(|it| it.limits)
            .unwrap_or_default();
        let raised = raised_ttl_ms(condition.ttl, &limits).map(|ms| (Ttl::Ms(ms), (ms / 1_000).to_string()));
        let block = without_requester(message.headers);
        let mut headers = record_headers(&block);
        if let Some((ttl, seconds)) = &raised {
            condition.ttl = Some(*ttl);
            headers.retain(|(name, _)| *name != MESSAGE_TTL);
            headers.push((MESSAGE_TTL, Some(seconds.as_bytes())));
        }

        // A new leader cannot find a first copy that was replaced or pushed out meanwhile, and would store the resend.
        let may_vanish = is_short(&limits) || condition != Condition::default();
        let drawn = (id.is_none() && may_vanish).then(rand::random::<[u8; 16]>);
        let once = id.or(drawn.as_ref().map(|drawn| &drawn[..])).map(|id| [id]);

        let entry = NewEntry {
            writer: &self.caller,
            key: Some(message.subject.as_bytes()),
            value: Some(message.payload),
            headers: &headers,
            id: WantedId::NextIf(condition),
            once: once.as_ref().map(|words| &words[..]),
        };
        let has_id = id.is_some();
        let streams = self.subjects.delivery().streams();
        let appended = streams.append_without_quota(stream, &entry, storing.is_unacknowledged)?;
        let appended = appended.map(move |appended| match appended {
            Ok(position) => Ok(Stored { offset: position.offset, is_duplicate: false }),
            Err(StreamError::Refused(StreamRejection::Id(IdRejection::Unmet(UnmetCondition::Duplicate(offset))))) => {
                Ok(Stored { offset, is_duplicate: has_id })
            }
            Err(error) => Err(error),
        });
        Ok(appended.boxed())
    }

    /// Publishes a notice of the node, and waits until the stream and the queues that listen to it have it.
    pub(super) async fn announce(&self, subject: &str, payload: &[u8]) {
        let node = self.of_node();
        let message = Message { subject, payload, ..Message::default() };
        let Ok(published) = node.publish(message, true) else { return };
        let storing = StoreOptions { is_unacknowledged: true, ..StoreOptions::default() };
        if let Some(Ok(stored)) = published.stream.map(|stream| node.store(stream, message, storing)) {
            drop(stored.await);
        }
        if let Some(copies) = published.copies {
            copies.await;
        }
    }
}
