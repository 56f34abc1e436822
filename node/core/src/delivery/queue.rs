//! A queue's own cursor. Its leader pushes messages to the gateways of its consumers, and keeps in memory who holds
//! which. Only settlements are replicated, as `CursorBatch` entries.
pub(super) mod gateway;
pub(super) mod handle;
pub(super) mod leader;
pub(super) mod now;
pub(crate) mod quota;
pub(super) mod responses;
pub(super) mod sync_state;
