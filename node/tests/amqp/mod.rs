//! The AMQP listener, tested frame by frame over real sockets: what clients rely on, and how hostile input is handled.

mod arguments;
mod channels;
mod clients;
mod cursors;
mod definitions;
mod delivery_count;
mod differential;
mod ends;
pub mod frames;
mod full;
mod handshake;
mod keeps;
mod limit_pages;
mod limits;
mod management;
mod memory;
mod messages;
mod policies;
mod quotas;
mod rabbit_rules;
mod replies;
mod streams;
mod tools;
mod traces;
mod vhosts;
