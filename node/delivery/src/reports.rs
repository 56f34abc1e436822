//! Read-only reports on queues and named cursors, for the admin API, the console and metrics.
//!
//! No single node knows everything: a log's leader has the current cursors, and gateways know the connected consumers.
//! The reporting node therefore sends a request to one leader or to all nodes, and merges the responses. Methods whose
//! names end in `_here` produce this node's contribution.
//!
//! `queue_stats.rs` counts the messages of queues, and `queue_view.rs` lists them. `named_cursors.rs` and `peek.rs` do
//! the same for named cursors. `active_consumers.rs` counts consumers, and `limits.rs` finds the queues and cursors
//! that have reached a limit.
//!
//! While a log has no leader with a quorum, as during a failover, its statistics are omitted or reported as unknown.
pub(crate) mod active_consumers;
mod discards;
mod limits;
pub(crate) mod named_cursors;
mod peek;
mod queue_stats;
pub(crate) mod queue_view;

use std::sync::Arc;

use model::GroupId;
use model::cursor::ackset::AckSet;
use parking_lot::Mutex;

use self::active_consumers::BlockedReads;
use self::discards::Discards;
use self::named_cursors::Times;
use crate::components::LogRegistry;
use crate::consumer::gateway::ConsumerGateway;
use crate::context::DeliveryContext;

/// Gathers reports on queues and cursors from the cluster, and serves other nodes' requests for such reports.
#[derive(Clone)]
pub struct DeliveryReports {
    context: DeliveryContext,
    registry: LogRegistry,
    consumers: ConsumerGateway,
    times: Arc<Mutex<Times>>,
    blocked: Arc<BlockedReads>,
    discards: Arc<Mutex<Discards>>,
}

impl DeliveryReports {
    pub(crate) fn new(context: DeliveryContext, registry: LogRegistry, consumers: ConsumerGateway) -> Self {
        Self { context, registry, consumers, times: Arc::default(), blocked: Arc::default(), discards: Arc::default() }
    }

    /// Notes which logs exist before the first sample, so that all failures in later queues count as recent.
    pub fn start_sampling(&self) {
        let next_log = self.context.image().next_group;
        self.discards.lock().end_sample(next_log, std::iter::empty());
    }

    /// Applies `read` to a queue's cursor in the local replica, which may be stale. Returns `None` if this node has no
    /// replica, or the log has no queue cursor.
    pub fn read_cursor<R>(&self, group: GroupId, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        self.context.read_cursor(group, read)
    }
}
