//! How a node becomes a member of a cluster: as one of the expected founders, or by joining later.
//! Owns the roster, the record of that decision, which is on disk before another node learns of it.
//! Invariants: a directory takes part in one founding only; a node whose id is registered with another directory starts
//! no Raft group. Never erases a directory; `Membership` says what the node waits for or why it is rejected.
mod admission;
mod answer;
#[cfg(test)]
mod golden_tests;
mod roster;
mod seek;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock};

use model::NodeId;
use model::controller::Registration;
use node_base::Membership;
use node_base::config::{Config, Listener, Listeners};
use node_base::peer::Peers;
use node_base::peer::directory::{Directory, Member};
use node_base::peer::messages::Seen;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::Cluster;

pub use roster::{ControllerStart, Roster};

/// Why this node does not found, join or let join.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("node {0} is configured for another cluster")]
    OtherCluster(NodeId),
    #[error("node {0} is not one of the cluster's initial nodes, or has a different bootstrap_expect")]
    NotFounder(NodeId),
    #[error("node {node} already belongs to cluster {cluster}")]
    AlreadyMember { node: NodeId, cluster: String },
    /// The joining node tries again.
    #[error("this node does not belong to a cluster yet")]
    NoCluster,
    /// The request names another node or directory than the sender's.
    #[error("the join request does not match the node id or data directory of its sender")]
    NotItself,
    /// The joining node tries again.
    #[error("the registration of the joining node has not been replicated to this node yet")]
    NotRegistered,
    #[error(transparent)]
    Controller(#[from] node_base::Error),
    #[error(transparent)]
    Storage(#[from] storage::Error),
}

/// The ports this node listens on.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub kafka: u16,
    pub admin: u16,
    pub peer: u16,
    pub amqp: Option<u16>,
}

/// Founds or joins a cluster for one node.
pub struct Bootstrap {
    config: Config,
    /// The further listeners by their names, with the ports that are bound.
    optional: BTreeMap<String, Listener>,
    ports: Ports,
    peers: Arc<Peers>,
    engine: Arc<dyn storage::Engine>,
    membership: watch::Sender<Membership>,
    state: Mutex<State>,
    decided: Notify,
    cluster: OnceLock<Cluster>,
}

#[derive(Default)]
struct State {
    roster: Option<Roster>,
    /// The other nodes that answered the last round of probes.
    sees: BTreeMap<NodeId, Seen>,
    /// The local address of this node's connections to its seeds. Used if the listener is bound to all addresses.
    my_ip: Option<IpAddr>,
}

impl Bootstrap {
    /// Reads the roster, if the directory has one.
    ///
    /// # Errors
    /// The storage engine fails.
    pub fn new(
        config: Config,
        optional: BTreeMap<String, Listener>,
        ports: Ports,
        peers: Arc<Peers>,
        engine: Arc<dyn storage::Engine>,
        membership: watch::Sender<Membership>,
    ) -> Result<Self, storage::Error> {
        let roster: Option<Roster> = storage::roster::read(engine.as_ref())?;
        let format = storage::identity::read(engine.as_ref())?.map_or(0, |identity| identity.format);
        peers.directory().set_storage(i16::try_from(format).unwrap_or(i16::MAX));
        if let Some(roster) = &roster {
            peers.directory().set_cluster(roster.cluster.clone());
            peers.directory().learn(roster.members.iter().cloned());
        }
        let state = Mutex::new(State { roster, ..State::default() });
        let decided = Notify::new();
        let cluster = OnceLock::new();
        let bootstrap = Self { config, optional, ports, peers, engine, membership, state, decided, cluster };
        bootstrap.tell_address();
        Ok(bootstrap)
    }

    /// Puts this node's peer address into its hellos, once the address is known.
    fn tell_address(&self) {
        let is_unknown = self.peer_endpoint().0.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        if !is_unknown {
            self.directory().set_address(self.me().address);
        }
    }

    /// Sets the handle through which joining nodes are registered.
    pub fn attach(&self, cluster: Cluster) {
        let _attached_once = self.cluster.set(cluster);
    }

    fn directory(&self) -> &Directory {
        self.peers.directory()
    }

    /// What this node says of itself to the other nodes.
    fn me(&self) -> Member {
        let address = self.peer_endpoint();
        let address = format!("{}:{}", bracketed(&address.0), address.1);
        Member { node: self.directory().node(), store: self.directory().store(), address }
    }

    /// Host and port for the other nodes: `advertise`, else the bound address, else the address on the way to a seed.
    fn peer_endpoint(&self) -> (String, u16) {
        let listener = &self.config.listeners.peer;
        if let Some(advertised) = listener.advertise.as_deref().and_then(host_port) {
            return advertised;
        }
        let bound = listener.bind.ip();
        let ip = if bound.is_unspecified() { self.state.lock().my_ip.unwrap_or(bound) } else { bound };
        (ip.to_string(), self.ports.peer)
    }

    /// This node's registration in the controller.
    pub fn registration(&self) -> Registration {
        let endpoint = |advertise: &Option<String>, bound: IpAddr, port| {
            let advertised = advertise.as_deref().and_then(host_port);
            // An empty host stands for the address that a client itself connected to.
            let is_usual = bound.is_unspecified() || (bound.is_loopback() && !is_loopback_alias(bound));
            let fixed = if is_usual { String::new() } else { bound.to_string() };
            advertised.unwrap_or((fixed, port))
        };
        let Listeners { kafka, admin, amqp, .. } = &self.config.listeners;
        let mut listeners = vec![
            ("kafka", endpoint(&kafka.advertise, kafka.bind.ip(), self.ports.kafka)),
            ("admin", endpoint(&admin.advertise, admin.bind.ip(), self.ports.admin)),
            ("peer", self.peer_endpoint()),
        ];
        if let (Some(bind), Some(port)) = (amqp.bind, self.ports.amqp) {
            listeners.push(("amqp", endpoint(&amqp.advertise, bind.ip(), port)));
        }
        for (name, Listener { bind, advertise }) in &self.optional {
            listeners.push((name.as_str(), endpoint(advertise, bind.ip(), bind.port())));
        }
        let endpoint = |(host, port)| model::controller::Endpoint { host, port };
        Registration {
            id: self.directory().node(),
            store: self.directory().store(),
            listeners: listeners.into_iter().map(|(name, address)| (name.to_owned(), endpoint(address))).collect(),
            rack: self.config.rack.clone(),
        }
    }
}

/// Whether `ip` is a loopback address other than 127.0.0.1 and ::1. A listener there is reached at no other address.
pub(super) fn is_loopback_alias(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.is_loopback() && ip != Ipv4Addr::LOCALHOST)
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// Splits `host:port`, brackets of an IPv6 address included.
pub fn host_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((host.to_owned(), port.parse().ok()?)).filter(|(host, _)| !host.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_split() {
        assert_eq!(host_port("a.example:1"), Some(("a.example".to_owned(), 1)));
        assert_eq!(host_port("[::1]:9"), Some(("::1".to_owned(), 9)));
        assert_eq!(host_port("nothing"), None);
        assert_eq!(host_port(":9"), None);
        assert_eq!(bracketed("::1"), "[::1]");
    }
}
