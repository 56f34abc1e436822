//! The dead letters of named cursors: copies in the cursor's dead-letter topic, with Kafka's headers (KIP-1191).
//! While that topic is missing or unfit, the letters wait, and their records stay in the log.
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use model::controller::{Image, Topic};
use model::cursor::ackset::{AckSet, CursorId, Dead, Reason};
use model::stream::{Change, Command, Cursor, CursorRef};
use model::{GroupId, TopicId};
use tokio::time::sleep;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use super::{BACKOFF, Outbox};
use crate::delivery::PublishOptions;
use crate::delivery::records::Visible;
use crate::delivery::served_log::{CURSOR, Handle};
use crate::log_limit::LogLimit;
use crate::message::{is_marked, marked, record};

/// How the names of a dead letter's own headers begin.
const PREFIX: &str = "__dlq.errors.";

struct OfNamed<'a> {
    handle: &'a Handle,
    /// By name, the topics that do not take a share group's dead letters.
    unfit_targets: &'a LogLimit,
    which: CursorRef,
}

impl OfNamed<'_> {
    fn cursor<R>(&self, read: impl FnOnce(&Cursor) -> R) -> Option<R> {
        self.handle.local.raft().partition(|machine| machine.stream().cursor_at(self.which).map(read)).flatten()
    }

    /// Empty without a dead-letter topic, and `None` while it cannot take letters. The letters of one partition go to
    /// one partition, so they keep their order.
    fn target(&self) -> Option<Vec<CursorId>> {
        let Some(name) = self.cursor(|cursor| cursor.rules().dead_letter_topic.clone())? else {
            return Some(Vec::new());
        };
        let image = self.handle.context.image();
        let topic = match self.is_share() {
            true => self.fit_for_share(&image, &name)?,
            false => image.topic(&name).filter(|topic| keeps_letters(&image, topic))?,
        };
        let index = self.handle.local.placement().index.0.unsigned_abs() as usize;
        let partition = topic.partitions.get(index.checked_rem(topic.partitions.len())?)?;
        Some(vec![CursorId { group: partition.group, queue: CURSOR }])
    }

    fn is_share(&self) -> bool {
        self.cursor(|cursor| cursor.share().is_some()) == Some(true)
    }

    fn fit_for_share<'i>(&self, image: &'i Image, name: &str) -> Option<&'i Arc<Topic>> {
        let target = share_target(image, name, self.handle.queue.topic);
        if let Err(why) = target
            && self.unfit_targets.count(name).is_some()
        {
            tracing::warn!(
                topic = name,
                why,
                "cannot write to the dead-letter topic of a share group; the dead letters remain pending"
            );
        }
        target.ok()
    }
}

/// The topic `name`, or why it takes no letters of a share group that reads `source`. A group's configs are set without
/// regard to either topic, so only a partition's leader can tell.
pub(crate) fn share_target<'i>(image: &'i Image, name: &str, source: TopicId) -> Result<&'i Arc<Topic>, &'static str> {
    match image.topic(name).filter(|topic| keeps_letters(image, topic)) {
        None => Err("the dead-letter topic does not exist, or is internal or compacted"),
        Some(topic) if topic.id == source => Err("the dead-letter topic is the same as the source topic"),
        Some(topic) if image.takes_share_letters(name) => Ok(topic),
        Some(_) => Err(
            "the dead-letter topic needs errors.deadletterqueue.group.enable=true, and a name that starts with the \
             value of errors.deadletterqueue.topic.name.prefix",
        ),
    }
}

/// Compaction would drop the letters without a key, and all but the last of each key.
pub(crate) fn keeps_letters(image: &Image, topic: &Topic) -> bool {
    !topic.is_internal() && (image.queue_of_topic(topic.id).is_some() || image.compaction(topic, None).is_none())
}

/// A dead message's deliveries, and the cause of its death. A log that is not upgraded stores neither, so the cursor's
/// delivery `limit` stands for both; without a limit, only a client ends a message.
fn death(dead: &Dead, limit: Option<u32>, is_share: bool) -> (Option<u32>, &'static str) {
    const TERMINATED: &str = "a consumer has terminated the message";
    let deliveries = Some(dead.failures).filter(|count| *count > 0);
    match dead.reason {
        Reason::Rejected if is_share => (deliveries, "a consumer has rejected the message"),
        Reason::Rejected => (deliveries, TERMINATED),
        Reason::Failed if deliveries.or(limit).is_none() => (None, TERMINATED),
        Reason::Failed => (deliveries.or(limit), "the message has reached its delivery limit"),
        Reason::Expired => (deliveries, "the message has expired"),
        Reason::Overflow => (deliveries, "the message has exceeded a length limit"),
    }
}

impl Outbox for OfNamed<'_> {
    fn number(&self) -> u32 {
        self.which.number
    }

    fn set<R>(&self, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        self.cursor(|cursor| read(cursor.set()))
    }

    fn can_address(&self) -> bool {
        self.target().is_some()
    }

    /// A share group may have been delivered a record whose transaction is aborted.
    fn visible(&self) -> Visible {
        if self.is_share() { Visible::Uncommitted } else { Visible::Unaborted }
    }

    async fn targets(&mut self, _: &Bytes, _: i64) -> Option<Vec<CursorId>> {
        self.target()
    }

    fn letter(&self, batch: &Bytes, offset: i64, _: GroupId) -> Option<(Bytes, PublishOptions)> {
        let record = record(batch, offset)?;
        let placement = self.handle.local.placement();
        let (group, limit) = self.cursor(|cursor| (cursor.name().to_owned(), cursor.rules().delivery_limit))?;
        let (deliveries, cause) = death(&self.set(|set| set.exception(offset).dead)??, limit, self.is_share());
        let own = [
            ("topic", Some(placement.topic.to_string())),
            ("partition", Some(placement.index.to_string())),
            ("offset", Some(offset.to_string())),
            ("group", Some(group)),
            ("delivery.count", deliveries.map(|count| count.to_string())),
            ("message", Some(cause.to_owned())),
        ];
        let own: Vec<_> =
            own.into_iter().filter_map(|(name, value)| Some((format!("{PREFIX}{name}"), value?))).collect();

        let is_copy = self.cursor(|cursor| cursor.share().is_none_or(|share| share.letters_have_value))?;
        let kept = record.headers.filter(|header| is_copy && !header.key.starts_with(PREFIX.as_bytes()));
        let kept: Vec<_> = kept.collect();
        let mut headers: Vec<_> = kept.iter().map(|header| (&header.key[..], header.value.as_deref())).collect();
        headers.extend(own.iter().map(|(name, value)| (name.as_bytes(), Some(value.as_bytes()))));
        let mut letter = BatchBuilder::new(Compression::None);
        // Readers tell by the mark that no Kafka client has written the message.
        if is_copy && is_marked(batch) {
            letter = marked(letter);
        }
        letter.push_with_headers(
            self.handle.context.clock().stamp_ms(),
            record.key.as_deref().filter(|_| is_copy),
            record.value.as_deref().filter(|_| is_copy),
            &headers,
        );
        Some((letter.build().ok()?, PublishOptions::default()))
    }
}

/// Never returns. A claim that kills a message wakes this loop, and the keeper does so for a new leader.
pub(crate) async fn send_named_letters(handle: &Handle) {
    let unfit_targets = LogLimit::default();
    let mut pauses = BACKOFF;
    loop {
        let sources = handle.with_letters();
        if sources.is_empty() {
            handle.has_letters.notified().await;
            continue;
        }

        let rounds = sources.into_iter().map(|which| named_round(handle, &unfit_targets, which));
        if join_all(rounds).await.contains(&true) {
            pauses.reset();
        } else {
            sleep(pauses.take()).await;
        }
    }
}

/// Returns whether the round has got further.
async fn named_round(handle: &Handle, unfit_targets: &LogLimit, which: CursorRef) -> bool {
    let round = super::round(handle, OfNamed { handle, unfit_targets, which }).await;
    let commands = round.commands.into_iter().map(|command| Command::Change(which, Change::Letters(command)));
    join_all(commands.map(|command| handle.proposals.run(command))).await.iter().any(Result::is_ok)
}
