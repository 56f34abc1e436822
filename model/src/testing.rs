//! What the property tests share: how many cases they run. And a log with an open transaction.

use proptest::test_runner::Config;

use crate::partition::{OpenTransaction, PartitionMachine, Write};
use crate::transaction::{Begin, ProducerEpoch};

/// 300 cases, or 5,000 when `FLOTILLA_LONG` is set (`make test-long`). Failures print their seed and steps.
pub(crate) fn config() -> Config {
    let cases = if std::env::var_os("FLOTILLA_LONG").is_some() { 5_000 } else { 300 };
    Config { cases, failure_persistence: None, ..Config::default() }
}

/// A copy of `log` whose last stable offset is `first_offset`.
pub(crate) fn open_from(first_offset: i64, log: &PartitionMachine) -> PartitionMachine {
    let begin = Begin { number: 1, shard: 0, digest: 0 };
    let open = OpenTransaction { producer: ProducerEpoch { id: 1, epoch: 0 }, first_offset, begin, leader_ts: 0 };
    PartitionMachine::restore(log.rows().into_iter().chain([Write::OpenTransaction(open)]))
}
