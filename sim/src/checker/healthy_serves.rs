//! S30 HealthyServes: a lasting fault of a minority never takes a healthy or merely slow node out of service.
//! Also adds each change of a node's verdict to the story.

use std::collections::BTreeMap;
use std::time::Duration;

use node_base::router::Verdict;

use crate::cluster::View;
use crate::history::History;

#[derive(Default)]
pub struct HealthyServes {
    /// The nodes that may go out of service.
    pub failed: Vec<u32>,
    verdicts: BTreeMap<u32, Verdict>,
}

impl HealthyServes {
    pub fn look(&mut self, at: Duration, views: &[View], history: &mut History) {
        for view in views {
            let node = view.node;
            let Some(verdict) = view.on_its_clock(|handles| handles.verdicts().own()) else { continue };
            if self.verdicts.insert(node, verdict).unwrap_or_default() == verdict {
                continue;
            }

            history.tell(at, format!("node {node} has the {verdict:?}"));
            if verdict.is_out_of_service && !self.failed.contains(&node) {
                history.violate(at, format!("S30 HealthyServes: node {node} has not failed, but has the {verdict:?}"));
            }
        }
    }
}
