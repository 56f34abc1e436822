//! The Kafka listener, tested with raw requests over real sockets: the behaviour that old and new clients rely on.
mod acls;
mod admin;
mod compact;
mod configs;
mod consumer_groups;
mod elect;
mod every_version;
mod fetch;
mod groups;
mod listeners;
pub mod login;
mod metadata;
mod migration;
mod produce;
mod reassign;
mod shares;
mod three;
mod transactions;
