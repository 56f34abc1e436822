//! Consumers that acknowledge nothing.
pub(crate) mod gateway;
pub(crate) mod leader;
