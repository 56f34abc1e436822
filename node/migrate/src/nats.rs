//! Migration from NATS: streams, and with them key-value buckets and object stores.
//!
//! A message's offset is its sequence less one, so sequences and revisions stay the same. The source only gets requests
//! that list, describe and get. Streams and consumers are created through Flotilla's NATS port, which validates them as
//! it does for any client, and verification reads through that port too. Consumers are copied at the cutover, because a
//! mirror delivers nothing and there is no copy back.

mod api;
mod assess;
mod client;
mod cutover;
mod messages;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::future::join_all;
use model::controller::topology::DEFAULT_VHOST;
use model::stream::{RetentionPolicy, StreamLimits};
use node_base::config::Secret;
use node_base::message::BATCH_BYTES_MAX;
use node_base::message::nats::{Copied, copied};
use node_delivery::mirrors::PlacedBatch;
use parking_lot::Mutex;
use serde_json::json;
use wire::kafka::batch::Batch;

use crate::args::is_selected;
use crate::clash::{Clashes, Target};
use crate::endpoint::Protocol;
use crate::rename::Renames;
use crate::source::{
    Bounds, Chunk, Fault, Log, Moved, Outcomes, Partition, Position, Positions, Selection, Side, Source,
};
use crate::{Context, Verb, ledger::Ledger, plan};
use api::{Listing, Stream};
pub use assess::assess;
use client::Client;

/// NATS lists each deleted sequence. An old key in a busy bucket can be followed by billions of them.
const LISTED_DELETIONS_MAX: u64 = 100_000;
const READ_ONLY: &str = "a NATS source is never changed";

pub async fn run(context: &Context, verb: &Verb) -> Result<ExitCode> {
    let mut nats = Box::pin(connect(context)).await?;
    Box::pin(super::drive(&mut nats, context, verb)).await
}

/// For the dry run.
pub async fn find_clashes(context: &Context, target: &Target, renames: &Renames, logs: &[Log]) -> Result<Clashes> {
    let mut nats = Box::pin(connect(context)).await?;
    nats.set_renames(renames.clone());
    Box::pin(plan::clashes(&nats, target, logs)).await
}

async fn connect(context: &Context) -> Result<Nats<'_>> {
    let mut login = node_tools::credentials::for_clients();
    if context.vhost != DEFAULT_VHOST {
        let (name, password) = login.user.unwrap_or_else(|| (String::new(), Secret::new("")));
        login.user = Some((format!("{}:{name}", context.vhost), password));
    }
    let flotilla = Client::new(Side::Flotilla, context.target_addresses().await?, login);
    let source = source_client(context);
    Ok(Nats { context, source, flotilla, rules: Mutex::default(), in_use: Mutex::default() })
}

fn source_client(Context { source, .. }: &Context) -> Client {
    let mut client = Client::new(Side::Source, source.addresses.clone(), source.credentials.clone());
    client.creds.clone_from(&source.nats_creds);
    client
}

struct Nats<'a> {
    context: &'a Context,
    source: Client,
    flotilla: Client,
    /// The rules of each stream, as its side last described them.
    rules: Mutex<BTreeMap<(Side, String), StreamLimits>>,
    /// The consumers that had clients when the positions were last read.
    in_use: Mutex<BTreeSet<String>>,
}

impl Nats<'_> {
    fn client(&self, side: Side) -> &Client {
        match side {
            Side::Source => &self.source,
            Side::Flotilla => &self.flotilla,
        }
    }

    fn remember_rules(&self, side: Side, stream: &Stream) {
        self.rules.lock().insert((side, stream.name().to_owned()), stream.rules());
    }

    fn rules_of(&self, side: Side, stream: &str) -> StreamLimits {
        self.rules.lock().get(&(side, stream.to_owned())).copied().unwrap_or_default()
    }

    /// Gives the mirror the configuration of the original. An unchanged configuration causes no write.
    async fn update(&self, original: &Stream, mirror: &Stream, is_sealed: bool) -> Result<()> {
        let mut config = original.portable_config();
        config["sealed"] = is_sealed.into();
        // Flotilla counts sizes differently, and would delete the oldest messages of a full stream at the cutover.
        if let Some(limit) = original.limit("max_bytes") {
            config["max_bytes"] = limit.max(mirror.state.bytes).into();
        }
        let updated = self.flotilla.put_stream("UPDATE", original.name(), config).await?;
        self.remember_rules(Side::Flotilla, &updated);
        Ok(())
    }
}

impl Source for Nats<'_> {
    const HAS_WAY_BACK: bool = false;
    const PROTOCOL: Protocol = Protocol::Nats;

    fn vhost(&self) -> &str {
        &self.context.vhost
    }

    fn renames(&self) -> &Renames {
        &self.flotilla.renames
    }

    fn set_renames(&mut self, renames: Renames) {
        self.flotilla.renames = renames;
    }

    async fn identity(&self) -> Result<String> {
        // A server's id changes with each start. Connecting still reports a wrong address or password at once.
        self.source.server_info().await?;
        Ok(String::new())
    }

    fn interruptions(&self) -> u64 {
        self.source.connects()
    }

    async fn select(&self, side: Side, only: &[String]) -> Result<Selection> {
        let Listing { online: streams, offline } = self.client(side).streams().await?;
        let names: BTreeSet<_> = streams.iter().map(Stream::name).collect();
        self.rules.lock().retain(|(owner, name), _| *owner != side || names.contains(name.as_str()));
        streams.iter().for_each(|stream| self.remember_rules(side, stream));
        let logs = streams.iter().map(Stream::to_log);
        let offline = offline.into_iter().map(|name| Log { name, ..Log::default() });
        let logs = logs.chain(offline).filter(|log| is_selected(only, &log.name)).collect();
        Ok(Selection { logs, omitted: BTreeMap::new() })
    }

    /// nats-server can report another creation time after a restart, if the stream was updated since the previous one.
    async fn is_same_log(&self, log: &str) -> Result<bool> {
        let originals = self.source.read(log, 0..i64::MAX, 1).await?.batches;
        let Some(first) = originals.first() else { return Ok(false) };
        let offset = first.header().base_offset;
        let copies = self.flotilla.read(log, offset..offset + 1, 1).await?.batches;
        let content = |batch: &Batch| (batch.header().base_timestamp, batch.body());
        Ok(copies.first().map(content) == Some(content(first)))
    }

    async fn create(&self, _ledger: &Ledger, to: Side, log: &Log) -> Result<()> {
        ensure!(to == Side::Flotilla, READ_ONLY);
        self.flotilla.create_stream(&self.source.stream(&log.name).await?).await.map(drop)
    }

    async fn configure(&self, _ledger: &Ledger, to: Side, log: &Log) -> Result<()> {
        ensure!(to == Side::Flotilla, READ_ONLY);
        let mirror = self.flotilla.stream(&log.name).await?;
        self.update(&self.source.stream(&log.name).await?, &mirror, mirror.config["sealed"] == true).await
    }

    async fn bounds(&self, side: Side, partitions: &[Partition]) -> Outcomes<Bounds> {
        let streams = join_all(partitions.iter().map(|partition| self.client(side).stream(&partition.log))).await;
        streams.iter().flatten().for_each(|stream| self.remember_rules(side, stream));
        let bounds = |Stream { state, .. }| Bounds { start: state.start(), stable_end: state.end, end: state.end };
        let outcomes = streams.into_iter().map(|stream| stream.map(bounds).map_err(Fault::Retry));
        partitions.iter().cloned().zip(outcomes).collect()
    }

    async fn read(&self, side: Side, ranges: &[(Partition, Range<i64>)], bytes_max: usize) -> Outcomes<Chunk> {
        let mut outcomes = Outcomes::new();
        let mut bytes = 0;
        for (partition, range) in ranges {
            let chunk = self.client(side).read(&partition.log, range.clone(), bytes_max - bytes).await;
            bytes += chunk.iter().flat_map(|chunk| &chunk.batches).map(|batch| batch.bytes().len()).sum::<usize>();
            outcomes.insert(partition.clone(), chunk);
            if bytes >= bytes_max {
                break;
            }
        }
        outcomes
    }

    fn place(&self, log: &str, batch: &Batch) -> Result<PlacedBatch, Fault> {
        let rules = self.rules_of(Side::Source, log);
        // With an outdated limit, the new message would replace one that the source keeps.
        if self.rules_of(Side::Flotilla, log).per_key.unwrap_or(u64::MAX) < rules.per_key.unwrap_or(u64::MAX) {
            return Err(anyhow!("the new max_msgs_per_subject is not copied yet").into());
        }
        let record = batch.records(BATCH_BYTES_MAX).ok().and_then(|mut records| records.next()?.ok());
        let Copied { message_id, replaces, ttl } = copied(&record.context("a batch has no record")?, &rules);
        Ok(PlacedBatch { bytes: batch.bytes().clone(), message_id: message_id.map(Vec::from), replaces, ttl })
    }

    fn trims_finished(&self, log: &str) -> bool {
        let rules = self.rules_of(Side::Source, log);
        rules.retention != RetentionPolicy::Limits || rules.is_indexed
    }

    async fn deleted(&self, partition: &Partition, copied: Range<i64>) -> Result<Vec<Range<i64>>> {
        let name = &partition.log;
        let mirror = self.flotilla.stream(name).await?.state;
        let state = self.source.stream(name).await?.state;
        let is_same = state.start() == mirror.start() && state.num_deleted == mirror.num_deleted;
        if state.num_deleted == 0 || is_same {
            return Ok(Vec::new());
        }
        if state.num_deleted > LISTED_DELETIONS_MAX {
            // Reading the whole stream is worthwhile only if the mirror is known to have too many messages.
            let range = if mirror.messages > state.messages { state.start()..copied.end } else { 0..0 };
            return self.source.gaps(name, range).await;
        }

        let stream: Stream =
            self.source.call(&format!("STREAM.INFO.{name}"), &json!({"deleted_details": true})).await?;
        let mut sequences = stream.state.deleted;
        sequences.retain(|sequence| copied.start < *sequence && *sequence <= copied.end);
        sequences.sort_unstable();
        Ok(sequences.chunk_by(|a, b| *a == b - 1).map(|run| run[0] - 1..run[run.len() - 1]).collect())
    }

    async fn positions(&self, side: Side, logs: &BTreeSet<String>) -> Result<BTreeMap<String, Positions>> {
        let mut groups = BTreeMap::new();
        let mut in_use = BTreeSet::new();
        for log in logs {
            let consumers = self.client(side).consumers(log).await?;
            for consumer in consumers.iter().filter(|consumer| consumer.is_copied() || consumer.has_clients()) {
                // A worker can be busy while one pending message holds the position.
                let detail = format!("{} {}", consumer.delivered.consumer_seq, consumer.num_ack_pending);
                let position = Position { offset: consumer.position(), detail };
                let partition = Partition { log: log.clone(), index: 0 };
                let group = format!("{log}/{}", consumer.name);
                if consumer.has_clients() {
                    in_use.insert(group.clone());
                }
                groups.insert(group, Positions::from([(partition, position)]));
            }
        }
        *self.in_use.lock() = in_use;
        Ok(groups)
    }

    async fn write_positions(&self, _ledger: &Ledger, _to: Side, group: &str, _positions: &Positions) -> Result<()> {
        anyhow::bail!("the consumer {group} moves only with its stream")
    }

    async fn has_members(&self, _side: Side, group: &str) -> Result<bool> {
        Ok(self.in_use.lock().contains(group))
    }

    async fn before_cutover(&self, log: &Log) -> Result<()> {
        Box::pin(self.prepare(&log.name)).await
    }

    async fn late_ranges(&self, _ledger: &Ledger, to: Side, moved: &Moved) -> Result<Vec<Range<i64>>> {
        ensure!(to == Side::Flotilla, READ_ONLY);
        Ok(Vec::from_iter(Some(self.late_range(moved).await?).filter(|late| !late.is_empty())))
    }

    async fn append_late(&self, ledger: &Ledger, to: Side, moved: &Moved) -> Result<u64> {
        ensure!(to == Side::Flotilla, READ_ONLY);
        Box::pin(self.publish_late(ledger, moved)).await
    }
}
