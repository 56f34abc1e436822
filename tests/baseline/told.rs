//! Compares what clients could read in a release with what they read in this build: nothing may be missing, but fields
//! may be added. Also finds what two readings have in common.

use serde_json::Value;

/// A value is shown up to this length.
const SHOWN: usize = 200;
/// The Redis streams of client/redis_streams.py, and the offsets of the entries that it deletes with `XDEL`.
const REDIS_STREAMS: [&str; 2] = ["redis-in-log", "redis-in-snapshot"];
const DELETED_OFFSETS: [i64; 2] = [5, 6];
/// The groups of those streams, and the entries that each has yet to read.
const LAGS: [(&str, u64); 3] = [("behind", 6), ("limited", 4), ("workers", 3)];
/// The streams of client/jetstream.py whose first message is gone.
const NATS_STREAMS: [&str; 2] = ["nats-in-log", "nats-in-snapshot"];

/// A page with the lags of its Redis groups. 0.2.0 gives nil for them, since deleted entries lie ahead.
pub fn with_lags(mut page: Value) -> Value {
    for stream in REDIS_STREAMS {
        for (group, unread) in LAGS {
            if let Some(lag @ Value::Null) = page.pointer_mut(&format!("/holds/redis/{stream}/groups/{group}/lag")) {
                *lag = unread.into();
            }
        }
    }
    page
}

/// A page in which a JetStream consumer that has acknowledged nothing has the floor 0. 0.2.0 gives its start.
pub fn with_floors(mut page: Value) -> Value {
    for stream in NATS_STREAMS {
        for consumer in ["pushed", "workers"] {
            let path = format!("/holds/jetstream/{stream}/consumers/{consumer}/ack_floor");
            if let Some(floor) = page.pointer_mut(&path).filter(|floor| floor["consumer_seq"] == 0) {
                floor["stream_seq"] = 0.into();
            }
        }
    }
    page
}

/// A reading without the records that `XDEL` has deleted. Kafka's clients read those until the log is rewritten, which
/// a leader may do at any time.
pub fn without_deleted(mut reading: Value) -> Value {
    for stream in REDIS_STREAMS {
        if let Some(Value::Array(records)) = reading.pointer_mut(&format!("/topics/{stream}/partitions/0/records")) {
            records.retain(|record| !DELETED_OFFSETS.iter().any(|offset| record["offset"] == *offset));
        }
    }
    reading
}

/// Where `new` is not what `old` is. Objects may have further names; lists are the same, item by item.
pub fn lacks(old: &Value, new: &Value) -> Vec<String> {
    let mut found = Vec::new();
    compare("", old, new, &mut found);
    found
}

fn compare(path: &str, old: &Value, new: &Value, found: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (name, value) in old {
                compare_part(&format!("{path}/{name}"), value, new.get(name), found);
            }
        }
        (Value::Array(old), Value::Array(new)) => {
            if old.len() != new.len() {
                found.push(format!("{path}: {} items, now {}", old.len(), new.len()));
            }
            for (place, value) in old.iter().enumerate() {
                compare_part(&format!("{path}/{place}"), value, new.get(place), found);
            }
        }
        _ if old == new => {}
        _ => found.push(format!("{path}: {}, now {}", short(old), short(new))),
    }
}

fn compare_part(path: &str, old: &Value, new: Option<&Value>, found: &mut Vec<String>) {
    match new {
        Some(new) => compare(path, old, new, found),
        None => found.push(format!("{path}: {} is gone", short(old))),
    }
}

fn short(value: &Value) -> String {
    value.to_string().chars().take(SHOWN).collect()
}

/// What both readings have in common. A field that differs, such as the arrival time of a dead letter, is removed and
/// its path is added to `dropped`.
pub fn common(one: Value, other: &Value, path: &str, dropped: &mut Vec<String>) -> Value {
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => {
            let mut both = serde_json::Map::new();
            for (name, value) in one {
                let path = format!("{path}/{name}");
                match other.get(&name) {
                    Some(same) if value == *same => drop(both.insert(name, value)),
                    Some(like) if is_alike(&value, like) => {
                        drop(both.insert(name, common(value, like, &path, dropped)));
                    }
                    _ => dropped.push(path),
                }
            }
            Value::Object(both)
        }
        (Value::Array(one), Value::Array(other)) => {
            let parts = one.into_iter().zip(other).enumerate();
            parts.map(|(place, (value, same))| common(value, same, &format!("{path}/{place}"), dropped)).collect()
        }
        (one, other) => {
            assert_eq!(one, *other, "{path}: a list has nothing in the place of what differs");
            one
        }
    }
}

/// Whether parts of two values can be compared.
fn is_alike(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Object(_), Value::Object(_)) => true,
        (Value::Array(one), Value::Array(other)) => one.len() == other.len(),
        _ => false,
    }
}
