//! What operators do to named cursors, from any node: each entry has all its checks, and says what it has changed.
use std::collections::BTreeMap;
use std::sync::Arc;

use model::PartitionIndex;
use model::controller::Topic;
use model::controller::security::Resource;
use model::controller::topology::DEFAULT_VHOST;
use model::limits::CURSOR_NAME_BYTES_MAX;
use model::stream::{ConsumerView, NamedCursorView, StreamRefusal};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::context::DeliveryContext;
use super::reports::named_cursors::{NamedCursorReport, figures};
use super::{ConsumerGateway, DeliveryReports, StreamGateway};
use crate::access::{Action, AlterConfigs, Caller, Delete, Describe, Forbidden, Permit, Read};
use crate::base::AskError;
use crate::config::units::Whence;
use crate::delivery::{CursorStart, NamedCursor, RangeBound, ReadRange, SeekTo, StreamError, StreamHandle};
use crate::rpc::cursors::CursorMessage;
use crate::rpc::requests::CursorMessages;

/// How people name a cursor.
#[derive(Clone, Copy, Debug)]
pub struct CursorAddress<'a> {
    pub vhost: &'a str,
    /// A stream or a queue of the virtual host, or else a topic.
    pub stream: &'a str,
    /// Needed if the topic has several.
    pub partition: Option<i32>,
    pub name: &'a str,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CursorError {
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    /// The stream, the partition or the cursor does not exist.
    #[error("{0}")]
    Missing(String),
    #[error("{0}")]
    Invalid(String),
    /// The state of the cluster forbids the change.
    #[error("{0}")]
    Refused(String),
    /// A change may have been made.
    #[error("{0}")]
    Unavailable(String),
}

/// A named cursor with its consumers.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NamedCursorDetail {
    #[serde(flatten)]
    pub cursor: NamedCursorReport,
    /// The consumers, by name.
    pub consumers: Vec<CursorConsumer>,
}

/// A consumer of a named cursor.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CursorConsumer {
    /// The name that the consumer has given itself.
    pub name: String,
    /// The number of messages that are delivered to the consumer and not yet acknowledged.
    pub pending: u64,
    /// When the consumer last asked for messages, in ms since 1970.
    pub seen_ms: i64,
    /// When the consumer last got a message, in ms since 1970; null if it never has.
    pub active_ms: Option<i64>,
}

/// The position of a named cursor after it was created or moved.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CursorMove {
    /// The offset of the next message.
    pub offset: i64,
    /// The number of unread messages before the move; 0 for a new cursor.
    pub unread_before: u64,
    /// The number of unread messages after the move. A dry run ignores the cursor's filter.
    pub unread_after: u64,
}

/// The result of a redrive of a named cursor.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CursorRedriven {
    /// The number of dead messages that were marked as unread.
    pub revived: u64,
    /// The number of messages that could not be redriven, by reason.
    pub stayed: BTreeMap<String, u64>,
}

/// The operations on named cursors that the admin API and the console offer.
#[derive(Clone)]
pub struct CursorAdministration {
    context: DeliveryContext,
    streams: StreamGateway,
    consumers: ConsumerGateway,
    reports: DeliveryReports,
}

impl CursorAdministration {
    pub(crate) fn new(streams: StreamGateway, consumers: ConsumerGateway, reports: DeliveryReports) -> Self {
        Self { context: streams.context().clone(), streams, consumers, reports }
    }

    /// The topic of a stream or a queue, or else the topic of this name. Only a caller that may describe it learns
    /// whether it exists.
    pub fn topic_for(&self, caller: &Caller, vhost: &str, name: &str) -> Result<Arc<Topic>, CursorError> {
        let topic = self.topic_behind(vhost, name);
        let name = topic.as_ref().map_or(name, |topic| &topic.name);
        self.context.cluster().access().authorize(caller, Describe, Resource::topic(name))?;
        topic
    }

    fn topic_behind(&self, vhost: &str, name: &str) -> Result<Arc<Topic>, CursorError> {
        let image = self.context.image();
        let topic = match image.topology.vhost(vhost).and_then(|vhost| vhost.queue(name)) {
            Some(queue) => image.topic_by_id(queue.topic),
            None if vhost == DEFAULT_VHOST => image.topic(name).filter(|topic| !topic.is_internal()),
            None => return Err(CursorError::Missing(format!("stream {name} does not exist in virtual host {vhost}"))),
        };
        topic.cloned().ok_or_else(|| CursorError::Missing(format!("stream or topic {name} does not exist")))
    }

    /// The cursor at an address, which need not exist, for a caller that may do `action` to it.
    pub fn cursor_for<A: Action>(
        &self,
        caller: &Caller,
        action: A,
        address: CursorAddress<'_>,
    ) -> Result<Permit<A, NamedCursor>, CursorError> {
        if !(1..=CURSOR_NAME_BYTES_MAX).contains(&address.name.len()) {
            return Err(CursorError::Invalid(format!("a cursor name must be 1 to {CURSOR_NAME_BYTES_MAX} bytes long")));
        }
        let access = self.context.cluster().access();
        match self.stream_at(address) {
            Ok(stream) => Ok(access.authorize(caller, action, stream.cursor(address.name))?),
            Err(absent) => {
                access.authorize(caller, Describe, Resource::topic(address.stream))?;
                Err(absent)
            }
        }
    }

    fn stream_at(&self, address: CursorAddress<'_>) -> Result<StreamHandle, CursorError> {
        let topic = self.topic_behind(address.vhost, address.stream)?;
        let name = address.stream;
        let index = match (address.partition, topic.partitions.len()) {
            (Some(index), _) => index,
            (None, 1) => 0,
            (None, count) => {
                let why =
                    format!("topic {name} has {count} partitions, each with its own cursors: specify a partition");
                return Err(CursorError::Invalid(why));
            }
        };
        let stream = StreamHandle::of_partition(&self.context.image(), &topic, PartitionIndex(index));
        stream.ok_or_else(|| CursorError::Missing(format!("{name} has no partition {index}")))
    }

    pub async fn cursor_detail(
        &self,
        cursor: &Permit<Describe, NamedCursor>,
    ) -> Result<NamedCursorDetail, CursorError> {
        let report = self.reports.report(cursor).await?.ok_or_else(|| cursor.missing())?;
        let consumers = self.consumers.consumers_of(cursor).await.map_err(|error| cursor.failed(error))?;
        let shown = |view: ConsumerView| {
            let ConsumerView { name, pending, seen_ms, active_ms } = view;
            CursorConsumer { name, pending, seen_ms, active_ms }
        };
        Ok(NamedCursorDetail { cursor: report, consumers: consumers.into_iter().map(shown).collect() })
    }

    /// Up to `count` unread, pending and dead messages from the offset `from` on. It may return fewer than exist.
    pub async fn peek_cursor(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        from: i64,
        count: usize,
    ) -> Result<Vec<CursorMessage>, CursorError> {
        let log = cursor.stream.group();
        let messages =
            self.context.ask_leader(log, CursorMessages { log, name: cursor.name.clone(), from, count }).await?;
        messages.ok_or_else(|| cursor.missing())
    }

    pub async fn create_cursor(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        at: SeekTo,
    ) -> Result<CursorMove, CursorError> {
        let planned = self.plan_move(cursor, at).await?;
        self.consumers.open(cursor, CursorStart::Offset(planned.offset)).await.map_err(|error| cursor.failed(error))?;
        Ok(planned)
    }

    /// Earlier messages count as read, and later ones are handed out again. Pending messages stay pending.
    pub async fn move_cursor(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        to: SeekTo,
        dry_run: bool,
    ) -> Result<CursorMove, CursorError> {
        let before = self.existing(cursor).await?;
        if before.rules.share.is_some() {
            return Err(CursorError::Refused(format!(
                "{} is a share group, whose members may have acquired records: reset its offsets with `flotilla \
                 group reset`",
                cursor.name
            )));
        }
        let mut moved = CursorMove { unread_before: before.unread, ..self.plan_move(cursor, to).await? };
        if dry_run {
            return Ok(moved);
        }

        self.consumers
            .seek_cursor(cursor, CursorStart::Offset(moved.offset))
            .await
            .map_err(|error| cursor.failed(error))?;
        if before.rules.leases.is_some_and(|leases| !leases.subjects.is_empty()) {
            moved.unread_after = self.existing(cursor).await?.unread;
        }
        Ok(moved)
    }

    /// A position becomes an offset once, so that a call which is repeated skips nothing more.
    async fn plan_move(&self, cursor: &NamedCursor, to: SeekTo) -> Result<CursorMove, CursorError> {
        let mark = match to {
            SeekTo::Start => RangeBound::START,
            SeekTo::End => RangeBound::END,
            SeekTo::Offset(offset) => RangeBound::Offset(offset),
            SeekTo::TimeMs(time) => RangeBound::TimeMs(time),
        };
        let span = ReadRange { confirmed: true, ..ReadRange::tail(mark, 0) };
        let page = self
            .streams
            .read(&Permit::node(cursor.stream.clone()), span)
            .await
            .map_err(|error| cursor.failed(error))?;

        let checked = Whence::At(to).check_end("stream", cursor.stream.name(), page.seen.next);
        checked.map_err(|past| CursorError::Refused(past.to_string()))?;
        Ok(CursorMove { offset: page.rest.start, unread_before: 0, unread_after: page.left })
    }

    /// Sets rules by name; an empty value unsets one. Returns all rules that are set.
    pub async fn set_rules(
        &self,
        caller: &Caller,
        cursor: &Permit<AlterConfigs, NamedCursor>,
        changes: BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, CursorError> {
        if self.existing(cursor).await?.rules.share.is_some() {
            return Err(CursorError::Refused(format!(
                "{} is a share group: change its settings with `flotilla group alter`",
                cursor.name
            )));
        }
        self.consumers
            .configure(caller, cursor, changes.into_iter().collect())
            .await
            .map_err(|error| cursor.failed(error))?;
        Ok(self.existing(cursor).await?.rules.named())
    }

    /// Makes up to `limit` dead messages unread again, the oldest first. Nothing is appended, so no other cursor sees
    /// them twice.
    pub async fn redrive_cursor(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        limit: u64,
        dry_run: bool,
    ) -> Result<CursorRedriven, CursorError> {
        // The count is fixed first, so that messages which die again do not go round for ever.
        let view = self.existing(cursor).await?;
        let wanted = limit.min(view.revivable);
        let mut revived = if dry_run { wanted } else { 0 };
        while revived < wanted {
            match self.consumers.revive(cursor, wanted - revived).await.map_err(|error| cursor.failed(error))? {
                0 => break,
                more => revived += more,
            }
        }

        let enable = if view.rules.share.is_some() { ", with errors.deadletterqueue.group.enable=true" } else { "" };
        let (waiting, gone) = match &view.rules.dead_letter_topic {
            Some(topic) => (
                format!(
                    "the messages are waiting to be dead-lettered to topic {topic}; create the topic if it does not \
                     exist{enable}"
                ),
                format!("the records were deleted from the log; look for copies in the dead-letter topic {topic}"),
            ),
            None => (
                "the messages are still being dead-lettered".to_owned(),
                "the records were deleted from the log, and the cursor has no dead-letter topic".to_owned(),
            ),
        };
        let mut stayed = BTreeMap::from([
            ("the message limit of this redrive was reached".to_owned(), view.revivable - wanted),
            (waiting, view.dead_pending),
            (gone, figures(&view).dead_without_record),
        ]);
        stayed.retain(|_, count| *count > 0);
        Ok(CursorRedriven { revived, stayed })
    }

    /// Returns the cursor as it was. Records stay.
    pub async fn remove_cursor(
        &self,
        cursor: &Permit<Delete, NamedCursor>,
        dry_run: bool,
    ) -> Result<NamedCursorReport, CursorError> {
        let report = self.reports.report(cursor).await?.ok_or_else(|| cursor.missing())?;
        if report.share {
            return Err(CursorError::Refused(format!(
                "{} is a share group: delete it with `flotilla group rm`, or reset its offsets with `flotilla group \
                 reset`",
                cursor.name
            )));
        }
        if !dry_run {
            self.consumers.close(cursor).await.map_err(|error| cursor.failed(error))?;
        }
        Ok(report)
    }

    async fn existing(&self, cursor: &NamedCursor) -> Result<NamedCursorView, CursorError> {
        self.consumers.describe_cursor(&Permit::node(cursor.clone())).await.map_err(|error| cursor.failed(error))
    }
}

impl NamedCursor {
    fn missing(&self) -> CursorError {
        CursorError::Missing(format!("{} has no cursor \"{}\"", self.stream.name(), self.name))
    }

    fn failed(&self, error: StreamError) -> CursorError {
        let words = error.to_string();
        match error {
            StreamError::Forbidden(forbidden) => forbidden.into(),
            StreamError::Refused(StreamRefusal::NoCursor) => self.missing(),
            StreamError::Deleted => CursorError::Missing(words),
            StreamError::Rules(_) | StreamError::Invalid(_) => CursorError::Invalid(words),
            StreamError::Refused(_)
            | StreamError::Kind(_)
            | StreamError::NotPulled(_)
            | StreamError::Level(_)
            | StreamError::Limit(_) => CursorError::Refused(words),
            StreamError::Unavailable(_) => CursorError::Unavailable(words),
        }
    }
}

impl From<AskError> for CursorError {
    fn from(error: AskError) -> Self {
        Self::Unavailable(format!("the leader of the cursor's partition is unavailable: {error}"))
    }
}
