//! What a protocol crate provides to the server, and what it gets from the server.
use node_base::config::Extras;
use node_base::platform::{Listener, Stop};
use node_base::tasks::Task;
use node_cluster::listening::Budget;

use crate::handles::NodeHandles;

/// Serves one protocol. The task ends after the stop, once it has answered the requests that it has read.
pub type Protocol = fn(ListenerContext) -> Task;

/// What a door serves its clients with.
pub struct ListenerContext {
    pub handles: NodeHandles,
    pub extras: Extras,
    /// Each door has its own, so that publishers blocked by a full disk do not starve the other protocols.
    pub budget: Budget,
    pub listener: Box<dyn Listener>,
    pub stop: Stop,
}

/// The doors that a program is built with. A listener without its door is closed at the start.
#[derive(Clone, Copy, Default)]
pub struct Protocols {
    pub admin: Option<Protocol>,
    pub kafka: Option<Protocol>,
    pub redis: Option<Protocol>,
    pub nats: Option<Protocol>,
    pub amqp: Option<Protocol>,
}
