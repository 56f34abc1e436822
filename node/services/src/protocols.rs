//! What a protocol crate provides to the server, and what it gets from the server.
use node_base::config::Extras;
use node_base::platform::{Listener, Stop};
use node_base::tasks::Task;

use crate::handles::NodeHandles;

/// Serves one protocol. The task ends after the stop, once it has answered the requests that it has read.
pub type RunListener = fn(ListenerContext) -> Task;

/// Everything that a protocol needs to serve its clients.
pub struct ListenerContext {
    pub handles: NodeHandles,
    pub extras: Extras,
    pub listener: Box<dyn Listener>,
    pub stop: Stop,
}

/// The protocols that a program is built with. A listener whose protocol is absent is closed when the node starts.
#[derive(Clone, Copy, Default)]
pub struct Protocols {
    pub admin: Option<RunListener>,
    pub kafka: Option<RunListener>,
    pub redis: Option<RunListener>,
    pub nats: Option<RunListener>,
    pub amqp: Option<RunListener>,
}
