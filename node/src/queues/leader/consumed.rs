//! Records for the next leader that an auto-delete queue had consumers. The mark is a backoff of zero in the cursor's
//! config, which behaves like no backoff. A queue with delayed retry has a backoff of its own and gets no mark.
use model::controller::topology::Arguments;
use model::cursor::ackset::{Backoff, Config};

/// Behaves like no backoff.
const NO_WAIT: Backoff = Backoff { first_ms: 0, max_ms: 0 };

/// The cursor's rules of a queue that had consumers.
pub(super) fn marked(rules: &Arguments) -> Config {
    let config = rules.cursor();
    Config { backoff: config.backoff.or(Some(NO_WAIT)), ..config }
}

pub(super) fn is_marked(rules: &Arguments, config: &Config) -> bool {
    rules.retry.is_none() && config.backoff == Some(NO_WAIT)
}

#[cfg(test)]
mod tests {
    use model::cursor::ackset::{AckSet, Command, Ranges, Settlement, Verdict};
    use model::machine::At;

    use super::*;

    #[test]
    fn the_next_leader_knows_that_there_were_consumers_and_failures_wait_for_nothing() {
        let rules = Arguments::default();
        assert!(!is_marked(&rules, &rules.cursor()) && is_marked(&rules, &marked(&rules)));
        let at = At { index: 1, term: 1, leader_ts: 0 };
        let failed =
            Settlement { verdict: Verdict::Release { counted: true, delay_ms: None }, ranges: Ranges::of([(0, 1)]) };
        let mut cursor = AckSet::default();
        for command in [
            Command::Configure(marked(&rules)),
            Command::Publish { next: 1, facts: Vec::new() },
            Command::Settle(vec![failed]),
        ] {
            cursor.apply(at, command, &mut Vec::new()).unwrap();
        }
        assert_eq!((cursor.exception(0).failures, cursor.counts(0).ready), (1, 1));
    }

    #[test]
    fn delayed_retry_is_what_its_queue_says() {
        let retry = Some(Backoff { first_ms: 0, max_ms: 0 });
        let rules = Arguments { retry, ..Arguments::default() };
        assert!(marked(&rules) == rules.cursor() && !is_marked(&rules, &rules.cursor()));
    }
}
