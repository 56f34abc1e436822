//! An operator's tools, which work from any node: search, cursors, history, findings and group resets.
//! Each asks the leader of its subject. Looking never moves a cursor and never wakes a partition.
//! Errors are words for a person.

mod cursor;
mod findings;
mod history;
mod logs;
mod record;
mod reset;
mod sampler;
mod search;

use std::ops::Deref;
use std::sync::Arc;

use model::{GroupId, NodeId};
use parking_lot::Mutex;

use crate::base::Base;
use crate::cluster::Cluster;
use crate::groups::Groups;
use crate::log::Log;
use crate::queues::Queues;
use crate::router::LocalPartition;
use crate::seams::formats::NODE_STATE;

pub use crate::peer::tools::{CursorView, Filter, LastDeath, LogState, MessageView, RecordView, Span, Subject};
pub use findings::{Finding, Lag, Survey, lags_by_member};
pub use search::{FOLLOWED_MAX, Search};

/// Cheap to clone.
#[derive(Clone)]
pub struct Tools {
    log: Log,
    cluster: Cluster,
    groups: Groups,
    queues: Queues,
    history: Arc<Mutex<history::History>>,
}

impl Deref for Tools {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.log
    }
}

impl Tools {
    pub(crate) fn new(log: Log, cluster: Cluster, groups: Groups, queues: Queues) -> Self {
        Self { log, cluster, groups, queues, history: Arc::default() }
    }

    /// Whether `node` runs a build without these tools.
    pub fn is_too_old(&self, node: NodeId) -> bool {
        let formats = self.image().nodes.get(&node).and_then(|it| self.peers.directory().formats_of(node, it.store));
        formats.is_some_and(|formats| formats.newest < NODE_STATE)
    }

    /// The local replica, if it leads and has applied all committed entries.
    fn led(&self, log: GroupId) -> Result<Arc<LocalPartition>, String> {
        let local = self.router.local(log).filter(|local| local.raft().knows_end());
        local.ok_or_else(|| "the partition's leader is changing; try again".to_owned())
    }
}

fn words(error: impl ToString) -> String {
    error.to_string()
}
