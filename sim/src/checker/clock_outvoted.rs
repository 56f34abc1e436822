//! S10: while fewer than half of the clocks are wrong, no leader of a replicated log expires by a time that is more
//! than a minute ahead of the world's, or stamps by one that is more than a minute behind. Also notes each node's
//! times for the other checkers.

use std::time::Duration;

use node_services::handles::NodeHandles;

use crate::clock::EPOCH_MS;
use crate::cluster::View;
use crate::history::History;
use crate::history::clocks::Reading;

#[derive(Default)]
pub struct ClockOutvoted {
    /// A wrong time lasts for many ticks, and is reported once.
    is_reported: bool,
}

impl ClockOutvoted {
    pub fn look(&mut self, at: Duration, views: &[View], history: &mut History) {
        let clocks = &mut history.queues.troubles.clocks;
        let mut early = None;
        for view in views {
            let Some(handles) = &view.handles else { continue };
            let reading = read(at, view, handles);
            let mut led = if reading.is_off() { handles.cluster.replicas().raft_groups() } else { Vec::new() };
            led.retain(|raft| raft.id().is_partition() && raft.knows_end());
            clocks.note(at, reading, !led.is_empty());
            // An only voter leads even when its node is alone, and no other clock can correct it.
            if reading.expires_early() && led.iter().any(|raft| raft.status_now().voters.len() > 1) {
                early = Some(reading);
            }
        }

        if let Some(reading) = early.filter(|_| !self.is_reported && !clocks.are_half_wrong(at)) {
            self.is_reported = true;
            history.violate(at, format!("S10 ClockOutvoted: a leader goes by a wrong time: {reading:?}"));
        }
    }
}

fn read(at: Duration, view: &View, handles: &NodeHandles) -> Reading {
    let world_ms = (EPOCH_MS + at.as_millis() as u64).cast_signed();
    let own = handles.clock().report();
    let now = handles.clock().now();
    Reading {
        node: view.node,
        machine_ms: own.machine_ms - world_ms,
        own_ms: own.smoothed_ms - world_ms,
        earliest_ms: now.earliest_ms - world_ms,
        latest_ms: now.latest_ms - world_ms,
    }
}
