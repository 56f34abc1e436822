//! L11: after healing, the workers of each consumer acknowledge every confirmed message of its filter, the work queue
//! and the interest stream become empty, a compare-and-set wins, and core messages cross from one node to another.
//! A redelivery may be late by a leader that knows no majority's time.

use std::time::Duration;

use crate::history::History;
use crate::history::nats::{Arrival, CHORES, CONSUMERS, Consumer, LIMITED_CONSUMERS, NEWS, Nats};
use crate::history::troubles::Troubles;
use crate::plan::{GRACE, heal_time};

pub fn check(history: &History) -> Vec<String> {
    let nats = &history.nats;
    if !nats.is_played {
        return Vec::new();
    }
    if let Some(stream) = nats.read_streams().into_iter().find(|stream| !nats.remaining.contains_key(stream)) {
        return vec![format!("{stream} cannot be made, written or read")];
    }

    let mut violations = unfinished(nats, &history.queues.troubles);
    if !nats.swaps.iter().any(|swap| swap.confirmed >= Some(heal_time() + GRACE)) {
        violations.push("no compare-and-set wins".to_owned());
    }
    let has_crossed = |arrival: &Arrival| {
        let notice = &nats.notices[arrival.number];
        notice.sent >= heal_time() + GRACE && notice.node != arrival.node
    };
    if !nats.arrivals.iter().any(has_crossed) {
        violations.push("no core message reaches another node".to_owned());
    }
    violations
}

fn unfinished(nats: &Nats, troubles: &Troubles) -> Vec<String> {
    let may_wait = |stream: &str, number: usize| troubles.may_be_late(nats.logs[stream].entries[number].sent);
    let mut violations = Vec::new();
    for Consumer { stream, name, key } in CONSUMERS.into_iter().chain(LIMITED_CONSUMERS) {
        let Some(log) = nats.logs.get(stream) else { continue };
        let mut wanted = log.confirmed().filter(|number| key.is_none_or(|key| key == log.entries[*number].key));
        if let Some(number) =
            wanted.find(|number| !log.is_done(name, *number, Duration::MAX) && !may_wait(stream, *number))
        {
            violations.push(format!("{name} has not finished message {number} of {stream}: {:?}", log.entries[number]));
        }
    }
    for stream in [CHORES, NEWS] {
        if let Some(kept) =
            nats.remaining.get(stream).filter(|kept| kept.iter().any(|number| !may_wait(stream, *number)))
        {
            violations.push(format!("{stream} keeps the messages {kept:?}"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, nats, reading};
    use crate::fault::Fault;

    #[test]
    fn whatever_stands_still_is_seen() {
        let mut history = nats();
        assert!(check(&history).is_empty());

        history.nats.log(CHORES).acknowledgements.pop();
        history.nats.remaining.insert(CHORES, vec![1]);
        history.nats.swaps[0].confirmed = Some(heal_time());
        history.nats.arrivals[0].node = 1;
        assert_eq!(check(&history).len(), 4);

        history.queues.troubles.note(heal_time(), &Fault::ClockJump { node: 3, by_ms: -3_600_000 });
        history.queues.troubles.note(heal_time(), &Fault::Truncate { node: 1 });
        assert_eq!(check(&history).len(), 4, "a tie keeps the majority's time");
        history.queues.troubles.clocks.note(at(40), reading(2, -3_600_000, 0), true);
        assert_eq!(check(&history).len(), 2, "only the messages may wait for a clock");

        history.nats.remaining.clear();
        assert_eq!(check(&history).len(), 1, "the publishers never end");
    }
}
