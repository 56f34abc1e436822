//! Estimates disk, memory and copying time by the rules of `docs/operate/sizing.md`. The estimate is for three nodes,
//! each of which stores all data. Invariant: a figure that depends on an unknown figure is unknown.

use node_tools::output;
use serde::Serialize;

const MIB: u64 = 1 << 20;
const DISK_PERCENT: u64 = 160;
const DISK_BASE_BYTES: u64 = 1024 * MIB;
const MEMORY_BASE_BYTES: u64 = 512 * MIB;
const REPLICA_BYTES: u64 = 108 * 1024;
/// The indexes of the logs use 31 MiB per TiB.
const INDEX_BYTES_PER_MIB: u64 = 31;
const PENDING_MESSAGE_BYTES: u64 = 80;
/// The speed of the copy is an assumption, and the report says so.
const ASSUMED_BYTES_PER_SECOND: u64 = 20 * MIB;

/// What the source holds, counting one replica of everything. `None` means unknown.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Usage {
    /// Topics, queues, streams and buckets.
    pub logs: u64,
    pub partitions: u64,
    pub bytes: Option<u64>,
    pub messages: Option<u64>,
    /// The rate at which clients write.
    pub bytes_per_second: Option<u64>,
    /// Messages that are delivered and not acknowledged.
    pub pending: u64,
    /// Memory that Flotilla needs for keys and entry ids.
    pub index_bytes: u64,
    /// How long Flotilla keeps messages that the source deletes when they are acknowledged.
    pub history_seconds: u64,
}

#[derive(Debug, Serialize)]
pub struct Estimate {
    disk_bytes_per_node: Option<u64>,
    memory_bytes_per_node: u64,
    assumed_copy_bytes_per_second: u64,
    /// `None` also if clients write faster than the copy runs.
    copy_seconds: Option<u64>,
}

impl Estimate {
    /// `copy_rate` is the limit of the copy in bytes per second.
    pub fn new(usage: &Usage, copy_rate: Option<u64>) -> Self {
        let history = match usage.history_seconds {
            0 => Some(0),
            seconds => usage.bytes_per_second.map(|rate| rate.saturating_mul(seconds)),
        };
        let retained = usage.bytes.zip(history).map(|(bytes, history)| bytes.saturating_add(history));
        let memory = [
            usage.partitions.saturating_mul(REPLICA_BYTES),
            retained.unwrap_or(0) / MIB * INDEX_BYTES_PER_MIB,
            usage.pending.saturating_mul(PENDING_MESSAGE_BYTES),
            usage.index_bytes,
        ];

        let speed = copy_rate.unwrap_or(ASSUMED_BYTES_PER_SECOND);
        let gain = speed.saturating_sub(usage.bytes_per_second.unwrap_or(0));
        Self {
            disk_bytes_per_node: retained.map(|bytes| bytes.saturating_mul(DISK_PERCENT) / 100 + DISK_BASE_BYTES),
            memory_bytes_per_node: memory.into_iter().fold(MEMORY_BASE_BYTES, u64::saturating_add),
            assumed_copy_bytes_per_second: speed,
            copy_seconds: usage.bytes.filter(|_| gain > 0).map(|bytes| bytes.div_ceil(gain)),
        }
    }

    pub fn text(&self, usage: &Usage) -> String {
        let size = |bytes: Option<u64>| output::known(bytes.map(output::bytes));
        let speed = output::bytes(self.assumed_copy_bytes_per_second);
        let minutes = self.copy_seconds.map(|seconds| output::counted(seconds.div_ceil(60).max(1), "minute"));
        let time = match (minutes, usage.bytes) {
            (Some(minutes), _) => format!("{minutes}, assuming {speed}/s"),
            (None, Some(_)) => format!("a copy at {speed}/s never catches up with the clients"),
            (None, None) => output::UNKNOWN.to_owned(),
        };
        let rows = output::pairs(&[
            ("  partitions", usage.partitions.to_string()),
            ("  messages", output::known(usage.messages)),
            ("  data", size(usage.bytes)),
            ("  written per second", size(usage.bytes_per_second)),
            ("  disk per node", size(self.disk_bytes_per_node)),
            ("  memory per node", format!("at least {}", output::bytes(self.memory_bytes_per_node))),
            ("  copying time", time),
        ]);
        format!("Estimate for 3 nodes, without a margin for growth\n{rows}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_must_outrun_the_clients() {
        let usage = Usage { bytes: Some(1_000), bytes_per_second: Some(10), ..Usage::default() };
        assert_eq!(Estimate::new(&usage, Some(20)).copy_seconds, Some(100));
        assert_eq!(Estimate::new(&usage, Some(10)).copy_seconds, None);
        assert_eq!(Estimate::new(&usage, None).disk_bytes_per_node, Some(1_600 + DISK_BASE_BYTES));
    }

    #[test]
    fn an_unknown_size_or_history_gives_an_unknown_disk() {
        assert_eq!(Estimate::new(&Usage::default(), None).disk_bytes_per_node, None);
        let queues = Usage { bytes: Some(1_000), history_seconds: 60, ..Usage::default() };
        assert_eq!(Estimate::new(&queues, None).disk_bytes_per_node, None);
    }
}
