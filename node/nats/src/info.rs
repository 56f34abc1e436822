//! The line INFO, which tells a client of this node and of the others that it may go to.
use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use model::NodeId;
use node_cluster::{Cluster, ListenerKind, is_withdrawn};
use node_queues::subjects::{NATS_VERSION, server_name};
use serde_json::json;
use tokio::time::sleep;
use wire::nats::info_line;
use wire::sasl::Hash;

use super::Shared;

/// How often the node looks whether its clients have news to get.
const CHECK: Duration = Duration::from_millis(500);
/// The same length as in nats-server.
const NONCE_BYTES: usize = 11;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Situation {
    /// The living nodes that take NATS clients and are neither drained nor out of service.
    pub serving: Vec<NodeId>,
    /// This node is drained or stops, so its clients should move.
    pub is_leaving: bool,
}

impl Situation {
    pub fn of(cluster: &Cluster) -> Self {
        let image = cluster.image();
        let listening = image.nodes.values().filter(|node| node.listeners.contains_key(ListenerKind::Nats.name()));
        let is_leaving = |node| image.duty(node).is_some() || (node == cluster.node_id() && cluster.is_stopping());
        let living = listening.map(|node| node.id).filter(|node| cluster.is_presumed_alive(*node));
        let serving = living.filter(|node| !is_leaving(*node) && !is_withdrawn(cluster, *node));
        Self { serving: serving.collect(), is_leaving: is_leaving(cluster.node_id()) }
    }
}

/// Keeps the situation current. Never returns.
pub async fn follow(shared: &Shared) {
    loop {
        sleep(CHECK).await;
        let now = Situation::of(&shared.handles.cluster);
        shared.situation.send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
    }
}

pub fn has_logins(shared: &Shared) -> bool {
    shared.handles.cluster.access().switches().requires_login() || !shared.image().security().users.is_empty()
}

/// What INFO says of one connection.
#[derive(Clone, Copy)]
pub struct Greeting {
    pub id: u64,
    /// The address that the client connected to, and its own.
    pub via: SocketAddr,
    pub from: SocketAddr,
}

impl Greeting {
    /// The text that a client signs with its NKey. The node token is a random secret of this process, which never
    /// repeats a connection id. The nonce is therefore unpredictable and unique, and constant for a connection.
    pub fn nonce(&self, shared: &Shared) -> String {
        let key = shared.handles.cluster.access().node_token().bytes();
        let digest = Hash::Sha256.hmac(key, format!("NATS nonce {}", self.id).as_bytes());
        URL_SAFE_NO_PAD.encode(&digest[..NONCE_BYTES])
    }

    /// Only a client that may be served learns of the other nodes.
    pub fn line(&self, shared: &Shared, is_admitted: bool) -> String {
        let cluster = &shared.handles.cluster;
        let switches = cluster.access().switches();
        let Situation { serving, is_leaving } = shared.situation.borrow().clone();
        let addresses =
            serving.into_iter().filter_map(|node| cluster.nodes().address(node, ListenerKind::Nats, self.via));
        let url = |(host, port): (String, u16)| match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };

        let name = server_name(shared.node_id());
        let mut info = json!({
            "server_id": name, "server_name": name, "version": NATS_VERSION, "proto": 1, "go": "", "api_lvl": 1,
            "host": self.via.ip().to_canonical().to_string(), "port": self.via.port(),
            "client_id": self.id, "client_ip": self.from.ip().to_canonical().to_string(),
            "headers": true, "jetstream": true, "max_payload": shared.config.payload_bytes_max,
            "nonce": self.nonce(shared),
        });
        // Some clients look only whether a field is there, and send their password only if it is.
        let flags = [
            ("auth_required", has_logins(shared)),
            ("tls_required", switches.tls_required),
            ("tls_available", !switches.tls_required && cluster.access().has_certificate()),
            ("ldm", is_leaving || cluster.is_stopping()),
        ];
        flags.into_iter().filter(|(_, is_set)| *is_set).for_each(|(name, _)| info[name] = true.into());
        if is_admitted && shared.image().nodes.len() > 1 {
            info["connect_urls"] = addresses.map(url).collect();
        }
        info_line(&info.to_string())
    }
}
