//! S21: a message with a PubAck has that sequence and no other, however often its `Nats-Msg-Id` is sent, and shares it
//! with no other message. It stays in its stream, unless a worker has acknowledged it in a work queue or an
//! interest stream. Messages that no consumer wants do not push it out.

use std::collections::BTreeMap;

use crate::history::History;
use crate::history::nats::ARCHIVE;

pub fn check(history: &History) -> Vec<String> {
    let mut violations = Vec::new();
    for (stream, log) in &history.nats.logs {
        let mut owners = BTreeMap::new();
        for (id, number) in log.ids() {
            if let Some(other) = owners.insert(id, number) {
                violations.push(format!("messages {other} and {number} of {stream} have the sequence {}", id.seq));
            }
        }

        for (number, entry) in log.entries.iter().enumerate() {
            if entry.ids.len() > 1 {
                violations.push(format!("message {number} of {stream} has several sequences: {entry:?}"));
            }

            let is_gone = history.nats.remaining.get(stream).is_some_and(|remaining| !remaining.contains(&number));
            let may_be_gone = *stream != ARCHIVE && log.acknowledgements.iter().any(|one| one.number == number);
            if entry.confirmed.is_some() && is_gone && !may_be_gone {
                violations.push(format!("message {number} of {stream} is lost: {entry:?}"));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::nats;
    use crate::history::nats::CHORES;

    #[test]
    fn lost_doubled_and_displaced_messages_are_seen() {
        let mut history = nats();
        assert!(check(&history).is_empty());

        history.nats.remaining.insert(ARCHIVE, vec![0]);
        assert_eq!(check(&history).len(), 1, "only a work queue removes what is acknowledged");
        history.nats.log(CHORES).acknowledgements.pop();
        assert_eq!(check(&history).len(), 2);
        history.nats.see(ARCHIVE, 0, 2);
        assert_eq!(check(&history).len(), 4, "a second sequence, which is another message's");
    }
}
