//! What a produce request costs on its way through `wire`, part by part: `cargo bench -p wire`.
#![allow(clippy::disallowed_methods, reason = "measures real time")]

use bytes::Bytes;
use divan::{Bencher, counter::BytesCount};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder, split_batches};
use wire::kafka::messages::produce::{PartitionProduceData, TopicProduceData, TopicProduceResponse};
use wire::kafka::messages::{self, ProduceRequest, ProduceResponse};
use wire::kafka::{Str, frame};

const VERSION: i16 = 12;
/// Records of a batch, and bytes of each: one small record, one of 1 KiB, a batch of 16 KiB, one of small records.
const FORMS: [Form; 4] = [
    Form { records: 1, bytes: 100 },
    Form { records: 1, bytes: 1 << 10 },
    Form { records: 16, bytes: 1 << 10 },
    Form { records: 160, bytes: 100 },
];

#[derive(Clone, Copy, Debug)]
struct Form {
    records: usize,
    bytes: usize,
}

fn main() {
    divan::main();
}

fn batch(Form { records, bytes }: Form) -> Bytes {
    let value: Vec<u8> = (0..bytes).map(|at| at as u8).collect();
    let mut batch = BatchBuilder::new(Compression::None);
    (0..records).for_each(|_| batch.push(1, None, Some(&value)));
    batch.build().expect("a batch")
}

fn request(form: Form) -> Bytes {
    let data = PartitionProduceData { records: Some(batch(form)), ..Default::default() };
    let topic_data = vec![TopicProduceData {
        name: Str::from("topic".to_owned()),
        partition_data: vec![data],
        ..Default::default()
    }];
    let request = ProduceRequest { acks: -1, topic_data, ..Default::default() };
    messages::encode_request(VERSION, 1, Some("bench"), &request).expect("a request")
}

#[divan::bench(args = FORMS)]
fn build_batch(bencher: Bencher, form: Form) {
    bencher.counter(BytesCount::new(form.records * form.bytes)).bench(|| batch(form));
}

#[divan::bench(args = FORMS)]
fn check_batch(bencher: Bencher, form: Form) {
    let bytes = batch(form);
    bencher.counter(BytesCount::new(bytes.len())).bench(|| {
        let batches = split_batches(bytes.clone()).expect("batches");
        batches.iter().for_each(|batch| batch.check_crc().expect("whole"));
        batches
    });
}

/// The cost that checking each record adds to `check_batch`.
#[divan::bench(args = FORMS)]
fn check_records(bencher: Bencher, form: Form) {
    let batch = split_batches(batch(form)).expect("batches").remove(0);
    bencher.counter(BytesCount::new(batch.bytes().len())).bench(|| newest(&batch));
}

/// The same for a compressed batch of 64 KiB. The throughput counts decompressed bytes.
#[divan::bench(args = &Compression::ALL[1..])]
fn check_compressed_records(bencher: Bencher, codec: &Compression) {
    let batch = split_batches(text(*codec)).expect("batches").remove(0);
    bencher.counter(BytesCount::new(64usize << 10)).bench(|| newest(&batch));
}

fn newest(batch: &Batch) -> i64 {
    let mut newest = -1;
    batch.check_records(&mut (1 << 20), b"", |record| newest = newest.max(record.timestamp_ms)).expect("records");
    newest
}

/// Records of 256 bytes that look like a log's lines.
fn text(codec: Compression) -> Bytes {
    let mut batch = BatchBuilder::new(codec);
    let mut random = 1u32;
    for line in 0..256 {
        let mut value = format!("2026-01-01T00:00:00Z INFO request={line} path=/v1/orders ");
        while value.len() < 250 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            value.push_str(["status=200 ", "took=", "user=", "region=eu "][random as usize >> 30]);
            value.push_str(&(random >> 12 & 0xfff).to_string());
        }
        batch.push(line, None, Some(value.as_bytes()));
    }
    batch.build().expect("a batch")
}

#[divan::bench(args = FORMS)]
fn patch_header(bencher: Bencher, form: Form) {
    let batch = split_batches(batch(form)).expect("batches").remove(0);
    bencher.bench(|| batch.patch_header(divan::black_box(7), 3));
}

#[divan::bench(args = FORMS)]
fn decode_request(bencher: Bencher, form: Form) {
    let bytes = request(form);
    bencher.counter(BytesCount::new(bytes.len())).bench(|| {
        let mut buffer = bytes::BytesMut::from(&bytes[..]);
        let frame = frame::next_request(&mut buffer, usize::MAX).expect("a frame").expect("whole");
        let request = frame::parse_request(frame).expect("a header");
        messages::decode_request::<ProduceRequest>(VERSION, request.body).expect("a body")
    });
}

#[divan::bench]
fn encode_response(bencher: Bencher) {
    let topic = TopicProduceResponse {
        name: Str::from("topic".to_owned()),
        partition_responses: vec![Default::default()],
        ..Default::default()
    };
    let response = ProduceResponse { responses: vec![topic], ..Default::default() };
    bencher.bench(|| messages::encode_response(1, VERSION, &response).expect("a response"));
}
