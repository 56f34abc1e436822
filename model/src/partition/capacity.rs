//! Measures a partition against its limits.

use super::PartitionMachine;
use crate::capacity::{self, Fill};
use crate::limits;
use crate::stream::capacity::of_stream;

/// Forgetting a producer is harmless once it has stopped retrying. By default, Java's producer retries for two minutes,
/// and librdkafka for five.
const PRODUCER_RETRY_MS: i64 = 15 * 60 * 1_000;

pub fn of_partition(partition: &PartitionMachine, now_ms: i64) -> Vec<Fill> {
    let producers = partition.producers().active_since(now_ms.saturating_sub(PRODUCER_RETRY_MS));
    let queue_bytes: usize = partition.cursors().map(|(_, cursor)| cursor.bytes()).sum();
    let mut fills = of_stream(partition.stream());
    fills.extend([
        capacity::PRODUCERS.fill(producers, limits::PRODUCERS_PER_PARTITION_MAX),
        capacity::OPEN_TRANSACTIONS.fill(partition.open_transactions().len(), limits::OPEN_TRANSACTIONS_MAX),
        capacity::ABORTED_TRANSACTIONS.fill(partition.aborted_count(), limits::ABORTED_TRANSACTIONS_MAX),
        capacity::QUEUE_STATE_BYTES.fill(queue_bytes, limits::CURSOR_BYTES_PUBLISHED),
    ]);
    fills
}
