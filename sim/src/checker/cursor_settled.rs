//! S22: once the acknowledgement of a Redis group, a NATS consumer or a share group is confirmed, no later request gets
//! the entry, whatever fails. A record that its holder has accepted gets no dead letter.

use super::share_holds::Holds;
use crate::history::History;
use crate::history::streams::{Delivery, Log};

pub fn check(history: &History) -> Vec<String> {
    let logs = history.nats.logs.values().chain([&history.streams.stream]);
    logs.flat_map(check_log).chain(check_share_group(&Holds::of(history))).collect()
}

fn check_share_group(holds: &Holds<'_>) -> Vec<String> {
    let mut violations = Vec::new();
    for again in &holds.log.deliveries {
        let mut verdicts = holds.log.verdicts_on(again.place);
        let done = verdicts.find(|(done, verdict)| verdict.is_final() && done.is_confirmed_before(again.asked));
        violations.extend(done.map(|(done, _)| format!("{done:?}, but then {again:?}")));
    }

    // Only a holder's accept counts: as in Kafka, a late one may be confirmed for a record that has ended.
    for place in &holds.groups.letters {
        for (done, _) in holds.log.verdicts_on(*place).filter(|(_, verdict)| verdict.accepts()) {
            if holds.during(done, *place).iter().any(|holder| holder.session == done.session) {
                violations.push(format!("{done:?}, but {place} has a dead letter"));
            }
        }
    }
    violations
}

fn check_log(log: &Log) -> Vec<String> {
    let mut violations = Vec::new();
    for done in log.acknowledgements.iter().filter(|done| log.entries[done.number].ids.len() == 1) {
        let Some(confirmed) = done.confirmed else { continue };
        let is_again = |one: &&Delivery| one.number == done.number && one.group == done.group && one.asked > confirmed;
        violations.extend(log.deliveries.iter().find(is_again).map(|again| format!("{done:?}, but then {again:?}")));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{ShareSample, acknowledgement, delivery, ms, photo, stream};
    use crate::history::shares::{Outcome, Verdict};
    use crate::history::streams::{KEYED, LIMITED};

    #[test]
    fn a_delivery_after_a_confirmed_acknowledgement_is_seen() {
        let mut history = stream(1);
        history.streams.stream.acknowledgements.push(acknowledgement(LIMITED, 0, 5));
        history.streams.stream.deliveries = vec![delivery(LIMITED, 0, 4), delivery(KEYED, 0, 6)];
        assert!(check(&history).is_empty());
        history.streams.stream.deliveries.push(delivery(LIMITED, 0, 6));
        assert_eq!(check(&history).len(), 1);
        history.streams.stream.acknowledgements[0].confirmed = None;
        assert!(check(&history).is_empty(), "the acknowledgement may be lost");
    }

    #[test]
    fn an_accepted_record_that_comes_again_or_dies_is_seen() {
        for (outcome, violations) in [(Outcome::Confirmed(ms(1_200)), 2), (Outcome::Unknown, 0)] {
            let mut sample = ShareSample::default();
            sample.deliver(0, 0, 1, 1_000);
            sample.acknowledge(0, 0, Verdict::Accept, 1_100, outcome);
            sample.deliver(1, 0, 2, 5_000);
            sample.groups().letters.push(photo(0));
            assert_eq!(check(&sample.history).len(), violations, "{outcome:?}");
        }
    }
}
