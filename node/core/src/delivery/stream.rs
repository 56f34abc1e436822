//! Appends to, reads, trims and expires streams.
pub(crate) mod gateway;
pub(crate) mod leader;
pub(crate) mod subscription;
