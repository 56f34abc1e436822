//! What the workers of one plan share. All workers run in one task, and a session can be dropped at any point.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use node_delivery::mirrors::{MirrorStatus, MirrorStep};
use tokio::time::{Instant, sleep_until};

use crate::ledger::Ledger;
use crate::notes::{self, GroupLags, StopCause};
use crate::plan::Plan;
use crate::source::{Chunk, Fault, Moved, Outcomes, Partition, Side, Source};

pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The size of one read. The memory of the copy is a fixed multiple of this, whatever the number of partitions.
const READ_BYTES: u64 = 4 << 20;
pub const PARTITIONS_PER_READ: usize = 256;
/// An older observation counts as unknown.
const OBSERVATION_TTL: Duration = Duration::from_secs(15);
const OBSTACLE_TTL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub struct Progress {
    /// The passive side has all records below this offset of the active side.
    pub copied: i64,
    /// The number of offsets that are not both copied and verified.
    pub lag: u64,
    /// When the end of the active side was requested.
    pub observed_at: Instant,
}

/// What the workers tell the reports and the commands.
#[derive(Default)]
pub struct Board {
    progress: RefCell<BTreeMap<Partition, Progress>>,
    pub group_lags: RefCell<GroupLags>,
    obstacle: RefCell<Option<(Instant, String)>>,
    pub copied_bytes: Cell<u64>,
    /// When `--rate` allows the next read.
    next_read: Cell<Option<Instant>>,
}

impl Board {
    pub fn progress(&self, partition: &Partition) -> Option<Progress> {
        self.progress.borrow().get(partition).copied().filter(|it| it.observed_at.elapsed() < OBSERVATION_TTL)
    }

    pub fn publish(&self, partition: &Partition, progress: Option<Progress>) {
        match progress {
            Some(progress) => self.progress.borrow_mut().insert(partition.clone(), progress),
            None => self.progress.borrow_mut().remove(partition),
        };
    }

    pub fn clear(&self) {
        self.progress.take();
        self.group_lags.take();
    }

    /// Records a failure that is retried.
    pub fn wait_for(&self, obstacle: impl Display) {
        self.obstacle.replace(Some((Instant::now(), format!("{obstacle:#}"))));
    }

    pub fn obstacle(&self) -> Option<String> {
        self.obstacle.borrow().clone().filter(|(at, _)| at.elapsed() < OBSTACLE_TTL).map(|(_, text)| text)
    }
}

pub struct Session<'a, S> {
    pub source: &'a S,
    pub ledger: &'a Ledger,
    pub board: &'a Board,
    pub plan: &'a Plan,
    pub rate: Option<u64>,
}

impl<S: Source> Session<'_, S> {
    pub async fn read(&self, side: Side, ranges: &[(Partition, Range<i64>)]) -> Outcomes<Chunk> {
        if ranges.is_empty() {
            return Outcomes::new();
        }
        let bytes_max = self.rate.map_or(READ_BYTES, |rate| (rate / 8).clamp(1, READ_BYTES));
        let began = Instant::now();
        let chunks = Box::pin(self.source.read(side, ranges, bytes_max as usize)).await;
        if let Some(rate) = self.rate.filter(|_| side == Side::Source) {
            let cost = Duration::from_secs_f64(chunks.values().flatten().map(size).sum::<u64>() as f64 / rate as f64);
            let next_read = self.board.next_read.get().unwrap_or(began).max(began) + cost;
            self.board.next_read.set(Some(next_read));
            sleep_until(next_read).await;
        }
        chunks
    }

    /// Omits the partitions that are unavailable.
    pub async fn statuses(&self, partitions: &[Partition]) -> Result<BTreeMap<Partition, MirrorStatus>> {
        let steps = partitions.iter().map(|it| self.plan.logs[&it.log].step(it, MirrorStep::Status));
        let mut statuses = BTreeMap::new();
        for (partition, result) in partitions.iter().zip(self.ledger.steps(steps.collect()).await?) {
            match result {
                Ok(status) => drop(statuses.insert(partition.clone(), status)),
                Err(error) => self.board.wait_for(format!("{partition}: {error}")),
            }
        }
        Ok(statuses)
    }

    pub fn moved(&self, partition: &Partition, status: Option<&MirrorStatus>) -> Result<Moved> {
        let opened_at = status.and_then(|status| status.mirror?.opened_at);
        let opened_at = opened_at.with_context(|| format!("{partition} is unavailable or not yet open in Flotilla"))?;
        // A partition that began in Flotilla may have deleted records before it joined. The source's still starts at 0.
        let was_mirror = (partition.index as usize) < self.plan.logs[&partition.log].entry.starts.len()
            || status.and_then(|status| status.mirror).is_some_and(|mirror| mirror.verified > 0);
        let cutover_end =
            self.ledger.note(&notes::late_key(partition)).unwrap_or(if was_mirror { opened_at } else { 0 });
        Ok(Moved { partition: partition.clone(), cutover_end })
    }

    /// Returns an error if the fault has stopped the log.
    pub async fn handle(&self, partition: &Partition, fault: Fault) -> Result<()> {
        if !matches!(fault, Fault::Throttled(_)) {
            self.board.publish(partition, None);
        }
        let cause = match fault {
            Fault::Retry(_) | Fault::Throttled(_) => {
                self.board.wait_for(format!("{partition}: {fault}"));
                return Ok(());
            }
            Fault::Record { .. } => StopCause::Record,
            Fault::Mismatch { .. } => StopCause::Mismatch,
            Fault::Diverged { .. } => StopCause::Diverged,
        };
        self.ledger.stop(partition, cause, &fault.to_string()).await
    }
}

pub fn size(chunk: &Chunk) -> u64 {
    chunk.batches.iter().map(|batch| batch.bytes().len() as u64).sum()
}
