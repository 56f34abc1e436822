//! L14: after healing, a share group's members have accepted each stored record, or it has a dead letter. Its cursors
//! then have no message and no consumer left. A group that is made again begins anew, and a deleted one leaves no
//! cursor.

use std::time::Duration;

use crate::history::shares::{Delivery, Log, Outcome};
use crate::history::{History, Place};

pub fn check(history: &History) -> Vec<String> {
    let awaited = history.groups.share_groups.awaited.iter();
    unfinished(history)
        .into_iter()
        .chain(awaited.map(|goal| format!("the clients wait in vain until {goal}")))
        .collect()
}

/// The first record that is neither accepted nor dead, in words.
pub fn unfinished(history: &History) -> Option<String> {
    let groups = &history.groups.share_groups;
    for (place, job) in groups.jobs.iter().filter(|_| groups.is_played) {
        // With order by key, any earlier record may hold this one up.
        let may_be_late =
            history.queues.troubles.may_be_late(if groups.is_ordered { Duration::ZERO } else { job.sent });
        if !may_be_late && !groups.letters.contains(place) && !may_be_accepted(&groups.resizers, *place) {
            let deliveries: Vec<&Delivery> = groups.resizers.deliveries_of(*place).collect();
            return Some(format!("{place} is neither accepted nor dead, after {deliveries:?}"));
        }
    }
    None
}

/// An accept without an answer counts only if its member may be the last that got the record.
fn may_be_accepted(log: &Log, place: Place) -> bool {
    let may_be_last = |one: &&Delivery| log.deliveries_of(place).all(|other| other.asked <= one.at);
    log.verdicts_on(place).filter(|(_, verdict)| verdict.accepts()).any(|(accept, _)| {
        accept.outcome != Outcome::Unknown
            || log.deliveries_of(place).filter(may_be_last).any(|last| log.is_same_member(last.session, accept.session))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{ShareSample, photo};
    use crate::history::shares::Verdict;

    #[test]
    fn a_record_that_is_neither_accepted_nor_dead_is_seen() {
        let mut sample = ShareSample::default();
        sample.write(0, 500);
        sample.deliver(0, 0, 1, 1_000);
        assert_eq!(check(&sample.history).len(), 1);
        sample.acknowledge(0, 0, Verdict::Accept, 1_100, Outcome::Unknown);
        assert!(check(&sample.history).is_empty());

        sample.deliver(1, 0, 2, 4_000);
        assert_eq!(check(&sample.history).len(), 1, "the accept was lost");
        sample.groups().letters.push(photo(0));
        assert!(check(&sample.history).is_empty());
    }
}
