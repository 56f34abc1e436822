//! The consumers that wait for messages of a named cursor.
pub(crate) mod gateway;
pub(crate) mod leader;
pub(crate) mod waiters;
