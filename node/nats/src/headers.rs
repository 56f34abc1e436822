//! The headers with which a stored record reaches a NATS client.
//! Invariants: what a NATS client has published arrives as it would from nats-server. Of any other record, what the
//! subject and the block cannot carry unchanged arrives in the envelope.
use std::mem::take;

use node_base::message::nats::is_published;
use node_base::message::{DEAD_LETTER_PREFIX, ENVELOPE, REDIS_VALUE, ROUTING_KEY, envelope};
use node_delivery::StreamEntry;
use node_queues::subjects::is_requester;
use wire::kafka::batch::Record;
use wire::nats::Headers;

/// Clients take a message with this header for the server's status, and fail at it.
const STATUS: &[u8] = b"Status";

/// `subject` is the one that the client gets. `own` names the headers that the server adds, and that clients trust.
pub fn headers_of(entry: &StreamEntry, subject: &str, own: &[&str]) -> Headers {
    published(entry, subject).unwrap_or_else(|| converted(&entry.record, subject, own))
}

/// The lines that a NATS client has published. `None` for any other record, and if the lines are unsafe to send.
fn published(entry: &StreamEntry, subject: &str) -> Option<Headers> {
    let record = &entry.record;
    if !is_published(&entry.batch, record) || !is_key_shown(record, subject) {
        return None;
    }

    let mut block = Headers::default();
    for header in record.headers.clone() {
        let name = &header.key[..];
        let value = header.value.as_deref();
        // A dead letter names its consumer group, whose name a client of another protocol may have chosen.
        let is_added = name.starts_with(DEAD_LETTER_PREFIX.as_bytes());
        if is_requester(name, value) || (is_added && !Headers::can_carry(name, value.unwrap_or_default())) {
            return None;
        }
        block = block.with_line(name, value);
    }
    Some(block)
}

fn converted(record: &Record, subject: &str, own: &[&str]) -> Headers {
    let mut may_name_value = record.key.is_none() && record.value.is_some();

    let mut block = Headers::default();
    let is_whole = envelope::show_headers(record, |header| {
        let name = &header.key[..];
        let value = header.value.as_deref().unwrap_or_default();
        if name == REDIS_VALUE && header.value.is_some() && take(&mut may_name_value) {
            return true;
        }

        let is_own = is_requester(name, None) || own.iter().any(|own| name.eq_ignore_ascii_case(own.as_bytes()));
        if is_own || name == STATUS || name == ENVELOPE || !Headers::can_carry(name, value) {
            return false;
        }
        block = take(&mut block).with(name, value);
        // Many clients decode a value as text, and drop the blanks around it.
        let is_blank = |end: Option<&u8>| matches!(end, Some(b' ' | b'\t'..=b'\r'));
        let is_padded = is_blank(value.first()) || is_blank(value.last());
        header.value.is_some() && !is_padded && str::from_utf8(value).is_ok()
    });
    if is_whole && is_key_shown(record, subject) { block } else { block.with(ENVELOPE, envelope::text(record)) }
}

/// Whether the subject is the record's key, or else its routing key, if it has either.
fn is_key_shown(record: &Record, subject: &str) -> bool {
    if let Some(key) = &record.key {
        return &key[..] == subject.as_bytes();
    }
    let routing_key = record.headers.clone().find(|header| header.key == ROUTING_KEY).and_then(|header| header.value);
    routing_key.is_none_or(|key| key.is_empty() || &key[..] == subject.as_bytes())
}

#[cfg(test)]
mod tests {
    use model::stream::{Id, Position};
    use node_base::message::nats::record_headers;
    use node_base::message::{EXCHANGE, PROPERTIES, marked, record};
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use wire::compression::Compression;
    use wire::kafka::batch::BatchBuilder;

    use super::*;

    const NAMES: &[u8] = b"|a|A|a b| a|a\t|\0|\xff|\xc3\xbc|Status|Nats-Subject|amqp.exchange|amqp.bcc|\
        amqp.properties|redis.value|flotilla.envelope";
    /// What follows a name in its line.
    const RESTS: &[u8] = b"|: |: 1|:  1 |: \t|: a: b|: a\rb|: \0\0|: \xff\xfe|: Nats-Request-Info";

    /// The block that a consumer gets for a record that a node has built, with the key `jobs`.
    fn delivered(headers: &[(&[u8], Option<&[u8]>)]) -> String {
        let mut batch = marked(BatchBuilder::new(Compression::None));
        batch.push_with_headers(0, Some(b"jobs"), Some(b"body"), headers);
        let batch = batch.build().unwrap();
        let position = Position { offset: 0, id: Id { ms: 0, seq: 1 } };
        let entry = StreamEntry { position, record: record(&batch, 0).unwrap(), batch };
        headers_of(&entry, "jobs", &["Nats-Subject"]).build().escape_ascii().to_string()
    }

    #[test]
    fn random_published_headers_arrive_byte_for_byte() {
        let mut random = StdRng::seed_from_u64(1);
        let names: Vec<&[u8]> = NAMES.split(|byte| *byte == b'|').collect();
        let rests: Vec<&[u8]> = RESTS.split(|byte| *byte == b'|').collect();
        for round in 0..2_000 {
            let mut block = b"NATS/1.0\r\n".to_vec();
            for _ in 0..=round % 5 {
                let name = *names.choose(&mut random).unwrap();
                let rest = *rests.choose(&mut random).unwrap();
                block.extend_from_slice(name);
                // The headers `Nats-*` lose their padding.
                block.extend_from_slice(if name.starts_with(b"Nats-") { &b": 1"[..] } else { rest });
                block.extend_from_slice(b"\r\n");
            }
            block.extend_from_slice(b"\r\n");
            assert_eq!(delivered(&record_headers(&block)), block.escape_ascii().to_string());
        }
    }

    #[test]
    fn text_of_another_protocol_stays_in_the_envelope() {
        let amqp = [(EXCHANGE, Some(&b""[..])), (ROUTING_KEY, Some(&b"jobs"[..])), (PROPERTIES, Some(&b"\0\0"[..]))];
        let group = (&b"__dlq.errors.group"[..], Some(&b"a\rodd"[..]));
        let requester = (&b"nats-request-info"[..], Some(&b"odd"[..]));
        let blank = (&b"odd name"[..], Some(&b"1"[..]));
        for headers in [vec![group], vec![requester], vec![amqp[0], amqp[1], amqp[2], blank]] {
            let block = delivered(&headers);
            assert!(block.starts_with(r"NATS/1.0\r\nflotilla.envelope: "), "{block}");
            assert_eq!(block.matches(r"\r").count(), 3, "{block}");
        }
    }
}
