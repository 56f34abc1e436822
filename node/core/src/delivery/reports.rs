//! Reports on queues and named cursors.
pub(crate) mod active_consumers;
pub(crate) mod limits;
pub(crate) mod named_cursors;
pub(crate) mod peek;
pub(crate) mod queue_stats;
pub(crate) mod queue_view;
