//! S21: a stream holds `max_bytes` within one message, and never counts more bytes than it has. A message goes once it
//! has reached `max_age`, and no sooner. The publisher's node stamps it and the leader judges it, so their times may
//! differ without any change of leader.

use std::time::Duration;

use crate::history::History;
use crate::history::nats::{AGE_MAX, FADING, Nats, PARCEL_BYTES, PARCELS, PARCELS_BYTES_MAX};

/// More than a stream counts for a message besides its padding.
const OVERHEAD_BYTES: usize = 256;

pub fn check(history: &History) -> Vec<String> {
    let nats = &history.nats;
    let mut violations = wrong_bytes(nats);
    let troubles = &history.queues.troubles;
    let clocks = &troubles.clocks;
    // A record with a late stamp also keeps those behind it.
    let may_outlive = clocks.has_fast_stamps || troubles.may_be_late(Duration::ZERO);

    for message in &nats.limits.fading {
        match message.gone {
            Some(gone) if gone + clocks.difference(message.sent, gone) >= message.sent + AGE_MAX => {}
            Some(gone) if clocks.are_half_wrong(gone) => {}
            None if may_outlive => {}
            Some(_) => violations.push(format!("a message of {FADING} is gone before {AGE_MAX:?}: {message:?}")),
            None => violations.push(format!("a message of {FADING} outlives {AGE_MAX:?}: {message:?}")),
        }
    }
    violations
}

fn wrong_bytes(nats: &Nats) -> Vec<String> {
    let mut violations = Vec::new();
    let (Some(kept), Some(counted)) = (nats.remaining.get(PARCELS), nats.bytes.get(PARCELS)) else { return violations };
    let bytes: usize = kept.iter().map(|number| PARCEL_BYTES[nats.logs[PARCELS].entries[*number].key as usize]).sum();
    if bytes > PARCELS_BYTES_MAX + PARCEL_BYTES[1] {
        violations.push(format!("{PARCELS} holds {bytes} bytes, its limit is {PARCELS_BYTES_MAX}"));
    }
    if *counted > bytes + kept.len() * OVERHEAD_BYTES {
        violations.push(format!("{PARCELS} counts {counted} bytes, and holds {bytes} in {} messages", kept.len()));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, reading};
    use crate::history::nats::Fading;

    #[test]
    fn too_many_bytes_and_a_count_that_is_too_high_are_seen() {
        let mut history = History::default();
        let kept: Vec<usize> = (0..18).map(|_| history.nats.log(PARCELS).send(1, at(1))).collect();
        history.nats.bytes.insert(PARCELS, PARCELS_BYTES_MAX);
        for (count, violations) in [(18, 1), (16, 0), (12, 1)] {
            history.nats.remaining.insert(PARCELS, kept[..count].to_vec());
            assert_eq!(check(&history).len(), violations, "{count} large messages");
        }
    }

    #[test]
    fn a_message_that_goes_early_or_never_is_seen() {
        let mut history = History::default();
        let fading = |gone| Fading { sequence: 1, sent: at(1), gone };
        history.nats.limits.fading = [Some(at(1) + AGE_MAX), Some(at(2)), None].map(fading).to_vec();
        assert_eq!(check(&history).len(), 2);

        history.queues.troubles.clocks.note(at(1), reading(1, 0, 0), true);
        history.queues.troubles.clocks.note(at(1), reading(2, -3_600_000, -3_600_000), false);
        assert_eq!(check(&history).len(), 2, "one wrong clock excuses nothing");
        history.queues.troubles.clocks.note(at(1), reading(2, -2_000, -2_000), false);
        assert_eq!(check(&history).len(), 1, "a difference within the minute excuses the early one");
        history.queues.troubles.clocks.note(at(1), reading(3, 0, 3_600_000), false);
        assert!(check(&history).is_empty());
    }
}
