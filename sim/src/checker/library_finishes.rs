//! L7: after healing, every publish of the library returns, and a handler succeeds with each confirmed job, in its
//! queue or in the dead-letter queue. As in `queues_drain`, a retry may wait for the difference between two clocks.

use crate::history::History;

pub fn check(history: &History) -> Vec<String> {
    let library = &history.queues.library;
    match library.open() {
        Some(_) if history.queues.troubles.has_undecided_clocks() => Vec::new(),
        Some(number) => vec![format!("job {number} is neither done nor dead: {:?}", library.log.entries[number])],
        None if library.is_given_up => vec!["the library's queues cannot be declared, written or read".to_owned()],
        None => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::stream;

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
}
