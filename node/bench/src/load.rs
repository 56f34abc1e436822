//! The command line of a measurement: where, what shape the load has, how fast it comes, where the picture goes.
//! Owns the arithmetic of records and batches. Sizes of records are sizes of their values; framing comes on top.

use std::path::PathBuf;

use clap::Args;
use node_base::config::units::ByteSize;

/// One measurement.
#[derive(Clone, Debug, Args)]
pub struct Load {
    /// Where to measure.
    #[command(flatten)]
    pub site: Site,
    /// Topics and records.
    #[command(flatten)]
    pub shape: Shape,
    /// Clients and time.
    #[command(flatten)]
    pub pace: Pace,
    /// Also write a chart of throughput and latency over time to this SVG file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}

/// Where to measure.
#[derive(Clone, Debug, Args)]
pub struct Site {
    /// Start a temporary cluster of three nodes for this run
    #[arg(long)]
    pub dev: bool,
    /// With --dev, create the temporary data directory in this directory
    #[arg(long, default_value = ".")]
    pub data: PathBuf,
    /// With --dev, apply this setting to every node
    #[arg(long, value_name = "KEY=VALUE", requires = "dev")]
    pub set: Vec<String>,
    /// Process ids of the local brokers, comma-separated [default: found by their ports]
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub pid: Vec<u32>,
    /// Measure the disk that contains this directory before and after the run. With --dev, the data directory is used
    #[arg(long, value_name = "DIRECTORY")]
    pub disk: Option<PathBuf>,
}

/// Topics and records.
#[derive(Clone, Debug, Args)]
pub struct Shape {
    /// Number of topics. They are created for the run and deleted afterwards
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub topics: u32,
    /// Number of partitions per topic
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub partitions: u32,
    /// Replication factor, or -1 for the cluster's default
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    pub replication: i16,
    /// Set this topic config on every topic
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    pub config: Vec<(String, String)>,
    /// Size of each record's value
    #[arg(long, default_value = "1KiB")]
    pub record_size: ByteSize,
    /// Size of the records in one request. A request contains at least one record [default: 16KiB, e2e: one record]
    #[arg(long)]
    pub batch: Option<ByteSize>,
    /// The producer's acks setting. With both values, a batch is acknowledged when a majority of replicas has it on
    /// disk. 0 is not supported, because there would be no response to time and lost records would count as written
    #[arg(long, default_value = "all", value_parser = ["all", "1"])]
    pub acks: String,
}

/// Clients and time.
#[derive(Clone, Debug, Args)]
pub struct Pace {
    /// Duration of the measurement in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=7_200))]
    pub seconds: u64,
    /// Seconds of load before the measurement starts
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(0..=600))]
    pub warm_up: u64,
    /// Number of producers. Each producer has its own connection to every node
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub clients: u32,
    /// Number of requests in flight per producer
    #[arg(long, default_value_t = 48, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub in_flight: u32,
    /// Total records per second across all producers [default: unlimited; e2e: 200; rebalance, catch-up: 10,000]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub rate: Option<u64>,
    /// Number of consumers for consume and e2e. Each consumer reads all records
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub consumers: u32,
}

const BATCH: ByteSize = ByteSize(16 << 10);

impl Shape {
    /// Records of one request.
    pub fn records_per_batch(&self) -> usize {
        (usize::from(self.batch.unwrap_or(BATCH)) / usize::from(self.record_size).max(1)).max(1)
    }

    /// Bytes of the values of one request.
    pub fn batch_value_bytes(&self) -> usize {
        self.records_per_batch() * usize::from(self.record_size)
    }

    /// The acks field of a Produce request.
    pub fn acks_code(&self) -> i16 {
        if self.acks == "1" { 1 } else { -1 }
    }
}

fn key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("KEY=VALUE is expected")?;
    Ok((key.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(record: u64, batch: Option<u64>) -> Shape {
        let record_size = ByteSize(record);
        let batch = batch.map(ByteSize);
        let acks = "all".to_owned();
        Shape { topics: 1, partitions: 1, replication: -1, config: Vec::new(), record_size, batch, acks }
    }

    #[test]
    fn a_batch_holds_whole_records_and_at_least_one() {
        assert_eq!(shape(1_024, None).records_per_batch(), 16);
        assert_eq!(shape(100, Some(16_384)).batch_value_bytes(), 16_300);
        assert_eq!(shape(65_536, None).records_per_batch(), 1);
        assert_eq!(shape(100, Some(0)).records_per_batch(), 1);
    }
}
