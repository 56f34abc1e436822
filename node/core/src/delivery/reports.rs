//! Reports on queues and named cursors.
pub(crate) mod active_consumers;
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
use self::named_cursors::Times;
use super::components::LogRegistry;
use super::consumer::gateway::ConsumerGateway;
use super::context::DeliveryContext;

/// Gathers reports from the leaders of logs, and answers for the logs that this node leads.
#[derive(Clone)]
pub struct DeliveryReports {
    context: DeliveryContext,
    registry: LogRegistry,
    consumers: ConsumerGateway,
    times: Arc<Mutex<Times>>,
    blocked: Arc<BlockedReads>,
}

impl DeliveryReports {
    pub(crate) fn new(context: DeliveryContext, registry: LogRegistry, consumers: ConsumerGateway) -> Self {
        Self { context, registry, consumers, times: Arc::default(), blocked: Arc::default() }
    }

    /// Reads the cursor of a queue as its replica here has it, for operators.
    pub fn read_cursor<R>(&self, group: GroupId, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        self.context.read_cursor(group, read)
    }
}
