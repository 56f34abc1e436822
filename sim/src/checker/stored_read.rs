//! S17: every running node can read the cluster's level of `storage.version`. An older build cannot apply the commands
//! of a newer level.

use std::collections::BTreeMap;
use std::time::Duration;

use model::controller::STORAGE_VERSION;

use crate::cluster::View;
use crate::history::History;

/// The builds of one run.
#[derive(Default)]
pub struct StoredIsRead {
    /// The highest level that each node's build reads.
    reads: BTreeMap<u32, i16>,
    /// The level that the cluster stores at.
    stored: i16,
}

impl StoredIsRead {
    /// Looks at what the nodes have applied.
    pub fn look(&mut self, at: Duration, views: &[View], history: &mut History) {
        for view in views {
            let Some(handles) = &view.handles else { continue };
            self.node(at, view.node, view.reads, handles.image().feature(STORAGE_VERSION), history);
        }
    }

    /// Checks a node whose build reads levels up to `reads` and whose image has the level `stored`.
    fn node(&mut self, at: Duration, node: u32, reads: i16, stored: i16, history: &mut History) {
        if stored > reads {
            history.violate(
                at,
                format!(
                    "S17 StoredIsRead: node {node} reads levels up to {reads} of storage.version, the cluster stores at {stored}"
                ),
            );
        }
        if self.reads.insert(node, reads).is_some_and(|before| reads > before) {
            history.count("node upgraded");
        }
        if stored > self.stored {
            self.stored = stored;
            history.tell(at, format!("the cluster stores at level {stored}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_that_a_node_does_not_read_is_seen() {
        let (mut checker, mut history) = (StoredIsRead::default(), History::default());
        for ((node, reads), stored, violations) in [((1, 1), 1, 0), ((1, 2), 2, 0), ((2, 1), 2, 1)] {
            checker.node(Duration::ZERO, node, reads, stored, &mut history);
            assert_eq!(history.violations.len(), violations, "node {node} reads {reads} at {stored}");
        }
    }
}
