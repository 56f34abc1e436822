//! Kafka share groups in one partition.
pub(crate) mod gateway;
pub(crate) mod leader;
