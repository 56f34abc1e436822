//! Converts between the fields of an entry and a record: the fields are headers, and one may be the value instead.
//! Invariant: an entry comes back with the fields that it was added with, in their order.
use bytes::Bytes;
use model::stream::Id;
use node_base::message::{REDIS_VALUE, RESERVED, envelope};
use node_delivery::StreamEntry;
use wire::Decimal;
use wire::resp::{Protocol, Reply, put_array, put_bulk, put_joined_bulk};

pub struct Parts<'a> {
    pub value: Option<&'a [u8]>,
    pub headers: Vec<(&'a [u8], Option<&'a [u8]>)>,
}

/// `fields` are names and values in turn. `value_field` is the topic's config. The header `REDIS_VALUE` takes
/// the place of the field that becomes the value.
pub fn to_parts<'a>(fields: &'a [Bytes], value_field: &str) -> Parts<'a> {
    let mut headers: Vec<_> = fields.as_chunks().0.iter().map(|[name, value]| (&name[..], Some(&value[..]))).collect();
    let place = match value_field {
        // Such names have a meaning in a record with a value.
        _ if headers.iter().any(|(name, _)| *name == REDIS_VALUE || name.starts_with(RESERVED)) => None,
        "" => (headers.len() == 1).then_some(0),
        wanted => headers.iter().position(|(name, _)| *name == wanted.as_bytes()),
    };

    let value = place.and_then(|place| {
        let (name, value) = headers[place];
        headers[place] = (REDIS_VALUE, Some(name));
        value
    });
    Parts { value, headers }
}

/// Writes the id and the fields, and then the `figures` that XREADGROUP adds with CLAIM.
pub fn put(out: &mut Vec<u8>, entry: &StreamEntry, figures: &[Reply]) {
    put_array(out, 2 + figures.len());
    let Id { ms, seq } = entry.position.id;
    put_joined_bulk(out, &[Decimal::of(ms).as_bytes(), b"-", Decimal::of(seq).as_bytes()]);

    let start = out.len();
    let mut count = 0;
    envelope::for_redis(&entry.record, |name, value| {
        put_bulk(out, name);
        put_bulk(out, value);
        count += 2;
    });

    // The count precedes the fields.
    let fields_bytes = out.len() - start;
    put_array(out, count);
    out[start..].rotate_left(fields_bytes);
    for figure in figures {
        figure.put(out, Protocol::Resp2);
    }
}

pub fn reply(entry: &StreamEntry) -> Reply {
    let mut out = Vec::new();
    put(&mut out, entry, &[]);
    Reply::Encoded(out)
}

pub fn id_reply(id: Id) -> Reply {
    id.to_string().into()
}

/// Encoded entries, which keep no batch in memory.
#[derive(Default)]
pub struct Entries {
    pub count: usize,
    pub bytes: Vec<u8>,
}

impl Entries {
    pub fn of(entries: &[StreamEntry]) -> Self {
        let mut all = Self::default();
        all.extend(entries);
        all
    }

    pub fn extend(&mut self, entries: &[StreamEntry]) {
        self.count += entries.len();
        for entry in entries {
            put(&mut self.bytes, entry, &[]);
        }
    }

    pub fn into_array(mut self) -> Reply {
        let mut out = Vec::with_capacity(16 + self.bytes.len());
        put_array(&mut out, self.count);
        out.append(&mut self.bytes);
        Reply::Encoded(out)
    }
}

#[cfg(test)]
mod tests {
    use node_base::message::record;
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use wire::compression::Compression;
    use wire::kafka::batch::BatchBuilder;

    use super::*;
    use crate::words::split;

    fn fields(key: Option<&[u8]>, parts: &Parts<'_>) -> String {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push_with_headers(0, key, parts.value, &parts.headers);
        let mut fields = Vec::new();
        envelope::for_redis(&record(&batch.build().unwrap(), 0).unwrap(), |name, value| {
            fields.push(format!("{} {}", name.escape_ascii(), value.escape_ascii()));
        });
        fields.join(" ")
    }

    #[test]
    fn fields_come_back_as_they_were_added_whichever_is_the_value() {
        for (line, value_field, value) in [
            ("data 1", "", Some("1")),
            ("a 1 a 2", "", None),
            ("a 1 payload 2 payload 3", "payload", Some("2")),
            ("a 1", "payload", None),
            ("redis.value 1 payload 2", "payload", None),
            ("amqp.exchange 1", "", None),
        ] {
            let words = split(line);
            let parts = to_parts(&words, value_field);
            assert_eq!(parts.value, value.map(str::as_bytes), "{line}");
            assert_eq!(fields(None, &parts), line);
        }
    }

    #[test]
    fn random_fields_come_back_as_they_were_added() {
        let words = b"|a|A|a b|\r\n|\xff|\0\0|value|key|payload|redis.value|amqp.bcc|amqp.properties|flotilla.envelope";
        let words: Vec<Bytes> = words.split(|byte| *byte == b'|').map(Bytes::copy_from_slice).collect();
        let mut random = StdRng::seed_from_u64(1);
        for round in 0..2_000 {
            let count = 2 * (1 + round % 4);
            let added: Vec<Bytes> = (0..count).map(|_| words.choose(&mut random).unwrap().clone()).collect();
            let line: Vec<_> = added.iter().map(|word| word.escape_ascii().to_string()).collect();
            for value_field in ["", "payload", "flotilla.envelope"] {
                assert_eq!(fields(None, &to_parts(&added, value_field)), line.join(" "), "{value_field}");
            }
        }
    }

    #[test]
    fn a_record_of_another_protocol_shows_its_value_its_key_and_its_own_headers() {
        let headers: Vec<(&[u8], Option<&[u8]>)> =
            vec![(b"amqp.exchange", Some(b"x")), (b"amqp.properties", Some(b"\0\0")), (b"trace", Some(b"t"))];
        assert_eq!(fields(Some(b"k"), &Parts { value: Some(b"v"), headers }), "value v key k trace t");

        let empty = Parts { value: None, headers: Vec::new() };
        assert_eq!(fields(Some(b"k"), &empty), "key k");
        assert_eq!(fields(None, &empty), "value ");
    }
}
