//! The operations of clients, in the format of Jepsen's histories so that outside checkers can read them. A process has
//! one operation at a time, which ends as `ok`, `fail` (no effect) or `info` (unknown).

use std::io::{self, Write};

use serde::Serialize;

use super::Serial;

/// The start of an operation, or its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Invoke,
    /// The operation took effect.
    Ok,
    /// The operation was rejected and never takes effect.
    Fail,
    /// The operation may have taken effect, or still may.
    Info,
}

/// The request; in an `ok` event, with its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "f", content = "value", rename_all = "kebab-case")]
pub enum Action {
    /// One batch to one partition.
    Send {
        topic: &'static str,
        partition: i32,
        records: Vec<Serial>,
        /// Where its first record is, once acknowledged.
        offset: Option<i64>,
    },
    /// A read of one partition.
    Poll {
        topic: &'static str,
        partition: i32,
        /// The offset asked for.
        from: i64,
        /// The records read, with their offsets.
        records: Vec<(i64, Serial)>,
    },
    CreateTopic {
        topic: String,
        partitions: i32,
    },
    DeleteTopic {
        topic: String,
    },
    CreatePartitions {
        topic: String,
        partitions: i32,
    },
    /// `retention.ms` of a topic is set.
    AlterConfig {
        topic: String,
        retention_ms: i64,
    },
    /// A read of a topic's metadata.
    DescribeTopic {
        topic: String,
        /// Its partitions and `retention.ms`, if it exists.
        found: Option<(i32, Option<i64>)>,
    },
    /// Records below an offset are deleted.
    DeleteRecords {
        topic: &'static str,
        partition: i32,
        /// First offset that stays.
        offset: i64,
    },
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Operation {
    /// Its place in the history.
    pub index: usize,
    pub process: u32,
    #[serde(rename = "type")]
    pub kind: Kind,
    #[serde(flatten)]
    pub action: Action,
    /// Nanoseconds of simulated time.
    pub time: u64,
    /// Why it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Writes one JSON object per line.
pub fn write_lines(operations: &[Operation], mut to: impl Write) -> io::Result<()> {
    for operation in operations {
        serde_json::to_writer(&mut to, operation)?;
        to.write_all(b"\n")?;
    }
    to.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_reads_as_jepsen_writes_it() {
        let serial = Serial { producer: 1, number: 7 };
        let action = Action::Send { topic: "ledger", partition: 2, records: vec![serial], offset: Some(40) };
        let operation = Operation { index: 3, process: 5, kind: Kind::Ok, action, time: 9, error: None };
        let mut line = Vec::new();
        write_lines(&[operation], &mut line).unwrap();
        let line: serde_json::Value = serde_json::from_slice(&line).unwrap();
        let expected = serde_json::json!({
            "index": 3, "process": 5, "type": "ok", "f": "send", "time": 9,
            "value": {"topic": "ledger", "partition": 2, "records": [{"producer": 1, "number": 7}], "offset": 40},
        });
        assert_eq!(line, expected);
    }
}
