//! Decides what a cutover or a rollback must do with one stream. Only reads, so a dry run decides in the same way.

use anyhow::{Result, bail, ensure};
use model::stream::Id;

use super::read::{StreamInfo, describe};
use super::record::StreamNote;
use super::streams::{Difference, StreamCopy};
use crate::ledger::Topics;
use crate::source::Side;

pub const ALREADY_MOVED: &str = "already moved";

pub enum Step {
    /// The stream needs no copy, for this reason.
    Nothing(String),
    Copy(Difference),
    /// The origin's entries after the id are late.
    Conflict(BothWritten, Id),
}

/// A client has written where the copy would write. Only these errors recommend `--late`.
#[derive(Debug, thiserror::Error)]
pub enum BothWritten {
    #[error(
        "{side} has the entry {id}, which the other side does not have. Use --late to keep the entries of both sides"
    )]
    Entry { side: &'static str, id: Id },
    #[error(
        "a client has deleted it in Flotilla and created it again, so Redis stays as it is. Use `rollback --late` to \
         append the entries of the new stream there"
    )]
    Stream,
    #[error(
        "a failover has lost the entries from {0} on in Redis, and a client has added others since. Use `rollback \
         --late` to append the lost ones"
    )]
    AfterLoss(Id),
}

impl StreamCopy<'_> {
    /// `stream` describes the origin. If a failover has lost the end of a rollback's copy, `note` is changed to say
    /// that the stream has not moved.
    pub async fn next_step(&mut self, stream: &StreamInfo, note: &mut StreamNote, topics: &Topics) -> Result<Step> {
        let from = self.origin.side;
        let to = self.destination.side;
        let existing = describe(self.destination, self.key).await?;
        let loss = note.loss(&self.ledger.record(), topics, self.key);
        match loss {
            Some(_) if to == Side::Source => return Ok(Step::Conflict(BothWritten::Stream, Id::ZERO)),
            Some(loss) => {
                return Ok(match self.check_moved(stream, &StreamInfo::default(), note).await? {
                    Step::Nothing(_) => Step::Nothing(format!("not copied, because it has moved earlier, and {loss}")),
                    conflict => conflict,
                });
            }
            None => {}
        }
        if note.side == to && to == Side::Source {
            let Some(existing) = &existing else {
                bail!(
                    "it was rolled back, but Redis no longer has it. If a failover has lost it, `cutover` and \
                     `rollback` copy it again. Otherwise delete it in Flotilla too"
                );
            };
            if existing.last < note.copied(to) {
                note.side = from;
            }
        }

        let existing = existing.unwrap_or_default();
        match self.first_lost(note).await? {
            Some(id) if to == Side::Source => {
                Ok(Step::Conflict(BothWritten::AfterLoss(id), id.previous().unwrap_or(id)))
            }
            Some(id) if stream.last >= note.copied(from) => bail!(BothWritten::AfterLoss(id)),
            _ if note.side == to => self.check_moved(stream, &existing, note).await,
            _ => self.check_moving(stream, &existing, note).await,
        }
    }

    /// Looks for the entries of a forgotten producer, on the side that the clients have left.
    async fn check_moved(&mut self, stream: &StreamInfo, active: &StreamInfo, note: &StreamNote) -> Result<Step> {
        let known = note.known(&self.ledger.record(), self.key, active);
        let late = self.find_late(note, known).await?.first().map(|(first, _)| *first);
        // An entry that was added and deleted again shows only in the last id.
        let deleted = Some(stream.last).filter(|last| *last > known && *last <= stream.last_removed());
        Ok(match late.or(deleted) {
            Some(id) => Step::Conflict(BothWritten::Entry { side: self.origin.name, id }, known),
            None => Step::Nothing(ALREADY_MOVED.to_owned()),
        })
    }

    /// Checks that the origin's stream continues the destination's.
    async fn check_moving(&mut self, stream: &StreamInfo, existing: &StreamInfo, note: &StreamNote) -> Result<Step> {
        let copied = note.copied(note.side);
        ensure!(
            stream.last >= copied,
            "it ends at {} in {}, although it had the entry {copied} there. If a failover has lost what a rollback \
             copied, repeat the rollback",
            stream.last,
            self.origin.name
        );

        let difference = self.compare().await?;
        let known = note.known(&self.ledger.record(), self.key, stream);
        if let Some(id) = difference.foreign(stream.last, existing.last, known) {
            return Ok(Step::Conflict(BothWritten::Entry { side: self.destination.name, id }, copied));
        }
        // Without the id of the topic, only the counters show that Flotilla's stream does not continue that of Redis.
        let is_unrelated = difference.equal == 0 && stream.added < existing.added.map(|added| added + stream.length);
        if note.side == Side::Flotilla && note.topic.is_none() && is_unrelated {
            return Ok(Step::Conflict(BothWritten::Stream, Id::ZERO));
        }
        Ok(Step::Copy(difference))
    }
}
