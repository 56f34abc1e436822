//! L7: after healing, every publish of the library returns, and a handler succeeds with each confirmed job, in its
//! queue or in the dead-letter queue. As in `queues_drain`, a retry may be late by a leader that knows no
//! majority's time, and the later jobs of its key wait for it.

use crate::history::History;
use crate::history::queues::Queues;

pub fn check(history: &History) -> Vec<String> {
    let Queues { library, troubles, .. } = &history.queues;
    let log = &library.log;
    let is_open = |number: usize| !library.handled.contains(&number);
    let waits = |number: usize| is_open(number) && troubles.may_be_late(log.entries[number].sent);
    // Only the ordered queue's deliveries are recorded.
    let is_held_up = |number: usize| {
        log.deliveries.iter().any(|one| log.entries[one.number].key == log.entries[number].key && waits(one.number))
    };

    if library.is_given_up && library.open().is_none() {
        return vec!["the library's queues cannot be declared, written or read".to_owned()];
    }
    let lost = log.confirmed().find(|number| is_open(*number) && !waits(*number) && !is_held_up(*number));
    lost.map(|number| format!("job {number} is neither done nor dead: {:?}", log.entries[number])).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, delivery, reading, stream};
    use crate::history::streams::KEYED;

    #[test]
    fn a_lost_job_and_a_stuck_publisher_are_seen() {
        let mut history = History::default();
        history.queues.library.log = stream(1).streams.stream;
        assert_eq!(check(&history).len(), 1);
        history.queues.library.handled.insert(0);
        assert!(check(&history).is_empty());
        history.queues.library.is_given_up = true;
        assert_eq!(check(&history).len(), 1);
    }

    #[test]
    fn a_fast_clock_excuses_only_the_jobs_that_it_may_have_stamped_and_those_behind_them() {
        let mut history = History::default();
        history.queues.library.log = stream(3).streams.stream;
        history.queues.troubles.clocks.note(at(1), reading(1, 0, 3_600_000), true);
        assert_eq!(check(&history).len(), 1, "the last job was sent later");
        history.queues.library.log.deliveries.push(delivery(KEYED, 0, 1));
        assert!(check(&history).is_empty());
    }
}
