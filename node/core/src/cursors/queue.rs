//! A queue's own cursor. Its leader pushes messages to the gateways of its consumers, and keeps in memory who holds
//! which. Only settlements are replicated, as `CursorBatch` entries.
pub(super) mod answers;
pub(super) mod gateway;
pub(super) mod handle;
pub(super) mod leader;
mod now;
pub(super) mod records;
pub(super) mod standing;
mod stats;
pub(super) mod view;
