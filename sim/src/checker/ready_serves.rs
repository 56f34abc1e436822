//! S17 ReadyServes: a node that cannot exchange bytes with a running majority of the controller's voters says within
//! two seconds that it is not ready. A node that keeps standing still, or a link that is slow just then, adds up to
//! five seconds to that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::GroupId;

use super::{PAUSES_MIN, SLACK, majority};
use crate::cluster::{State, View};
use crate::fault::Fault;
use crate::history::History;
use crate::net::Network;

const NOTICED_WITHIN: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct ReadyServes {
    next_look: Duration,
    /// How often each node was paused.
    pauses: BTreeMap<u32, usize>,
    /// The links that are slow, and when one was last. Heartbeats on their way outlive their sender.
    slow: BTreeSet<(u32, u32)>,
    slow_at: Option<Duration>,
    /// Since when each node has been ready and unable to serve.
    lying: BTreeMap<u32, Duration>,
}

impl ReadyServes {
    pub fn note(&mut self, fault: &Fault) {
        match *fault {
            Fault::Pause { node } => *self.pauses.entry(node).or_default() += 1,
            Fault::Slow { from, to, .. } => _ = self.slow.insert((from, to)),
            Fault::Fast { from, to } => _ = self.slow.remove(&(from, to)),
            _ => {}
        }
    }

    pub fn look(&mut self, at: Duration, views: &[View], network: &Network, history: &mut History) {
        if at < self.next_look {
            return;
        }
        self.next_look = at + LOOK;

        if !self.slow.is_empty() {
            self.slow_at = Some(at);
        }
        let stalls = self.pauses.values().any(|pauses| *pauses >= PAUSES_MIN);
        let was_slow = self.slow_at.is_some_and(|slow_at| at <= slow_at + NOTICED_WITHIN + SLACK);
        let bound = if stalls || was_slow { NOTICED_WITHIN + SLACK } else { NOTICED_WITHIN };
        for view in views {
            let node = view.node;
            if view.state != State::Up || can_serve(view, views, network) || !view.is_ready() {
                self.lying.remove(&node);
            } else if at - *self.lying.entry(node).or_insert(at) > bound {
                self.lying.remove(&node);
                history
                    .violate(at, format!("S17 ReadyServes: node {node} is ready after {bound:?} without a majority"));
            }
        }
    }
}

fn can_serve(view: &View, views: &[View], network: &Network) -> bool {
    let mut rafts = view.handles.iter().flat_map(|handles| handles.cluster.replicas().raft_groups());
    let Some(controller) = rafts.find(|raft| raft.id() == GroupId::CONTROLLER) else { return false };
    majority(&controller.status_now().voters, |voter| {
        let other = voter.node().0;
        let runs = views.iter().any(|view| view.node == other && view.state == State::Up);
        other == view.node || (runs && !network.is_cut(view.node, other) && !network.is_cut(other, view.node))
    })
}
