//! Redis consumer groups and JetStream consumers.
pub(crate) mod activity;
pub(crate) mod advisories;
pub(crate) mod filter;
pub(crate) mod gateway;
pub(crate) mod leader;
pub(crate) mod lease_renewal;
