//! What a stream has removed, no other protocol reads. The Redis client blocks the test's own thread.
use std::sync::Arc;

use node::access::Permit;
use node::config::Extras;
use wire::amqp::Value;
use wire::amqp::method::basic;
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder, read_batches};
use wire::kafka::messages::FetchRequest;

use super::fetch::{TOPIC, fetch, list, only, records};
use crate::amqp::frames::{Frames, listening, rules, short};
use crate::support::client::Client;
use crate::support::free_address;
use crate::support::node::{Node, produce, produced, start_with_extras};
use crate::unsent::redis::run;

const BATCH_RECORDS: i64 = 5;

/// A Redis stream that a Kafka producer has filled with compressed batches. Each value is the record's offset.
pub struct Stream {
    pub node: Node,
    client: Client,
    /// The timestamp of each record.
    times: Vec<i64>,
}

impl Stream {
    pub async fn start(batch_count: i64) -> Self {
        let mut extras = Extras::default();
        extras.redis.bind = Some(free_address());
        let node = start_with_extras(extras, listening).await;
        assert!(run(&node, &format!("XGROUP CREATE {TOPIC} workers 0 MKSTREAM")).starts_with("+OK"));

        let mut client = node.client().await;
        for base in (0..batch_count).map(|number| number * BATCH_RECORDS) {
            let mut builder = BatchBuilder::new(Compression::Gzip);
            for offset in base..base + BATCH_RECORDS {
                builder.push(1, None, Some(offset.to_string().as_bytes()));
            }
            assert_eq!(produced(&client.call(9, &produce(TOPIC, 0, builder.build().unwrap())).await).error_code, 0);
        }

        let mut stream = Self { node, client, times: Vec::new() };
        for batch in stream.batches(&fetch(0)).await {
            stream.times.extend(batch.records(1 << 20).unwrap().map(|record| record.unwrap().timestamp_ms));
        }
        stream
    }

    pub fn delete(&self, offsets: impl IntoIterator<Item = usize>) {
        let ids = Vec::from_iter(offsets.into_iter().map(|offset| format!("{}-{}", self.times[offset], offset + 1)));
        let reply = run(&self.node, &format!("XDEL {TOPIC} {}", ids.join(" ")));
        assert!(reply.starts_with(&format!(":{}\r\n", ids.len())), "{reply}");
    }

    async fn batches(&mut self, request: &FetchRequest) -> Vec<Batch> {
        let response = self.client.call(12, request).await;
        assert_eq!(only(&response).error_code, 0);
        read_batches(only(&response).records.clone().unwrap_or_default()).map(Result::unwrap).collect()
    }

    async fn offsets(&mut self, request: &FetchRequest) -> Vec<i64> {
        let found = records(only(&self.client.call(12, request).await));
        assert!(found.iter().all(|(offset, value)| offset.to_string() == *value), "{found:?}");
        found.into_iter().map(|(offset, _)| offset).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_has_no_removed_record_and_reaches_the_end() {
    let mut stream = Stream::start(5).await;
    stream.delete([0, 2, 4].into_iter().chain(5..15).chain(19..25));

    for isolation_level in [0, 1] {
        let request = |offset| FetchRequest { isolation_level, ..fetch(offset) };
        assert_eq!(stream.offsets(&request(1)).await, [1, 3, 15, 16, 17, 18]);
        assert_eq!(stream.offsets(&FetchRequest { max_bytes: 1, ..request(4) }).await, [15, 16, 17, 18]);

        let rebuilt = *stream.batches(&request(1)).await[0].header();
        assert_eq!((rebuilt.base_offset, rebuilt.last_offset(), rebuilt.compression()), (0, 4, Ok(Compression::Gzip)));
        for offset in [19, 24] {
            let batches = stream.batches(&request(offset)).await;
            let [gap] = batches.as_slice() else { panic!("one batch, not {batches:?}") };
            let gap = gap.header();
            assert_eq!((gap.is_control(), gap.base_offset, gap.last_offset()), (true, offset - 1, 24));
            assert_eq!(gap.leader_epoch, rebuilt.leader_epoch);
        }
        assert!(stream.batches(&request(25)).await.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_inside_a_batch_hides_the_records_before_the_start() {
    let mut stream = Stream::start(1).await;
    assert!(run(&stream.node, &format!("XTRIM {TOPIC} MAXLEN 2")).starts_with(":3\r\n"));
    assert_eq!(stream.offsets(&fetch(3)).await, [3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lookups_by_time_and_by_offset_find_no_removed_record() {
    let mut stream = Stream::start(3).await;
    let kept = [0_i64, 6];
    stream.delete((1..6).chain(7..15));

    // Several batches may have the same timestamp.
    let first_at = |time: i64| kept.into_iter().find(|offset| stream.times[*offset as usize] >= time).unwrap_or(-1);
    let (second, third) = (stream.times[5], stream.times[10]);
    for (timestamp, offset) in [(second, first_at(second)), (third, first_at(third)), (-3, first_at(second))] {
        let found = list(&mut stream.client, timestamp).await;
        assert_eq!((found.error_code, found.offset), (0, offset), "at {timestamp}");
    }

    let handles = stream.node.handles();
    let topic = Permit::node(Arc::clone(handles.image().topic(TOPIC).unwrap()));
    for offset in 0..15 {
        assert_eq!(handles.log.record(&topic, 0, offset).await.is_ok(), kept.contains(&offset), "{offset}");
        assert_eq!(handles.log.value(&topic, 0, offset, 0, 10).await.is_ok(), kept.contains(&offset), "{offset}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_amqp_consumer_misses_what_is_removed_while_it_has_no_credit() {
    let stream = Stream::start(1).await;
    let mut consumer = Frames::channel(&stream.node).await;
    consumer.ask(1, basic::Qos { prefetch_count: 1, ..Default::default() }).await;
    let arguments = rules(&[("x-stream-offset", Value::text("first"))]);
    consumer.ask(1, basic::Consume { queue: short(TOPIC), arguments, ..Default::default() }).await;
    let (delivery_tag, _, first) = consumer.delivery().await;
    assert_eq!(first.body, "0");

    stream.delete([1, 2]);
    consumer.send(1, basic::Ack { delivery_tag, multiple: false }).await;
    let (delivery_tag, _, second) = consumer.delivery().await;
    assert_eq!(second.body, "3");

    consumer.send(1, basic::Ack { delivery_tag, multiple: false }).await;
    assert_eq!(consumer.delivery().await.2.body, "4");
}
