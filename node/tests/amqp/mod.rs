//! The AMQP listener, tested frame by frame over real sockets: what clients rely on, and how hostile input is handled.
#[path = "../kafka/client.rs"]
#[allow(dead_code, reason = "shared with the tests of the other protocol")]
mod client;
#[path = "../kafka/node.rs"]
#[allow(dead_code, reason = "shared with the tests of the other protocol")]
mod node;

mod arguments;
mod channels;
mod cursors;
mod definitions;
mod differential;
mod ends;
mod frames;
mod handshake;
mod keeps;
mod limits;
mod management;
mod messages;
mod policies;
mod rabbit_rules;
mod replies;
mod tools;
mod traces;
mod vhosts;
