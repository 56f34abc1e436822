//! The Kafka listener, tested with raw requests over real sockets: the behaviour that old and new clients rely on.
mod admin;
mod client;
mod compact;
mod configs;
mod consumer_groups;
mod elect;
mod every_version;
mod fetch;
mod groups;
mod metadata;
mod migration;
mod node;
mod produce;
mod queue_verbs;
mod queues;
mod reassign;
mod three;
