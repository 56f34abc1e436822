//! What each fuzz target does with its bytes. The targets and `tests/codecs/seeds.rs` both include this file.
//! Invariant: no input panics; what decodes encodes, and decodes again to the same.

use bytes::{Bytes, BytesMut};
use wire::amqp;
use wire::compression::Compression;
use wire::kafka::messages::{AnyRequest, AnyResponse};
use wire::kafka::{ApiKey, batch, frame, produce_legacy};
use wire::resp;
use wire::sasl::{Bearer, Hash, Keys, Plain, scram};

/// Cap of every decompression here.
pub const DECOMPRESSED_BYTES_MAX: usize = 1 << 20;

/// Bytes as a connection receives them: frames, headers, bodies.
pub fn request(bytes: &[u8]) {
    let mut buf = BytesMut::from(bytes);
    while let Ok(Some(frame)) = frame::next_request(&mut buf, frame::MAX_FRAME_BYTES) {
        let _ = produce_legacy::reject(frame.clone());
        let Ok(request) = frame::parse_request(frame) else { continue };
        let Ok(body) = AnyRequest::decode(request.api, request.version, request.body) else { continue };
        let written = body.encode(request.version, 1, None).expect("a decoded request encodes");
        let mut buf = BytesMut::from(&written[..]);
        let frame = frame::next_request(&mut buf, frame::MAX_FRAME_BYTES).unwrap().expect("a whole frame");
        let again = frame::parse_request(frame).expect("our own header");
        let again = AnyRequest::decode(again.api, again.version, again.body).expect("our own body");
        // Compared as bytes, since a quota that is not a number differs from itself.
        assert_eq!(again.encode(request.version, 1, None).expect("our own request"), written);
    }
}

/// API key, version, response frame.
pub fn response(bytes: &[u8]) {
    let [key, version, frame @ ..] = bytes else { return };
    let (Some(api), version) = (ApiKey::from_i16(i16::from(*key)), i16::from(*version)) else { return };
    if !api.api().serves(version) {
        return;
    }
    if let Ok((id, body)) = AnyResponse::decode(api, version, Bytes::copy_from_slice(frame)) {
        let written = body.encode(version, id).expect("a decoded response encodes");
        let (id, again) = AnyResponse::decode(api, version, written.slice(4..)).expect("our own bytes");
        assert_eq!(again.encode(version, id).expect("our own response"), written);
    }
}

/// The records field of a request or response.
pub fn batches(bytes: &[u8]) {
    let field = Bytes::copy_from_slice(bytes);
    let _ = batch::split_batches(field.clone());
    for batch in batch::read_batches(field.clone()).flatten() {
        read_records(&batch);
    }
    // Past the CRC, which a fuzzer cannot guess.
    if let Ok(batch) = batch::Batch::take(&mut field.clone()) {
        assert_eq!(batch.patch_header(batch.header().base_offset, batch.header().leader_epoch)[..], bytes[..61]);
        read_records(&batch);
    }
}

/// What passes the check is read whole, at the offsets 0 to n-1.
fn read_records(batch: &batch::Batch) {
    let mut count = 0;
    let mut keys = 0;
    let mut newest = i64::MIN;
    let checked = batch.check_records(&mut DECOMPRESSED_BYTES_MAX.clone(), b"name", |record| {
        count += 1;
        keys += usize::from(record.has_key);
        newest = newest.max(record.timestamp_ms);
    });
    if checked.is_ok() {
        let batch = batch.with_create_time(newest);
        assert!(batch.check_crc().is_ok());
        let records = batch
            .records(DECOMPRESSED_BYTES_MAX)
            .expect("the batch was decompressed")
            .map(|record| record.expect("the record was checked"));
        let base = batch.header().base_offset;
        for (place, record) in (0..).zip(records) {
            assert_eq!(record.offset, base.wrapping_add(place));
            assert!(record.timestamp_ms <= newest);
            count -= 1;
            keys -= usize::from(record.key.is_some());
        }
        assert_eq!((count, keys), (0, 0));
    }
    let Ok(records) = batch.records(DECOMPRESSED_BYTES_MAX) else { return };
    for record in records.flatten() {
        assert_eq!(record.headers.len(), record.headers.count());
    }
}

/// Codec, compressed bytes.
pub fn decompress(bytes: &[u8]) {
    let [codec, packed @ ..] = bytes else { return };
    let Some(codec) = Compression::from_attributes(i16::from(*codec)) else { return };
    if let Ok(plain) = codec.decompress(packed, DECOMPRESSED_BYTES_MAX) {
        assert!(plain.len() <= DECOMPRESSED_BYTES_MAX);
        let again = codec.compress(&plain).expect("compressible");
        assert_eq!(codec.decompress(&again, plain.len()).expect("our own bytes"), plain);
    }
}

/// One SASL message, as each step of each mechanism would read it. No input logs in.
pub fn sasl(bytes: &[u8]) {
    if let Ok(plain) = Plain::read(bytes) {
        assert_eq!(plain.write(), bytes);
    }
    if let Ok(bearer) = Bearer::read(bytes) {
        assert!(Bearer::read(&bearer.write()).is_ok_and(|again| again == bearer));
    }
    if let Ok(greeting) = scram::Greeting::read(bytes) {
        let again = scram::Greeting::read(scram::Client::new(&greeting.name, "nonce").message.as_bytes());
        assert_eq!(again.expect("our own greeting").name, greeting.name);
    }

    let client = scram::Client::new("user", "rOprNGfwEbeRWgbNEkqO");
    let _ = client.answer(Hash::Sha256, b"pencil", bytes);
    let greeting = scram::Greeting::read(client.message.as_bytes()).expect("our own greeting");
    let challenge = greeting.challenge("%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0", b"salt", 4_096);
    assert!(challenge.check(Hash::Sha256, &Keys::of(Hash::Sha256, b"unknown"), bytes).is_err());
}

/// The first bytes of a connection, and a client's certificate.
pub fn tls(bytes: &[u8]) {
    if bytes.starts_with(&wire::tls::HANDSHAKE) {
        let is_kafka = frame::next_request(&mut BytesMut::from(bytes), frame::MAX_FRAME_BYTES);
        assert!(!matches!(is_kafka, Ok(Some(_))), "no plain client is taken for one that speaks TLS");
    }
    if let Some(certificate) = wire::tls::Certificate::read(bytes) {
        let _ = (certificate.common_name(), certificate.subject(), certificate.dns_name());
        let _ = (certificate.is_ca(), certificate.has_p521_key(), certificate.has_key(bytes));
    }
}

/// Bytes as an AMQP connection receives them: frames, methods, content headers, tables.
pub fn amqp(bytes: &[u8]) {
    let mut buf = BytesMut::from(bytes);
    let _ = amqp::frame::take_protocol_header(&mut buf);
    while let Ok(Some(frame)) = amqp::frame::next_frame(&mut buf, AMQP_FRAME_BYTES) {
        match frame.kind {
            amqp::Kind::Method => amqp_method(&frame),
            amqp::Kind::Header => amqp_header(&frame),
            amqp::Kind::Body | amqp::Kind::Heartbeat => {}
        }
    }
}

const AMQP_FRAME_BYTES: usize = 128 << 10;

fn amqp_method(frame: &amqp::Frame) {
    let Ok(method) = amqp::Method::decode(frame.payload.clone()) else { return };
    assert_eq!(amqp::Method::id_of(&frame.payload), Some(method.id()));
    if let amqp::Method::Queue(amqp::method::queue::Method::Declare(declare)) = &method {
        walk(&declare.arguments);
    }
    let mut written = BytesMut::new();
    amqp::frame::put_method(&mut written, frame.channel, &method, AMQP_FRAME_BYTES).expect("a decoded method encodes");
    let again = amqp::frame::next_frame(&mut written, AMQP_FRAME_BYTES).expect("our own frame").expect("a whole frame");
    assert_eq!(amqp::Method::decode(again.payload), Ok(method));
}

fn amqp_header(frame: &amqp::Frame) {
    let Ok(header) = amqp::ContentHeader::decode(frame.payload.clone()) else { return };
    let properties = header.properties.read();
    assert_eq!(properties.to_raw(), header.properties, "properties have one form");
    walk(&properties.headers.unwrap_or_default());
}

/// Reads every value, and writes each entry anew.
fn walk(table: &amqp::Table) {
    let mut builder = amqp::TableBuilder::default();
    for (name, value) in table.iter() {
        match &value {
            amqp::Value::Table(inner) => walk(inner),
            amqp::Value::Array(inner) => assert_eq!(inner.iter().count(), inner.iter().map(drop).count()),
            _ => {}
        }
        builder = builder.put(&*name, &value);
    }
    let again = builder.build().expect("a decoded table encodes");
    assert_eq!(again.iter().count(), table.iter().count());
}

/// A line of CLUSTER NODES: its slots can index a table of all slots.
pub fn cluster_node(bytes: &[u8]) {
    if let Some(node) = str::from_utf8(bytes).ok().and_then(resp::ClusterNode::parse) {
        assert!(node.slots.iter().all(|range| *range.start().max(range.end()) < resp::SLOTS));
    }
}

/// Bytes as a Redis connection receives them, at once and one by one: both ways give the same requests.
pub fn resp(bytes: &[u8]) {
    assert_eq!(resp_requests(bytes, bytes.len().max(1)), resp_requests(bytes, 1));
}

/// The words of all requests as they are encoded again, and the error that ends them.
fn resp_requests(bytes: &[u8], step: usize) -> (Vec<u8>, Option<resp::Error>) {
    let limits = resp::Limits { words: 1 << 16, word_bytes: 16 << 20, bytes: 17 << 20 };
    let mut decoder = resp::Decoder::default();
    let mut input = BytesMut::new();
    let mut written = Vec::new();
    for some in bytes.chunks(step) {
        input.extend_from_slice(some);
        while let Some(request) = decoder.next(&mut input, limits).transpose() {
            let words = match request {
                Ok(request) => request.words,
                Err(error) => return (written, Some(error)),
            };
            assert!(resp::Command::of(&words).map_or(0, |command| command.keys_in(&words).len()) < words.len());
            if let [.., pattern, name] = &words[..] {
                let is_literal = !pattern.iter().any(|byte| b"*?[\\".contains(byte));
                assert!(resp::Glob(pattern).is_match(name) == (pattern == name) || !is_literal);
            }

            let start = written.len();
            resp::Reply::array(words.clone()).put(&mut written, resp::Protocol::Resp2);
            let again = resp::Decoder::default().next(&mut BytesMut::from(&written[start..]), limits);
            assert_eq!(again.expect("our own request").expect("a whole request").words, words);
        }
    }
    (written, None)
}

/// Bytes as a NATS connection receives them: an operation needs all of its bytes, and its headers survive a new block.
pub fn nats(mut bytes: &[u8]) {
    use wire::nats::{Headers, Next, Operation, fields, lines, next};
    while let Ok(Next::Whole(operation, length)) = next(bytes, 1 << 20) {
        assert_eq!(next(&bytes[..length], 1 << 20), Ok(Next::Whole(operation, length)));
        assert_eq!(next(&bytes[..length - 1], 1 << 20), Ok(Next::Needs(length)));
        if let Operation::Publish(message) = operation {
            let block =
                fields(message.headers).fold(Headers::default(), |block, (name, value)| block.with(name, value));
            assert!(fields(&block.build()).count() <= fields(message.headers).count());
            let same = lines(message.headers).fold(Headers::default(), |all, (name, value)| all.with_line(name, value));
            assert!(lines(&same.build()).eq(lines(message.headers)));
            message.put(&mut Vec::new(), "1");
        }
        bytes = &bytes[length..];
    }
}
