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
mod permissions;
mod reader;
mod sides;
mod transfer;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use node_client::Client;
use node_tools::credentials::client_of;
use parking_lot::Mutex;
use wire::kafka::ApiKey;

use crate::args::is_selected;
use crate::clash::{Clashes, Target};
use crate::endpoint::Protocol;
use crate::ledger::Ledger;
use crate::rename::Renames;
use crate::source::{Bounds, Chunk, Fault, Log, Moved, Outcomes, Partition, Positions, Selection, Side, Source};
use crate::{Context, Verb, plan};
pub use assess::assess;
use sides::Sides;
use writer::Writer;

/// The version of OffsetFetch that came with Kafka 3.0.
const OFFSET_FETCH_MIN: i16 = 8;

struct Kafka {
    sides: Sides,
    translator: back::Translator,
    /// The groups whose configs this process has copied.
    configured: Mutex<BTreeSet<String>>,
}

pub async fn run(context: &Context, verb: &Verb) -> Result<ExitCode> {
    let mut kafka = Box::pin(connect(context)).await?;
    Box::pin(super::drive(&mut kafka, context, verb)).await
}

/// For the dry run.
pub async fn find_clashes(context: &Context, target: &Target, renames: &Renames, logs: &[Log]) -> Result<Clashes> {
    let mut kafka = Box::pin(connect(context)).await?;
    kafka.set_renames(renames.clone());
    Box::pin(plan::clashes(&kafka, target, logs)).await
}

async fn connect(context: &Context) -> Result<Kafka> {
    let source = Client::with(&context.source.addresses.join(","), context.source.credentials.clone());
    let flotilla = client_of(&context.target_addresses().await?.join(","));
    if context.target.is_some() {
        let cluster = node_tools::api::cluster(&context.admin).await?;
        let found = flotilla.metadata(Some(&[]), false).await?.cluster_id.unwrap_or_default();
        ensure!(found.as_str() == cluster.cluster_id, "the target is not this Flotilla cluster: check --target");
    }
    Ok(Kafka {
        sides: Sides { source, flotilla, renames: Renames::default() },
        translator: back::Translator::default(),
        configured: Mutex::default(),
    })
}

async fn is_supported(source: &Client) -> Result<bool> {
    let offered = source.any().await?.versions().get(&(ApiKey::OffsetFetch as i16)).copied();
    Ok(offered.is_some_and(|(_, newest)| newest >= OFFSET_FETCH_MIN))
}

impl Kafka {
    fn writer<'a>(&'a self, ledger: &'a Ledger, to: Side) -> Writer<'a> {
        Writer { sides: &self.sides, ledger, to }
    }
}

impl Source for Kafka {
    const HAS_WAY_BACK: bool = true;
    const PROTOCOL: Protocol = Protocol::Kafka;

    fn renames(&self) -> &Renames {
        &self.sides.renames
    }

    fn set_renames(&mut self, renames: Renames) {
        self.sides.renames = renames;
    }

    async fn identity(&self) -> Result<String> {
        let source = &self.sides.source;
        ensure!(is_supported(source).await?, "the source is older than Kafka 3.0: upgrade it, or use MirrorMaker");
        Ok(source.metadata(Some(&[]), false).await?.cluster_id.unwrap_or_default().to_string())
    }

    fn interruptions(&self) -> u64 {
        self.sides.source.interruptions()
    }

    async fn select(&self, side: Side, only: &[String]) -> Result<Selection> {
        let renames = &self.sides.renames;
        let is_wanted = |topic: &str| renames.log_on(side, topic).is_some_and(|log| is_selected(only, log));
        let mut selection = configs::select(self.sides.client(side), is_wanted).await?;
        for log in &mut selection.logs {
            log.name = renames.log_on(side, &log.name).unwrap_or_default().to_owned();
        }
        Ok(selection)
    }

    async fn create(&self, ledger: &Ledger, to: Side, log: &Log) -> Result<()> {
        let writer = self.writer(ledger, to);
        writer.create_topic(&log.name, log.partitions, &configs::wanted(writer, &log.name).await?).await
    }

    async fn grow(&self, ledger: &Ledger, to: Side, log: &Log) -> Result<()> {
        self.writer(ledger, to).add_partitions(&log.name, log.partitions).await
    }

    async fn configure(&self, ledger: &Ledger, to: Side, log: &Log) -> Result<()> {
        configs::copy(self.writer(ledger, to), &log.name).await
    }

    async fn bounds(&self, side: Side, partitions: &[Partition]) -> Outcomes<Bounds> {
        sides::bounds(&self.sides, side, partitions).await
    }

    async fn read(&self, side: Side, ranges: &[(Partition, Range<i64>)], bytes_max: usize) -> Outcomes<Chunk> {
        sides::read(&self.sides, side, ranges, bytes_max).await
    }

    async fn hides_records(&self, side: Side, partition: &Partition) -> Result<bool> {
        Ok(sides::hides_records(&self.sides, side, partition).await?)
    }

    async fn positions(&self, side: Side, logs: &BTreeSet<String>) -> Result<BTreeMap<String, Positions>> {
        groups::positions(&self.sides, side, logs).await
    }

    async fn write_positions(&self, ledger: &Ledger, to: Side, group: &str, positions: &Positions) -> Result<()> {
        if to == Side::Flotilla && !self.configured.lock().contains(group) {
            groups::copy_configs(&self.sides, group).await?;
            self.configured.lock().insert(group.to_owned());
        }
        self.writer(ledger, to).commit(group, positions).await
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

    async fn first_late_offset(&self, ledger: &Ledger, moved: &Moved, end: i64) -> Result<Option<i64>, Fault> {
        back::first_late_offset(&self.sides, ledger, moved, end).await
    }

    fn forget(&self, log: &str) {
        self.translator.forget(log);
    }

    async fn translate(&self, ledger: &Ledger, to: Side, moved: &Moved, offset: i64) -> Result<i64> {
        self.translator.translate(&self.sides, ledger, to, moved, offset).await
    }

    async fn late_ranges(&self, ledger: &Ledger, to: Side, moved: &Moved) -> Result<Vec<Range<i64>>> {
        back::late_ranges(self.writer(ledger, to), moved).await
    }

    async fn append_late(&self, ledger: &Ledger, to: Side, moved: &Moved) -> Result<u64> {
        back::append_late(self.writer(ledger, to), moved).await
    }
}
