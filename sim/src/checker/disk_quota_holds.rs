//! S32: a disk quota stops the writes of its tenant on every node, stops no other tenant, and loses no message.

use crate::history::History;

pub fn check(history: &History) -> Vec<String> {
    let disk = &history.streams.quotas.disk;
    let lost = disk.accepted.difference(&disk.consumed).map(|number| format!("accepted message {number} is lost"));
    let lenient = disk.too_lenient.iter().map(|node| format!("node {node} accepts writes beyond the disk quota"));
    let strict = disk.too_strict.iter().map(|node| format!("node {node} rejects writes to a queue without a quota"));
    let mut violations: Vec<String> = lost.chain(lenient).chain(strict).collect();
    if disk.was_overtaken {
        violations.push("a batch overtook a rejected one, which librdkafka then reports as delivered".to_owned());
    }
    violations
}
