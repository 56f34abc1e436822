//! What only a cutover does: it copies the consumers of a stream, and appends the messages of a forgotten publisher.
//! Invariant: a consumer never continues after a message that it has not finished at the source.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use async_nats::{HeaderMap, HeaderName, HeaderValue, Request};
use node_base::message::BATCH_BYTES_MAX;
use node_base::message::nats::MESSAGE_ID;
use node_tools::output::{counted, warn};
use serde_json::{Value, json};
use wire::kafka::batch::Record;

use super::Nats;
use super::api::{Consumer, Stream, decode};
use crate::ledger::Ledger;
use crate::notes;
use crate::source::{Fault, Moved};

impl Nats<'_> {
    /// Gives a complete mirror its consumers and its final configuration. Can be repeated.
    pub(super) async fn prepare(&self, name: &str) -> Result<()> {
        let mirror = self.flotilla.stream(name).await?;
        let original = self.source.stream(name).await?;
        ensure!(
            mirror.state.messages >= original.state.messages,
            "the stream {name} has {} messages at the source, and only {} in Flotilla. If its publishers have \
             stopped, copy it again with `flotilla migrate abort --stream {name}`",
            original.state.messages,
            mirror.state.messages
        );

        self.update(&original, &mirror, original.config["sealed"] == true).await?;
        if let Some(limit) = original.limit("max_bytes").filter(|limit| *limit < mirror.state.bytes) {
            warn(format!("{name}: max_bytes is raised from {limit} to {}, so that the copy fits", mirror.state.bytes));
        }
        for consumer in self.source.consumers(name).await?.iter().filter(|consumer| consumer.is_copied()) {
            let copied = self.copy_consumer(&original, consumer).await;
            copied.with_context(|| format!("cannot copy the consumer {name}/{}", consumer.name))?;
        }
        Ok(())
    }

    async fn copy_consumer(&self, stream: &Stream, original: &Consumer) -> Result<()> {
        let name = stream.name();
        self.flotilla.put_consumer(name, original).await?;
        // A work queue holds only unfinished messages, and its consumers begin at its start.
        if stream.config["retention"] == "workqueue" {
            return Ok(());
        }
        // A consumer that waits for a future sequence is already in its place.
        let position = original.position();
        if position > stream.state.end && original.config["opt_start_seq"] == position.saturating_add(1) {
            return Ok(());
        }

        let to = json!({"to": {"offset": position}});
        let mirror = self.flotilla.name_of(name);
        let seek = node_tools::api::seek_cursor(&self.context.admin, mirror, &original.name, &to);
        let placed = seek.query("vhost", &self.context.vhost).await?.offset;
        let skipped = self.flotilla.read(name, position..placed, 1).await?;
        ensure!(skipped.batches.is_empty(), "it was placed after sequence {placed} instead of {position}");

        let operation = format!("CONSUMER.INFO.{mirror}.{}", original.name);
        let unread = self.flotilla.call::<Consumer>(&operation, &json!({})).await?.num_pending;
        let group = format!("{name}/{}", original.name);
        if unread > original.num_pending {
            let repeated = counted(unread - original.num_pending, "message");
            warn(format!("{group} continues after sequence {position}, and receives up to {repeated} again"));
        } else if unread < original.num_pending {
            warn(format!("{group} has {unread} unread messages, while NATS counts {}", original.num_pending));
        }
        Ok(())
    }

    /// The offsets of the source's messages since the cutover, or since the last late ones.
    pub(super) async fn late_range(&self, moved: &Moved) -> Result<Range<i64>> {
        let name = &moved.partition.log;
        let stream = self.source.stream(name).await?;
        let late = moved.cutover_end.max(stream.state.start())..stream.state.end;
        let remedy = format!("publish the sequences {} to {} of {name} yourself", late.start + 1, late.end);
        let rejection = |reason: &str| Fault::Record { offset: late.start, reason: format!("{reason}: {remedy}") };
        ensure!(late.is_empty() || !stream.is_indexed(), rejection("a late message could replace a newer one"));
        ensure!(late.is_empty() || stream.config["no_ack"] != true, rejection("the stream confirms no publish"));
        Ok(late)
    }

    /// Publishes the late messages to Flotilla, and returns their number.
    pub(super) async fn publish_late(&self, ledger: &Ledger, moved: &Moved) -> Result<u64> {
        let name = &moved.partition.log;
        let mut unread = self.late_range(moved).await?;
        let mut count = 0;
        loop {
            ledger.save_changed(vec![notes::set(notes::late_key(&moved.partition), &unread.start)]).await?;
            if unread.is_empty() {
                return Ok(count);
            }
            for batch in self.source.take(name, &mut unread).await?.batches {
                for record in batch.records(BATCH_BYTES_MAX)? {
                    self.publish(self.flotilla.name_of(name), record?).await?;
                    count += 1;
                }
            }
        }
    }

    async fn publish(&self, stream: &str, record: Record) -> Result<()> {
        let sequence = record.offset + 1;
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Expected-Stream", stream);
        // With an id, a repeated command stores no second copy within the duplicate window.
        if !record.headers.names().any(|name| name == MESSAGE_ID.as_bytes()) {
            headers.insert(MESSAGE_ID, format!("flotilla-late-{sequence}-{}", record.timestamp_ms));
        }
        // The source has already checked the publisher's conditions.
        let is_condition = |name: &[u8]| name.starts_with(b"Nats-Expected-") || name.starts_with(b"Nats-Batch-");
        for header in record.headers.filter(|header| !is_condition(&header.key)) {
            let name = String::from_utf8_lossy(&header.key);
            let value = HeaderValue::from_lossy(&String::from_utf8_lossy(&header.value.unwrap_or_default()));
            match name.parse::<HeaderName>() {
                Ok(name) => headers.append(name, value),
                Err(_) => {
                    warn(format!("{stream}: sequence {sequence} loses its header with the invalid name {name:?}"))
                }
            }
        }

        let subject = str::from_utf8(record.key.as_deref().unwrap_or_default())?;
        let request = Request::new().headers(headers).payload(record.value.unwrap_or_default());
        let response = self.flotilla.request(subject, request).await?;
        let stored: Value = decode(&response).with_context(|| format!("cannot append sequence {sequence}"))?;
        ensure!(stored["stream"] == stream, "a subscriber of {subject} answered before the stream {stream}");
        Ok(())
    }
}
