//! Translates between a queue's rules and the config that its replicated cursor stores.
//!
//! The stored format cannot change, so two more facts are encoded in its backoff field. A backoff of zero, which
//! behaves like no backoff, means that the queue has had consumers. A queue with delayed retry needs the field for its
//! real backoff and cannot store this fact. A negative backoff, which no argument or policy can set, marks the queue
//! for deletion (ADR 046).
use model::controller::topology::Arguments;
use model::cursor::ackset::{Backoff, Config};

const HAD_CONSUMERS: Backoff = Backoff { first_ms: 0, max_ms: 0 };
const DELETION_MARK: Backoff = Backoff { first_ms: -1, max_ms: -1 };

pub(super) fn of(rules: &Arguments, had_consumers: bool) -> Config {
    let mut config = rules.cursor();
    if had_consumers && config.backoff.is_none() {
        config.backoff = Some(HAD_CONSUMERS);
    }
    config
}

pub(super) fn had_consumers(rules: &Arguments, stored: &Config) -> bool {
    rules.retry.is_none() && stored.backoff == Some(HAD_CONSUMERS)
}

/// Returns `config` with the deletion mark, which keeps every later leader from opening the queue.
pub(super) fn marked(config: Config) -> Config {
    Config { backoff: Some(DELETION_MARK), ..config }
}

pub(super) fn is_marked(stored: &Config) -> bool {
    stored.backoff == Some(DELETION_MARK)
}

#[cfg(test)]
mod tests {
    use model::cursor::ackset::{AckSet, Command, Ranges, Settlement, Verdict};
    use model::machine::At;

    use super::*;

    #[test]
    fn the_next_leader_knows_that_there_were_consumers_and_failures_wait_for_nothing() {
        let rules = Arguments::default();
        assert!(!had_consumers(&rules, &of(&rules, false)) && had_consumers(&rules, &of(&rules, true)));
        let at = At { index: 1, term: 1, leader_ts: 0 };
        let failed =
            Settlement { verdict: Verdict::Release { counted: true, delay_ms: None }, ranges: Ranges::of([(0, 1)]) };
        let mut cursor = AckSet::default();
        for command in [
            Command::Configure(of(&rules, true)),
            Command::Publish { next: 1, facts: Vec::new() },
            Command::Settle(vec![failed]),
        ] {
            cursor.apply(at, command, &mut Vec::new()).unwrap();
        }
        assert_eq!((cursor.exception(0).failures, cursor.counts(0).ready), (1, 1));
    }

    #[test]
    fn the_stored_deletion_mark_never_changes() {
        let stored = Config { backoff: Some(Backoff { first_ms: -1, max_ms: -1 }), ..Config::default() };
        assert_eq!(marked(Config::default()), stored);
        assert!(is_marked(&stored) && !is_marked(&of(&Arguments::default(), true)));
    }

    #[test]
    fn delayed_retry_is_what_its_queue_says() {
        let retry = Some(Backoff { first_ms: 0, max_ms: 0 });
        let rules = Arguments { retry, ..Arguments::default() };
        assert!(of(&rules, true) == rules.cursor() && !had_consumers(&rules, &rules.cursor()));
    }
}
