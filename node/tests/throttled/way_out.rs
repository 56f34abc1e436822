//! Clients free a reached disk quota or a full disk by deleting data in their own protocol. Every log is smaller than a
//! segment and keeps its first record, so only compaction can free it.
use std::ops::Range;
use std::time::Duration;

use harness::nats::{Message, Nats};
use model::controller::quotas::QuotaEntity;
use node::config::{Config, Extras};
use serde_json::json;
use tokio::time::sleep;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use super::set;
use crate::support::free_address;
use crate::support::node::{Node, produce, produced, set_config, start_with_extras, until};
use crate::unsent::redis::run;

const RECORDS: usize = 40;
const VALUE_BYTES: usize = 20_000;
const LOG_BYTES: u64 = (RECORDS * VALUE_BYTES) as u64;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
enum Kind {
    CompactedTopic,
    RedisStream,
    RedisStrings,
    JetStream,
    WorkQueue,
    Bucket,
    ObjectStore,
}

/// The kinds that a topic prefix can name.
const NAMED_KINDS: [Kind; 6] =
    [Kind::CompactedTopic, Kind::RedisStream, Kind::JetStream, Kind::WorkQueue, Kind::Bucket, Kind::ObjectStore];

impl Kind {
    fn tenant(self) -> QuotaEntity {
        match self {
            Kind::CompactedTopic => QuotaEntity::of_topic_prefix("table"),
            Kind::RedisStream => QuotaEntity::of_topic_prefix("entries"),
            Kind::RedisStrings => QuotaEntity::of_vhost("/"),
            Kind::JetStream => QuotaEntity::of_topic_prefix("events"),
            Kind::WorkQueue => QuotaEntity::of_topic_prefix("jobs"),
            Kind::Bucket => QuotaEntity::of_topic_prefix("KV_state"),
            Kind::ObjectStore => QuotaEntity::of_topic_prefix("OBJ_files"),
        }
    }

    async fn create(self, node: &Node) {
        let mut client = connect(node);
        match self {
            Kind::CompactedTopic => {
                node.topic("table", 1).await;
                let configs = [("cleanup.policy", "compact"), ("delete.retention.ms", "500")];
                set_config(&mut node.client().await, (2, "table"), &configs).await;
            }
            Kind::RedisStream | Kind::RedisStrings => {}
            Kind::JetStream => {
                client.ask("STREAM.CREATE.events", &json!({"subjects": ["events"]}));
            }
            Kind::WorkQueue => {
                client.ask("STREAM.CREATE.jobs", &json!({"subjects": ["jobs"], "retention": "workqueue"}));
                let config = json!({"durable_name": "crew", "ack_policy": "explicit"});
                client.ask("CONSUMER.CREATE.jobs.crew", &json!({"config": config}));
            }
            Kind::Bucket => {
                let config = json!({"subjects": ["$KV.state.>"], "max_msgs_per_subject": 1});
                client.ask("STREAM.CREATE.KV_state", &config);
            }
            Kind::ObjectStore => {
                client.ask("STREAM.CREATE.OBJ_files", &json!({"subjects": ["$O.files.>"], "allow_rollup_hdrs": true}));
            }
        }
    }

    /// Returns whether the record was stored.
    async fn write(self, node: &Node, number: usize) -> bool {
        let value = "v".repeat(VALUE_BYTES);
        match self {
            Kind::CompactedTopic => produce_keys(node, &[number.to_string()], Some(&value)).await,
            Kind::RedisStream => !run(node, &format!("XADD entries {number}-1 field {value}")).starts_with('-'),
            Kind::RedisStrings => !run(node, &format!("SET key{number} {value}")).starts_with('-'),
            Kind::JetStream => publish(node, Message::new("events", &value)),
            Kind::WorkQueue => publish(node, Message::new("jobs", &value)),
            Kind::Bucket => publish(node, Message::new(&format!("$KV.state.{number}"), &value)),
            Kind::ObjectStore => publish(node, Message::new(&format!("$O.files.C.{number}"), &value)),
        }
    }

    async fn fill(self, node: &Node) {
        self.create(node).await;
        for number in 0..RECORDS {
            assert!(self.write(node, number).await, "{self:?}");
        }
    }

    /// Deletes the records that follow the first one, as the usual clients do.
    async fn delete(self, node: &Node, count: usize) {
        let numbers = 1..count + 1;
        let mut client = connect(node);
        match self {
            // The tombstones share the last batch of the log.
            Kind::CompactedTopic => {
                let keys: Vec<String> = numbers.map(|number| number.to_string()).collect();
                assert!(produce_keys(node, &keys, None).await);
            }
            Kind::RedisStream => delete_in_redis(node, numbers, |number| format!("XDEL entries {number}-1")),
            Kind::RedisStrings => delete_in_redis(node, numbers, |number| format!("DEL key{number}")),
            Kind::JetStream => {
                for number in numbers {
                    client.ask("STREAM.MSG.DELETE.events", &json!({"seq": number + 1}));
                }
            }
            Kind::WorkQueue => {
                let pull = Message::new("$JS.API.CONSUMER.MSG.NEXT.jobs.crew", "1");
                let _unacknowledged = client.request(pull.clone()).unwrap();
                for _ in numbers {
                    let job = client.request(pull.clone()).unwrap();
                    assert_eq!(client.request(Message::new(&job.reply, "+ACK")).unwrap().status(), "");
                }
            }
            Kind::Bucket => {
                for number in numbers {
                    let marker = Message::new(&format!("$KV.state.{number}"), "").with_headers("KV-Operation: DEL");
                    assert!(publish(node, marker));
                }
            }
            Kind::ObjectStore => {
                for number in numbers {
                    let metadata = Message::new(&format!("$O.files.M.{number}"), r#"{"deleted": true}"#);
                    assert!(publish(node, metadata.with_headers("Nats-Rollup: sub")));
                    client.ask("STREAM.PURGE.OBJ_files", &json!({"filter": format!("$O.files.C.{number}")}));
                }
            }
        }
    }
}

async fn start(change: impl FnOnce(&mut Config)) -> Node {
    let mut extras = Extras::default();
    extras.redis.bind = Some(free_address());
    extras.nats.bind = Some(free_address());
    start_with_extras(extras, |config| {
        config.storage.retention_check = CHECK_INTERVAL;
        change(config);
    })
    .await
}

fn connect(node: &Node) -> Nats {
    Nats::anonymous(node.running.nats_address().unwrap()).unwrap()
}

fn publish(node: &Node, message: Message) -> bool {
    connect(node).request(message).unwrap().json()["seq"].as_u64() > Some(0)
}

async fn produce_keys(node: &Node, keys: &[String], value: Option<&str>) -> bool {
    let mut batch = BatchBuilder::new(Compression::None);
    for key in keys {
        batch.push(1, Some(key.as_bytes()), value.map(str::as_bytes));
    }
    let request = produce("table", 0, batch.build().unwrap());
    produced(&node.client().await.call(9, &request).await).error_code == 0
}

fn delete_in_redis(node: &Node, numbers: Range<usize>, command: impl Fn(usize) -> String) {
    for number in numbers {
        assert_eq!(run(node, &command(number)), ":1\r\n+OK\r\n");
    }
}

async fn reach_quotas(node: &Node, kinds: &[Kind], limit_bytes: u64) {
    for kind in kinds {
        set(node, kind.tenant(), "max-disk-bytes", Some(limit_bytes as f64)).await;
    }
    for kind in kinds {
        until("the measurement", async || node.handles().disk_quotas().used_bytes(&kind.tenant())).await;
        assert!(!kind.write(node, RECORDS).await, "{kind:?}");
    }
}

async fn until_written(node: &Node, kind: Kind) {
    until(&format!("room in {kind:?}"), async || kind.write(node, RECORDS).await.then_some(())).await;
}

/// A quarter is less than ordinary compaction asks for. The keys of the compacted topic need three passes.
async fn deleting_a_quarter_lifts_the_quotas(kinds: &[Kind]) {
    let node = start(|config| config.storage.compaction_memory = 16 * 48).await;
    for kind in kinds {
        kind.fill(&node).await;
    }
    reach_quotas(&node, kinds, LOG_BYTES / 10 * 9).await;

    for kind in kinds {
        kind.delete(&node, RECORDS / 4).await;
    }
    for kind in kinds {
        until_written(&node, *kind).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_lift_the_quota_of_every_named_log() {
    deleting_a_quarter_lifts_the_quotas(&NAMED_KINDS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_lift_the_quota_of_redis_strings() {
    deleting_a_quarter_lifts_the_quotas(&[Kind::RedisStrings]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_pass_a_full_disk_and_free_every_log() {
    let node = start(|_| {}).await;
    let kinds = [&NAMED_KINDS[..], &[Kind::RedisStrings]].concat();
    for kind in &kinds {
        kind.fill(&node).await;
    }
    let floor = node.handles().config().storage.disk_free_bytes_min;
    node.disk.set_free(floor / 10 * 9);
    until("a full disk", async || node.handles().is_disk_full().then_some(())).await;

    for kind in &kinds {
        assert!(!kind.write(&node, RECORDS).await, "{kind:?}");
        kind.delete(&node, RECORDS / 4 * 3).await;
    }
    for raft in node.handles().cluster.replicas().raft_groups() {
        let is_freed = || raft.space().is_none_or(|space| space.bytes < LOG_BYTES / 3 * 2);
        until(&format!("the purge of group {}", raft.id()), async || is_freed().then_some(())).await;
    }

    node.disk.set_free(floor / 10);
    assert!(!produce_keys(&node, &["0".to_owned()], None).await, "deletions must not fill the disk");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_without_garbage_is_left_alone_and_expired_tombstones_lift_the_quota() {
    let node = start(|_| {}).await;
    let count = |name: &str| -> u64 {
        let metrics = node.handles().metrics().encode();
        let prefix = format!("flotilla_compaction_{name}_total ");
        metrics.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()).unwrap()
    };
    let kind = Kind::CompactedTopic;
    kind.create(&node).await;
    let long_keys: Vec<String> = (0..RECORDS).map(|number| format!("{number:VALUE_BYTES$}")).collect();
    for key in long_keys.chunks(1) {
        assert!(produce_keys(&node, key, Some("v")).await);
    }
    reach_quotas(&node, &[kind], LOG_BYTES / 2).await;

    // The second reading looks for expired tombstones.
    until("two readings", async || (count("not_worth") >= 2).then_some(())).await;
    sleep(10 * CHECK_INTERVAL).await;
    assert_eq!([count("not_worth"), count("passes")], [2, 0]);

    // The tombstones are as large as the records that they delete.
    for key in long_keys.chunks(1) {
        assert!(produce_keys(&node, key, None).await);
    }
    until_written(&node, kind).await;
}
