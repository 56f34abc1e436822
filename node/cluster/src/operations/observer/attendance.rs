//! Tells how long a node has been down, although it may have been heard in between.
//!
//! An *absence* begins when a node falls silent or restarts, and ends only when the node has stayed up. A new process
//! must run for [`Policy::probation_time`]. A process that was only frozen or cut off must be heard for as long as it
//! was silent, up to the same time, so that the missed heartbeats of a busy node do not add up.
use std::time::Duration;

use model::automation::Policy;
use model::planted::{self, Bug};
use tokio::time::Instant;

/// A node that starts this often within one absence is in a crash loop. An operator may need two starts to fix a node.
const CRASH_LOOP_STARTS: u32 = 3;

/// What the heartbeats say about a node at one moment.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub at: Instant,
    /// The random id of the last process that was heard.
    pub boot: Option<u64>,
    pub silence: Option<Duration>,
    /// False for a drained node, which an operator may restart any number of times.
    pub is_in_service: bool,
    /// Whether a process with an empty data directory asks to take the node's place.
    pub is_being_replaced: bool,
    /// How long a process can still count as heard after its end.
    pub detection_time: Duration,
}

/// The history of one registered data directory.
pub(super) struct Attendance {
    /// When this node learned of the registration. A node that was never heard has been down only since then.
    known_since: Instant,
    boot: Option<u64>,
    absence: Option<Absence>,
}

struct Absence {
    since: Instant,
    starts: u32,
    last_start: Option<Instant>,
    /// The last sample in which the node was silent, and the length of that silence.
    last_silent: Instant,
    silence: Duration,
    is_silent: bool,
}

impl Attendance {
    pub(super) fn new(now: Instant) -> Self {
        Self { known_since: now, boot: None, absence: None }
    }

    pub(super) fn record(&mut self, sample: Sample, policy: Policy) {
        let now = sample.at;
        let has_started = sample.is_in_service && self.boot.is_some() && self.boot != sample.boot;
        self.boot = sample.boot;
        if sample.is_being_replaced || (sample.silence.is_none() && planted::is(Bug::EveryStartResetsDelay)) {
            self.absence = None;
            return;
        }

        let silence = sample.silence.map(|silence| silence.min(now - self.known_since));
        if self.absence.is_none() && (has_started || silence.is_some()) {
            self.absence = Some(Absence::new(now - silence.unwrap_or_default()));
        }
        let Some(absence) = &mut self.absence else { return };
        if has_started {
            absence.starts += 1;
            absence.last_start = Some(now);
        }
        absence.is_silent = silence.is_some();
        if let Some(silence) = silence {
            absence.last_silent = now;
            absence.silence = silence;
        } else if now >= absence.end(policy.probation_time()) + sample.detection_time {
            self.absence = None;
        }
    }

    /// Whether the node is down, or has not stayed up since it was.
    pub(super) fn is_absent(&self) -> bool {
        self.absence.is_some()
    }

    /// The length of the absence, if the node counts as down. A node that is heard does so only if it is in a crash
    /// loop that has outlasted the delay of its repair. A supervisor can restart a node before it is ever silent.
    pub(super) fn down_for(&self, now: Instant, policy: Policy) -> Option<Duration> {
        let absence = self.absence.as_ref()?;
        let has_looped = absence.starts >= CRASH_LOOP_STARTS
            && absence.last_start.is_some_and(|start| start - absence.since >= policy.repair_after);
        (absence.is_silent || has_looped).then(|| now - absence.since)
    }
}

impl Absence {
    fn new(since: Instant) -> Self {
        Self { since, starts: 0, last_start: None, last_silent: since, silence: Duration::ZERO, is_silent: false }
    }

    /// Until when the node must stay up.
    fn end(&self, probation: Duration) -> Instant {
        let after_silence = self.last_silent + self.silence.min(probation);
        self.last_start.map_or(after_silence, |start| after_silence.max(start + probation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    /// A start must last for five seconds, and for one more until its end would be noticed.
    const POLICY: Policy =
        Policy { is_enabled: true, repair_after: Duration::from_secs(10), rebalance_after: Duration::from_secs(10) };

    /// Takes one sample per second: `+` is a heartbeat, `S` the first one of a new process, `D` the same for a drained
    /// node, `.` silence, and `R` the request of a replacement. The router has not heard the node for an hour. Returns
    /// the seconds for which the node is down in the end, and whether it is absent.
    fn after(samples: &str) -> (Option<u64>, bool) {
        let mut at = Instant::now();
        let mut attendance = Attendance::new(at);
        let mut boot = 0;
        let mut silence = 3_600 * SECOND;
        for sample in samples.chars() {
            at += SECOND;
            boot += u64::from(matches!(sample, 'S' | 'D'));
            silence = if sample == '.' { silence + SECOND } else { Duration::ZERO };
            let silence = (sample == '.').then_some(silence);
            let is_being_replaced = sample == 'R';
            let is_in_service = sample != 'D';
            let sample =
                Sample { at, boot: Some(boot), silence, is_in_service, is_being_replaced, detection_time: SECOND };
            attendance.record(sample, POLICY);
        }
        (attendance.down_for(at, POLICY).map(|time| time.as_secs()), attendance.is_absent())
    }

    #[test]
    fn a_node_that_was_never_heard_is_down_since_its_registration() {
        assert_eq!(after(".."), (Some(2), true));
    }

    #[test]
    fn a_start_ends_an_absence_only_if_the_node_stays_up() {
        assert_eq!(after("+..S+++++"), (None, true));
        assert_eq!(after("+..S+++++."), (Some(9), true));
        assert_eq!(after("+..S++++++"), (None, false));
        assert_eq!(after("+..S++++++."), (Some(1), true));
    }

    #[test]
    fn a_running_node_is_down_only_if_its_crash_loop_has_outlasted_the_delay() {
        assert_eq!(after("+...S...S...S"), (Some(12), true));
        assert_eq!(after("+S++++S++++S+"), (Some(11), true), "it is never silent");
        assert_eq!(after("+...D...D...D+"), (None, true), "the node was drained");
        assert_eq!(after("+S+S+S+S+++"), (None, true));
        assert_eq!(after("+............S.S"), (None, true), "two starts are no loop");
        assert_eq!(after("+...S...S...S++++++"), (None, false));
    }

    #[test]
    fn the_silences_of_one_process_add_up_only_if_it_is_mostly_silent() {
        assert_eq!(after("+.++.++.++."), (Some(1), true));
        assert_eq!(after("+...+...+..."), (Some(11), true));
    }

    #[test]
    fn the_request_of_a_replacement_ends_an_absence_at_once() {
        assert_eq!(after("+...S...S...SR"), (None, false));
    }
}
