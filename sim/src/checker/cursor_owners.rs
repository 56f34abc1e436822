//! S22: a consumer that has an answer to each of its requests has received every entry that it owns, even if a leader
//! died between the commit and its response. A pending entry outlives its record, which nobody can then receive.
//! In a share group a record has one holder, whose acknowledgement alone succeeds, and arrives as it was written.

use super::share_holds::Holds;
use crate::history::shares::{Acknowledgement, Delivery, Outcome};
use crate::history::streams::Owned;
use crate::history::{History, Place};

pub fn check(history: &History) -> Vec<String> {
    let log = &history.streams.stream;
    let is_unseen = |owned: &&Owned| {
        let is_received = log.deliveries.iter().any(|one| one.id == owned.id && one.consumer == owned.consumer);
        !is_received && log.ids().any(|(id, number)| id == owned.id && !log.may_be_gone(number, owned.at))
    };
    let unseen = history.streams.owned.iter().filter(is_unseen).map(|owned| format!("{owned:?} was never received"));

    let holds = Holds::of(history);
    let misjudged = holds.log.acknowledgements.iter().filter_map(|request| misjudged(&holds, request));
    unseen.chain(misdelivered(&holds)).chain(misjudged).collect()
}

fn misdelivered(holds: &Holds<'_>) -> Vec<String> {
    let may_precede = |one: &Delivery, next: &Delivery| one.asked <= next.at && !holds.lasts(one, next.at);
    let mut violations = Vec::new();
    for (position, one) in holds.log.deliveries.iter().enumerate() {
        let mut earlier = holds.log.deliveries[..position].iter().filter(|other| other.place == one.place);
        if let Some(other) = earlier.find(|other| !may_precede(other, one) && !may_precede(one, other)) {
            violations.push(format!("{one:?}, while the record is held by {other:?}"));
        }
        if let Some(job) = holds.groups.jobs.get(&one.place).filter(|job| one.value.as_ref() != Some(&job.value)) {
            violations.push(format!("{one:?}, where {job:?} was written"));
        }
    }
    violations
}

fn misjudged(holds: &Holds<'_>, request: &Acknowledgement) -> Option<String> {
    let is_own = |delivery: &Delivery| holds.log.is_same_member(delivery.session, request.session);
    let mut places = request.verdicts.keys();
    match request.outcome {
        Outcome::Confirmed(_) => {
            let foreign = places.flat_map(|place| holds.during(request, *place)).find(|holder| !is_own(holder))?;
            Some(format!("{request:?}, while the record is held by {foreign:?}"))
        }
        Outcome::NotHeld(_) => {
            let is_held = |place: &Place| holds.during(request, *place).iter().any(|it| it.session == request.session);
            places.all(is_held).then(|| format!("{request:?}, though the member holds each record"))
        }
        Outcome::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{ShareSample, at, delivery, id, ms, stream};
    use crate::history::shares::Verdict;
    use crate::history::streams::LIMITED;

    #[test]
    fn an_owner_that_never_saw_its_entry_is_seen() {
        let mut history = stream(2);
        let received = delivery(LIMITED, 0, 3);
        let owned = |number| Owned { consumer: received.consumer.clone(), id: id(number), at: at(4) };
        history.streams.owned = vec![owned(0), owned(1)];
        history.streams.stream.deliveries.push(received);
        assert_eq!(check(&history).len(), 1);
        history.streams.stream.entries[1].removed = Some(at(2));
        assert!(check(&history).is_empty());
    }

    #[test]
    fn a_second_holder_is_seen_unless_the_first_hold_may_have_ended() {
        let violations = |second_ms, change: fn(&mut ShareSample)| {
            let mut sample = ShareSample::default();
            sample.deliver(0, 0, 1, 1_000);
            change(&mut sample);
            sample.deliver(1, 0, 2, second_ms);
            check(&sample.history).len()
        };
        assert_eq!(violations(2_000, |_| {}), 1);
        assert_eq!(violations(3_000, |_| {}), 0, "the lock has run out");
        assert_eq!(violations(2_000, |it| it.elect(1_500)), 0);
        assert_eq!(violations(2_000, |it| it.groups().resizers.sessions[0].alive = ms(1_500)), 0);
        assert_eq!(violations(2_000, |it| it.acknowledge(0, 0, Verdict::Release, 1_500, Outcome::Unknown)), 0);
        let renew = |it: &mut ShareSample| it.acknowledge(0, 0, Verdict::Renew, 2_000, Outcome::Confirmed(ms(2_100)));
        assert_eq!(violations(3_000, renew), 1);
    }

    #[test]
    fn only_the_holder_of_a_record_may_acknowledge_it() {
        let confirmed = Outcome::Confirmed(ms(1_200));
        let refused = Outcome::NotHeld(ms(1_200));
        for (session, outcome, violations) in [(0, confirmed, 0), (0, refused, 1), (1, confirmed, 1), (1, refused, 0)] {
            let mut sample = ShareSample::default();
            sample.deliver(0, 0, 1, 1_000);
            sample.acknowledge(session, 0, Verdict::Accept, 1_100, outcome);
            assert_eq!(check(&sample.history).len(), violations, "{outcome:?} for session {session}");
        }
    }
}
