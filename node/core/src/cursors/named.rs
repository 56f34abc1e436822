//! Streams and their named cursors. A gateway calls the leader to take and to settle messages. A cursor is replicated
//! whole, with the owner of each pending message, as `StreamBatch` entries.
pub(super) mod gateway;
pub(super) mod handle;
pub(super) mod leader;
pub(super) mod operate;
mod peek;
pub(super) mod report;
