//! S23: the messages of a key start in order, one at a time, in a queue and in a group. No consumer gets a message
//! before each earlier one of its key is acknowledged or deleted, and no later leader goes back to the earlier one.
//! In a share group, an earlier record may also be dead.

use super::share_holds::Holds;
use crate::history::History;
use crate::history::shares::key_of;
use crate::history::streams::{Delivery, KEYED, Log};

pub fn check(history: &History) -> Vec<String> {
    let logs = [&history.streams.stream, &history.streams.queue, &history.queues.library.log];
    logs.into_iter().filter_map(overtaking).chain(overtaking_in_share_group(&Holds::of(history))).collect()
}

fn overtaking_in_share_group(holds: &Holds<'_>) -> Option<String> {
    for later in holds.log.deliveries.iter().filter(|_| holds.groups.is_ordered) {
        let Some(key) = later.value.as_deref().map(key_of) else { continue };
        let earlier = holds.groups.jobs.range(..later.place);
        for (place, _) in earlier.filter(|(at, job)| at.partition == later.place.partition && key_of(&job.value) == key)
        {
            let is_accepted = holds.log.verdicts_on(*place).any(|(one, it)| it.accepts() && one.sent <= later.at);
            if !is_accepted && !holds.may_be_dead(*place, later.at) {
                return Some(format!("{later:?}, while {place} of its key is not finished"));
            }
            if let Some(again) = holds.log.deliveries_of(*place).find(|one| one.asked > later.at) {
                return Some(format!("{later:?}, and then an earlier record of its key: {again:?}"));
            }
        }
    }
    None
}

fn overtaking(log: &Log) -> Option<String> {
    let deliveries: Vec<&Delivery> = log.deliveries.iter().filter(|delivery| delivery.group == KEYED).collect();
    for later in &deliveries {
        let entry = &log.entries[later.number];
        let is_earlier = |number: usize| {
            let other = &log.entries[number];
            other.key == entry.key && other.is_stored_by(entry.sent)
        };

        let is_open = |number| !log.is_done(KEYED, number, later.at) && !log.may_be_gone(number, later.at);
        if let Some(open) = log.confirmed().find(|number| is_earlier(*number) && is_open(*number)) {
            return Some(format!("{later:?}, while message {open} of its key is not acknowledged"));
        }
        if let Some(again) = deliveries.iter().find(|one| one.asked > later.at && is_earlier(one.number)) {
            return Some(format!("{later:?}, and then an earlier message of its key: {again:?}"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{ShareSample, acknowledgement, delivery, stream};
    use crate::history::shares::{Outcome, Verdict};

    #[test]
    fn a_message_that_overtakes_its_key_is_seen() {
        let mut history = stream(2);
        history.streams.stream.deliveries = vec![delivery(KEYED, 0, 3), delivery(KEYED, 1, 5)];
        assert_eq!(check(&history).len(), 1, "two at a time");
        history.streams.stream.acknowledgements.push(acknowledgement(KEYED, 0, 4));
        assert!(check(&history).is_empty());

        history.streams.stream.deliveries.push(delivery(KEYED, 0, 6));
        assert_eq!(check(&history).len(), 1, "the first comes again");
        history.streams.stream.entries[1].key = 1;
        assert!(check(&history).is_empty());
    }

    #[test]
    fn a_record_that_overtakes_its_key_in_a_share_group_is_seen() {
        let mut sample = ShareSample::default();
        sample.groups().is_ordered = true;
        sample.write(0, 500);
        sample.deliver(0, 0, 1, 1_000);
        sample.deliver(1, 1, 1, 1_500);
        assert_eq!(check(&sample.history).len(), 1, "two at a time");
        sample.acknowledge(0, 0, Verdict::Accept, 1_200, Outcome::Unknown);
        assert!(check(&sample.history).is_empty());
        sample.deliver(0, 0, 2, 4_000);
        assert_eq!(check(&sample.history).len(), 1, "the first comes again");
    }
}
