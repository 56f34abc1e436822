//! Any bytes, as names, keys, subjects and headers, leave each encoder as exactly one frame, or not at all.
//! The parsers here share no code with the codecs, and fail at whatever a protocol does not allow.

use bytes::BytesMut;

use crate::amqp::method::{basic, channel};
use crate::amqp::{ContentHeader, Properties, ShortStr, TableBuilder, Value, frame};
use crate::bound::generate::Random;
use crate::compression::Compression;
use crate::kafka::batch::BatchBuilder;
use crate::kafka::messages::{self, ListGroupsResponse, list_groups::ListedGroup};
use crate::nats::{Headers, Message, error_line, info_line};
use crate::resp::{Protocol, Reply};

const CASES: u64 = 2_000;
const FRAME_BYTES: usize = 1 << 16;
const BLANKS: &[u8] = b" \t\n\x0b\x0c\r";
/// What means something to one of the protocols, with `|` between.
const PIECES: &[u8] = b"\r\n|\r\n\r\n|\r|\n| |\t|\x0b|\x0c|\0|.|*|>|:|'|\xce|\xc3\xbc|PING|+OK|$5|name";

fn any_bytes(random: &mut Random) -> Vec<u8> {
    let pieces: Vec<&[u8]> = PIECES.split(|byte| *byte == b'|').collect();
    let mut bytes = Vec::new();
    for _ in 0..random.below(6) {
        match random.below(2) {
            0 => bytes.push(random.next() as u8),
            _ => bytes.extend_from_slice(pieces[random.below(pieces.len() as u64) as usize]),
        }
    }

    // Around the lengths at which a prefix of one byte, or a signed one of two, overflows.
    match random.below(40) {
        0..4 => bytes.resize(254 + random.below(4) as usize, b'x'),
        4 => bytes.resize(32_766 + random.below(4) as usize, b'x'),
        _ => {}
    }
    bytes
}

/// The same cases in every run.
fn cases<const N: usize>() -> impl Iterator<Item = [Vec<u8>; N]> {
    let mut random = Random(1);
    (0..CASES).map(move |_| std::array::from_fn(|_| any_bytes(&mut random)))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn decimal(digits: &[u8]) -> usize {
    assert!(digits.iter().all(u8::is_ascii_digit), "{}", digits.escape_ascii());
    text(digits).parse().unwrap()
}

struct Parser<'a>(&'a [u8]);

impl<'a> Parser<'a> {
    fn take(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(count);
        self.0 = rest;
        taken
    }

    fn literal(&mut self, bytes: &[u8]) {
        assert_eq!(self.take(bytes.len()), bytes);
    }

    /// The first CR or LF must begin the line's end.
    fn line(&mut self) -> &'a [u8] {
        let length = self.0.iter().position(|byte| b"\r\n".contains(byte)).unwrap();
        let line = self.take(length);
        self.literal(b"\r\n");
        line
    }

    /// The bytes behind a big-endian length of `width` bytes.
    fn sized(&mut self, width: usize) -> &'a [u8] {
        let length = self.take(width).iter().fold(0_usize, |number, byte| number * 256 + usize::from(*byte));
        self.take(length)
    }

    /// The bytes behind a length in Kafka's zigzag varint.
    fn varint_sized(&mut self) -> &'a [u8] {
        let width = self.0.iter().position(|byte| *byte < 0x80).unwrap() + 1;
        let zigzag = self.take(width).iter().rfold(0_usize, |number, byte| number * 128 + usize::from(byte & 0x7f));
        assert_eq!(zigzag & 1, 0, "a length field is negative");
        self.take(zigzag / 2)
    }

    /// The bytes behind a line of RESP with their length.
    fn counted(&mut self, kind: u8) -> &'a [u8] {
        self.literal(&[kind]);
        let length = decimal(self.line());
        let bytes = self.take(length);
        self.literal(b"\r\n");
        bytes
    }

    /// The payload of an AMQP frame on channel 1.
    fn frame(&mut self, kind: u8) -> Self {
        self.literal(&[kind, 0, 1]);
        let payload = self.sized(4);
        self.literal(b"\xce");
        Self(payload)
    }

    fn end(self) {
        assert!(self.0.is_empty(), "{} follows the frame", self.0.escape_ascii());
    }
}

/// The only line of `bytes`.
fn one_line(bytes: &[u8]) -> &[u8] {
    let mut parser = Parser(bytes);
    let line = parser.line();
    parser.end();
    line
}

#[test]
fn a_nats_message_is_one_frame() {
    for [subject, sid, reply, payload] in cases::<4>() {
        let words = [text(&subject), text(&sid), text(&reply)];
        let block = if payload.len() < 3 { Vec::new() } else { Headers::status("503").build() };
        let mut out = Vec::new();
        Message { subject: &words[0], reply: &words[2], headers: &block, payload: &payload }.put(&mut out, &words[1]);

        let mut parser = Parser(&out);
        let mut read: Vec<&[u8]> = parser.line().split(|byte| BLANKS.contains(byte)).collect();
        let bytes = decimal(read.pop().unwrap());
        let header_bytes = if read[0] == b"MSG" { 0 } else { decimal(read.pop().unwrap()) };
        assert_eq!(text(read.remove(0)), if block.is_empty() { "MSG" } else { "HMSG" });
        assert_eq!(parser.take(bytes).split_at(header_bytes), (&block[..], &payload[..]));
        parser.literal(b"\r\n");
        parser.end();

        assert_eq!(read.len(), if reply.is_empty() { 2 } else { 3 }, "{words:?}");
        for (read, given) in read.into_iter().zip(&words) {
            let is_plain = !given.is_empty() && !given.bytes().any(|byte| BLANKS.contains(&byte));
            assert!(!read.is_empty() && (!is_plain || read == given.as_bytes()), "{given:?}");
        }
    }
}

#[test]
fn a_nats_status_header_error_or_info_is_one_line() {
    for [status, name, value] in cases::<3>() {
        let block = Headers::status(&text(&status)).with(&name, &value).build();
        let mut parser = Parser(&block);
        assert!(parser.line().starts_with(b"NATS/1.0 "));
        if !name.is_empty() && name.iter().all(|byte| matches!(byte, b'!'..=b'9' | b';'..=b'~')) {
            parser.literal(&name);
            parser.literal(b": ");
            assert_eq!(parser.line() == value, Headers::can_carry(&name, &value));
        }
        parser.literal(b"\r\n");
        parser.end();

        assert!(one_line(error_line(&text(&status)).as_bytes()).starts_with(b"-ERR '"));
        assert!(one_line(info_line(&text(&status)).as_bytes()).starts_with(b"INFO "));
    }
}

#[test]
fn a_redis_reply_is_one_frame() {
    for [error, key, lines] in cases::<3>() {
        let bulk = Reply::Bulk(key.clone().into());
        let reply = Reply::Array(vec![Reply::Error(text(&error)), bulk, Reply::Text(text(&lines))]);
        for (protocol, kind, format) in [(Protocol::Resp2, b'$', ""), (Protocol::Resp3, b'=', "txt:")] {
            let mut out = Vec::new();
            reply.put(&mut out, protocol);

            let mut parser = Parser(&out);
            parser.literal(b"*3\r\n-");
            assert_eq!(parser.line().len(), text(&error).len());
            assert_eq!(parser.counted(b'$'), key);
            assert_eq!(text(parser.counted(kind)), format!("{format}{}", text(&lines)));
            parser.end();
        }
    }
}

#[test]
fn an_amqp_method_is_one_frame() {
    for [why, key] in cases::<2>() {
        let mut out = BytesMut::new();
        let close = channel::Close { reply_text: ShortStr::shortened(&text(&why)), ..Default::default() };
        frame::put_method(&mut out, 1, &close.into(), FRAME_BYTES).unwrap();
        if let Ok(routing_key) = ShortStr::new(key.clone()) {
            let deliver = basic::Deliver { routing_key, ..Default::default() };
            frame::put_method(&mut out, 1, &deliver.into(), FRAME_BYTES).unwrap();
        }

        let mut parser = Parser(&out);
        let mut close = parser.frame(1);
        close.literal(&[0, 20, 0, 40, 0, 0]);
        assert!(text(&why).starts_with(str::from_utf8(close.sized(1)).unwrap()));
        close.literal(&[0; 4]);
        close.end();
        if key.len() <= 255 {
            let mut deliver = parser.frame(1);
            deliver.literal(&[0, 60, 0, 60]);
            deliver.literal(&[0; 11]);
            assert_eq!(deliver.sized(1), key);
            deliver.end();
        }
        parser.end();
    }
}

#[test]
fn an_amqp_table_is_one_frame() {
    for [name, value] in cases::<2>() {
        let table = TableBuilder::default().put(&name, &Value::Str(value.clone().into())).build();
        assert_eq!(table.is_ok(), name.len() <= 255);
        let Ok(table) = table else { continue };
        let properties = Properties { headers: Some(table), ..Properties::default() }.to_raw();
        let mut out = BytesMut::new();
        frame::put_header(&mut out, 1, &ContentHeader { body_bytes: 0, properties }, FRAME_BYTES).unwrap();

        let mut parser = Parser(&out);
        let mut header = parser.frame(2);
        parser.end();
        header.literal(&[0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x20, 0]);
        let mut table = Parser(header.sized(4));
        header.end();
        assert_eq!(table.sized(1), name);
        table.literal(b"S");
        assert_eq!(table.sized(4), value);
        table.end();
    }
}

#[test]
fn a_kafka_response_is_one_frame() {
    for [name] in cases::<1>() {
        let name = text(&name);
        let groups = vec![ListedGroup { group_id: name.clone().into(), ..Default::default() }];
        let encoded = messages::encode_response(7, 0, &ListGroupsResponse { groups, ..Default::default() });
        assert_eq!(encoded.is_ok(), name.len() <= 32_767);
        let Ok(out) = encoded else { continue };

        let mut parser = Parser(&out);
        let mut response = Parser(parser.sized(4));
        parser.end();
        response.literal(&[0, 0, 0, 7, 0, 0, 0, 0, 0, 1]);
        assert_eq!(response.sized(2), name.as_bytes());
        response.literal(&[0, 0]);
        response.end();
    }
}

#[test]
fn a_kafka_record_is_one_batch() {
    for [key, value, name, header] in cases::<4>() {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push_with_headers(0, Some(&key[..]), Some(&value[..]), &[(&name[..], Some(&header[..]))]);
        let out = builder.build().unwrap();

        let mut parser = Parser(&out[8..]);
        let mut batch = Parser(parser.sized(4));
        parser.end();
        assert!(batch.take(49).ends_with(&[0, 0, 0, 1]), "the header counts one record");
        let mut record = Parser(batch.varint_sized());
        batch.end();
        record.literal(&[0; 3]);
        assert_eq!([record.varint_sized(), record.varint_sized()], [&key[..], &value[..]]);
        record.literal(&[2]);
        assert_eq!([record.varint_sized(), record.varint_sized()], [&name[..], &header[..]]);
        record.end();
    }
}
