//! What is compacted, and what is not, whatever the configs say.
use std::time::Duration;

use bytes::Bytes;
use model::controller::topology::Arguments;
use node::config::Config;
use wire::compression::Compression;
use wire::kafka::Str;
use wire::kafka::batch::BatchBuilder;
use wire::kafka::messages::CreateTopicsRequest;
use wire::kafka::messages::create_topics::{CreatableTopic, CreatableTopicConfig};

use crate::kafka::fetch::{TOPIC, fetch, only, records};
use crate::queues::{Consumer, declare, publish, text};
use crate::support::client::Client;
use crate::support::node::{Node, produce, produced, set_cluster_config, set_config, start_with, until};

const TABLE: &str = "table";
const KEYS: usize = 10;
const UPDATES: usize = 100;
const VALUE_BYTES: usize = 4 << 10;

/// Limits the compaction memory to half of the keys.
fn forgetful(config: &mut Config) {
    config.storage.compaction_memory = KEYS / 2 * 48;
    config.storage.retention_check = Duration::from_millis(50);
}

fn update(number: usize) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(1, Some(format!("{}", number % KEYS).as_bytes()), Some(&[b'v'; VALUE_BYTES]));
    builder.build().expect("a valid batch")
}

/// What compaction has freed on this node.
fn freed(node: &Node) -> usize {
    let metrics = node.handles().metrics().encode();
    let freed = metrics.lines().find_map(|line| line.strip_prefix("flotilla_compaction_freed_bytes_total "));
    freed.and_then(|bytes| bytes.parse().ok()).expect("a number")
}

/// Writes each key ten times, and waits until most of that is gone.
async fn compact_a_table(node: &Node) {
    node.topic(TABLE, 1).await;
    let mut client = node.client().await;
    set_config(&mut client, (2, TABLE), &[("cleanup.policy", "compact"), ("segment.bytes", "16384")]).await;
    for number in 0..UPDATES {
        let answer = client.call(9, &produce(TABLE, 0, update(number))).await;
        assert_eq!(produced(&answer).error_code, 0);
    }
    until("compaction", || async { (freed(node) > UPDATES * VALUE_BYTES / 2).then_some(()) }).await;
}

#[tokio::test]
async fn a_log_of_more_keys_than_fit_into_memory_is_compacted_part_by_part() {
    let node = start_with(forgetful).await;
    compact_a_table(&node).await;
}

/// Writes a key so often that a checkpoint stands at the end of the log.
async fn fill(client: &mut Client) {
    for _ in 0..12 {
        let answer = client.call(9, &produce(TOPIC, 0, update(0))).await;
        assert_eq!(produced(&answer).error_code, 0);
    }
}

/// Waits until two batches are left: the last, which shows readers where the log ends, and the newest one before it.
async fn compacted(node: &Node) {
    until("compaction", || async {
        let answer = node.client().await.call(12, &fetch(0)).await;
        (records(only(&answer)).len() == 2).then_some(())
    })
    .await;
}

/// All records are written before the node's first retention check, and none after it.
#[tokio::test]
async fn a_log_knows_its_configs_from_its_first_record_on() {
    let look = |config: &mut Config| config.storage.retention_check = Duration::from_secs(4);
    let node = start_with(look).await;
    let config = |(name, value): (&'static str, &'static str)| CreatableTopicConfig {
        name: Str::from_static(name),
        value: Some(Str::from_static(value)),
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: Str::from_static(TOPIC),
        num_partitions: 1,
        replication_factor: -1,
        configs: [("cleanup.policy", "compact"), ("segment.bytes", "16384")].map(config).into(),
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
    let mut client = node.client().await;
    assert_eq!(client.call(7, &request).await.topics[0].error_code, 0);
    fill(&mut client).await;
    compacted(&node).await;
    let node = node.restart(look).await;
    node.led(TOPIC).await;
    fill(&mut node.client().await).await;
    compacted(&node).await;
}

/// In both rounds, the only record that replaces an earlier one is in the last batch of an open segment.
#[tokio::test]
async fn the_maximum_lag_holds_without_further_writes_and_after_a_restart() {
    let node = start_with(|_| ()).await;
    node.topic(TOPIC, 1).await;
    let mut client = node.client().await;
    set_config(&mut client, (2, TOPIC), &[("cleanup.policy", "compact"), ("max.compaction.lag.ms", "500")]).await;
    for number in [0, 1, 0] {
        assert_eq!(produced(&client.call(9, &produce(TOPIC, 0, update(number))).await).error_code, 0);
    }

    let node = node.restart(forgetful).await;
    node.led(TOPIC).await;
    compacted(&node).await;

    let mut client = node.client().await;
    assert_eq!(produced(&client.call(9, &produce(TOPIC, 0, update(1))).await).error_code, 0);
    compacted(&node).await;
    let left = records(only(&client.call(12, &fetch(0)).await));
    assert_eq!(left.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(), [2, 3]);
}

#[tokio::test]
async fn messages_of_a_queue_stay_whatever_its_topic_says() {
    let node = start_with(forgetful).await;
    let mut client = node.client().await;
    set_cluster_config(&mut client, &[("log.cleanup.policy", "compact"), ("log.segment.bytes", "16384")]).await;
    let queue = declare(node.handles(), "q", Arguments::default()).await;
    let body = |number: usize| format!("{number:VALUE_BYTES$}");
    for first in (0..UPDATES).step_by(10) {
        publish(node.handles(), &queue, (first..first + 10).map(body)).await;
    }
    // Once this topic is compacted, compaction has also visited the queue.
    compact_a_table(&node).await;
    let mut consumer = Consumer::of(node.handles(), &queue, 1_000).await;
    for number in 0..UPDATES {
        assert_eq!(text(&consumer.next().await), body(number));
    }
}
