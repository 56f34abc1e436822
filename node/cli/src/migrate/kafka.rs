//! Migration from Apache Kafka 3.0 or later.
//!
//! Both sides speak Kafka's protocol, so one client reads either. Before the cutover, the copy loop stores the source's
//! batches at their own offsets. Afterwards [`transfer`] produces Flotilla's committed records to the source, where
//! they may get other offsets, and [`pairs`] translates positions between the two.

mod assess;
mod back;
mod configs;
mod groups;
mod pairs;
mod reader;
mod rights;
mod sides;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use wire::kafka::messages::OffsetFetchRequest;

use super::ledger::Ledger;
use super::source::{Bounds, Chunk, Log, Moved, Outcomes, Partition, Positions, Side, Source};
use super::{Context, Verb};
use crate::client::Client;
use crate::credentials::client_of;
pub use assess::assess;
use sides::Sides;

/// The version of OffsetFetch that came with Kafka 3.0.
const OFFSET_FETCH_MIN: i16 = 8;

struct Kafka {
    sides: Sides,
    translator: back::Translator,
    /// The groups whose configs this process has copied.
    configured: Mutex<BTreeSet<String>>,
}

pub async fn run(context: &Context, verb: &Verb) -> Result<ExitCode> {
    let source = Client::with(&context.source.addresses.join(","), context.source.credentials.clone());
    let flotilla = client_of(&context.target_addresses().await?.join(","));
    let kafka = Kafka {
        sides: Sides { source, flotilla },
        translator: back::Translator::default(),
        configured: Mutex::default(),
    };
    Box::pin(super::drive(&kafka, context, verb)).await
}

impl Source for Kafka {
    const HAS_WAY_BACK: bool = true;

    async fn identity(&self) -> Result<String> {
        let source = &self.sides.source;
        let version = source.any().await?.version::<OffsetFetchRequest>()?;
        ensure!(version >= OFFSET_FETCH_MIN, "the source is older than Kafka 3.0: upgrade it, or use MirrorMaker");
        Ok(source.metadata(Some(&[]), false).await?.cluster_id.unwrap_or_default().to_string())
    }

    fn interruptions(&self) -> u64 {
        self.sides.source.interruptions()
    }

    async fn logs(&self, side: Side, only: &[String]) -> Result<Vec<Log>> {
        configs::list(self.sides.client(side), only).await
    }

    fn topic_name(&self, log: &str) -> String {
        log.to_owned()
    }

    async fn define(&self, to: Side, log: &Log) -> Result<()> {
        configs::define(&self.sides, to, log).await
    }

    async fn bounds(&self, side: Side, partitions: &[Partition]) -> Outcomes<Bounds> {
        sides::bounds(self.sides.client(side), partitions).await
    }

    async fn read(&self, side: Side, ranges: &[(Partition, Range<i64>)], bytes_max: usize) -> Outcomes<Chunk> {
        sides::read(self.sides.client(side), ranges, bytes_max).await
    }

    async fn positions(&self, side: Side, logs: &BTreeSet<String>) -> Result<BTreeMap<String, Positions>> {
        groups::positions(&self.sides, side, logs).await
    }

    async fn write_positions(&self, to: Side, group: &str, positions: &Positions) -> Result<()> {
        if to == Side::Flotilla && !self.configured.lock().contains(group) {
            groups::copy_configs(&self.sides, group).await?;
            self.configured.lock().insert(group.to_owned());
        }
        groups::write(self.sides.client(to), group, positions).await
    }

    async fn has_members(&self, side: Side, group: &str) -> Result<bool> {
        groups::has_members(self.sides.client(side), group).await
    }

    async fn prepare_way_back(&self, logs: &BTreeSet<String>, groups: &BTreeSet<String>) -> Result<()> {
        back::check_may_write(&self.sides.source, logs).await?;
        for group in groups {
            groups::check_may_commit(&self.sides.source, group).await?;
        }
        Ok(())
    }

    async fn copy_back(&self, ledger: &Ledger, partitions: &[Moved]) -> Result<Outcomes<i64>> {
        back::copy(&self.sides, ledger, partitions).await
    }

    fn expected_end(&self, ledger: &Ledger, moved: &Moved) -> Result<i64> {
        Ok(transfer::Checkpoint::load(ledger, moved)?.pairs.last().source)
    }

    fn forget(&self, log: &str) {
        self.translator.forget(log);
    }

    async fn translate(&self, ledger: &Ledger, to: Side, moved: &Moved, offset: i64) -> Result<i64> {
        self.translator.translate(&self.sides, ledger, to, moved, offset).await
    }

    async fn append_late(&self, ledger: &Ledger, to: Side, moved: &Moved) -> Result<u64> {
        back::append_late(&self.sides, ledger, to, moved).await
    }
}
