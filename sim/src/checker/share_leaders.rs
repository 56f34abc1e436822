//! Notes which nodes lead the partitions of the share groups, for the checkers that must tell a recall from a failure.
//! Only reads the nodes.

use std::mem;
use std::time::Duration;

use model::GroupId;

use crate::cluster::View;
use crate::history::History;
use crate::history::shares::Leadership;
use crate::plan::PHOTOS;

#[derive(Default)]
pub struct ShareLeaders {
    /// By partition.
    logs: Vec<GroupId>,
    last_look: Duration,
}

impl ShareLeaders {
    pub fn look(&mut self, at: Duration, views: &[View], history: &mut History) {
        let last_look = mem::replace(&mut self.last_look, at);
        let groups = &mut history.groups.share_groups;
        for view in views {
            let Some(handles) = &view.handles else { continue };
            if self.logs.is_empty()
                && let Some(topic) = handles.image().topic(PHOTOS.name)
            {
                self.logs = topic.partitions.iter().map(|partition| partition.group).collect();
            }

            for raft in handles.cluster.replicas().raft_groups() {
                let Some(index) = self.logs.iter().position(|group| *group == raft.id()) else { continue };
                if !raft.knows_end() {
                    continue;
                }

                let term = raft.mark().term;
                let new = Leadership { partition: index as i32, node: view.node, term, from: at, until: at };
                let is_same = |old: &&mut Leadership| {
                    (old.partition, old.node, old.term, old.until) == (new.partition, new.node, new.term, last_look)
                };
                match groups.leaderships.iter_mut().rfind(is_same) {
                    Some(old) => old.until = at,
                    None => groups.leaderships.push(new),
                }
            }
        }
    }
}
