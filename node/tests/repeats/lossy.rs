//! A cluster of three nodes in which a leader's response can be lost after the request has taken effect, and in which
//! followers can stop responding.
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use model::GroupId;
use node::config::Extras;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use crate::amqp::frames::listening;
use crate::support::free_address;
use crate::support::node::{Node, start_three_with_extras, until};

/// For how long a node's connections break instead of carrying a response.
const LOSS_TIME: Duration = Duration::from_millis(200);

/// The loss of the responses that follow the next entry of a log.
struct Loss {
    leader: raft::Group,
    applied: u64,
    began: Option<Instant>,
}

/// Forwards the connections of other nodes to one node's peer port.
#[derive(Clone, Default)]
struct Relay {
    loss: Arc<Mutex<Option<Loss>>>,
    is_silent: Arc<AtomicBool>,
}

impl Relay {
    async fn run(self, address: SocketAddr, node: SocketAddr) {
        let listener = TcpListener::bind(address).await.unwrap();
        while let Ok((caller, _)) = listener.accept().await {
            tokio::spawn(self.clone().forward(caller, node));
        }
    }

    async fn forward(self, mut caller: TcpStream, node: SocketAddr) -> std::io::Result<()> {
        let mut node = TcpStream::connect(node).await?;
        caller.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let (mut requests, mut to_caller) = caller.split();
        let (mut responses, mut to_node) = node.split();
        let respond = async {
            let mut buffer = vec![0; 64 << 10];
            loop {
                let count = responses.read(&mut buffer).await?;
                if count == 0 || self.loses() {
                    return Ok(());
                }
                if !self.is_silent.load(Ordering::Relaxed) {
                    to_caller.write_all(&buffer[..count]).await?;
                }
            }
        };
        tokio::select! {
            copied = tokio::io::copy(&mut requests, &mut to_node) => copied.map(drop),
            ended = respond => ended,
        }
    }

    fn loses(&self) -> bool {
        let mut loss = self.loss.lock().unwrap();
        let Some(loss) = loss.as_mut().filter(|loss| *loss.leader.applied().borrow() > loss.applied) else {
            return false;
        };
        loss.began.get_or_insert_with(Instant::now).elapsed() < LOSS_TIME
    }
}

pub struct LossyCluster {
    pub nodes: Vec<Node>,
    relays: [Relay; 3],
}

impl LossyCluster {
    pub async fn start() -> Self {
        let relays: [Relay; 3] = Default::default();
        let addresses = [(); 3].map(|()| free_address());
        let mut extras = Extras::default();
        extras.redis.bind = Some(([127, 0, 0, 1], 0).into());
        extras.redis.may_flush = true;
        extras.nats.bind = Some(([127, 0, 0, 1], 0).into());

        let nodes = start_three_with_extras(&extras, |config| {
            let index = config.node_id as usize - 1;
            tokio::spawn(relays[index].clone().run(addresses[index], config.listeners.peer.bind));
            config.listeners.peer.advertise = Some(addresses[index].to_string());
            config.seeds = addresses.iter().map(ToString::to_string).collect();
            listening(config);
        });
        Self { nodes: nodes.await, relays }
    }

    /// Waits until `group` has a leader, and returns the index of its node and its replica.
    pub async fn leader(&self, group: GroupId) -> (usize, raft::Group) {
        let led_by = |(index, node): (usize, &Node)| {
            let raft = node
                .handles()
                .cluster
                .replicas()
                .raft_groups()
                .into_iter()
                .find(|raft| raft.id() == group && raft.knows_end())?;
            Some((index, raft))
        };
        until("a leader", async || self.nodes.iter().enumerate().find_map(led_by)).await
    }

    /// From here on, only the node with this index responds to other nodes. All nodes still send their heartbeats.
    pub fn silence_all_but(&self, index: usize) {
        for (other, relay) in self.relays.iter().enumerate() {
            relay.is_silent.store(other != index, Ordering::Relaxed);
        }
    }

    /// Runs `request` with a node that does not lead `group`, and loses the response to the request's first write.
    pub async fn losing_response<T>(&self, group: GroupId, request: impl AsyncFnOnce(&Node) -> T) -> T {
        let (index, leader) = self.leader(group).await;
        let applied = *leader.applied().borrow();
        *self.relays[index].loss.lock().unwrap() = Some(Loss { leader, applied, began: None });

        let response = request(&self.nodes[(index + 1) % 3]).await;
        let loss = self.relays[index].loss.lock().unwrap().take();
        assert!(loss.is_some_and(|loss| loss.began.is_some()), "no response was lost");
        response
    }
}
