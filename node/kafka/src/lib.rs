//! Serves the Kafka protocol. This crate manages the connections of Kafka clients, and translates their requests into
//! calls to the services in `KafkaHandles`.
//!
//! `table` lists the supported APIs, and `api` has one file for each of them. This crate depends on no other protocol.
#![forbid(unsafe_code)]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use model::NodeId;
use model::controller::security::{Operation, Resource};
use node_base::config::{ExtraListener, Extras, Limits};
use node_base::memory::{Account, Holder, Share};
use node_base::metrics::{ListenerLabel, Metrics};
use node_base::platform::{Listener, Stop, Stream};
use node_base::tasks::Task;
use node_cluster::access::{Access, Action, Caller, Guarded, Meter, Permit, Rate, Throttle};
use node_cluster::listening::ClientListener;
use node_cluster::log::Log;
use node_cluster::{Base, Cluster, ListenerKind, RegisteredConnection};
use node_groups::Groups;
use node_queues::shares::Shares;
use node_services::ListenerContext;
use tokio::sync::SetOnce;
use wire::kafka::{ApiKey, ErrorCode, Str};

use sessions::{Bounds, Sessions};
use share_sessions::ShareSessions;

#[doc(hidden)]
pub use oversized::without_records;

mod answer;
mod api;
mod connection;
mod errors;
mod login;
mod oversized;
mod polls;
mod redirects;
mod rejections;
mod response;
mod sessions;
mod share_sessions;
mod table;
mod throttle;
mod view;

/// The metric label of this listener.
const LISTENER: ListenerLabel = ListenerLabel { listener: "kafka" };

/// The things of one request that the audit log names.
const AUDITED_MAX: usize = 20;

/// The services that Kafka clients may use.
#[derive(Clone)]
pub struct KafkaHandles {
    pub access: Access,
    pub log: Log,
    pub groups: Groups,
    pub shares: Shares,
    pub cluster: Cluster,
}

impl Deref for KafkaHandles {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.log
    }
}

/// This protocol's entry of [`node_services::Protocols`].
pub fn run_listener(context: ListenerContext) -> Task {
    let ListenerContext { handles, extras, listener, stop } = context;
    let (groups, shares) = (handles.groups, handles.shares);
    let handles = KafkaHandles { access: handles.access, log: handles.log, groups, shares, cluster: handles.cluster };
    Box::pin(serve(handles, extras, listener, stop))
}

/// Serves Kafka clients on `listener` until `stop`; returns once every connection is closed.
pub async fn serve(handles: KafkaHandles, extras: Extras, listener: Box<dyn Listener>, stop: Stop) {
    let shared = Arc::new(Shared::new(handles.clone(), &extras));
    let stop_delay = polls::WAIT_MAX;
    let listening = ClientListener { listener, label: LISTENER, cluster: handles.cluster, needs_log: true, stop_delay };
    let connection = |mut stream: Stream, registered: RegisteredConnection| {
        let _dropped_by_the_listener = registered.outage().note_log_use();
        let client = Client::new(&shared.handles, &mut stream, &registered);
        connection::serve(stream, registered, shared.clone(), Arc::new(client), stop.clone())
    };
    listening.serve(stop.clone(), connection).await;
}

/// What all connections of a node share.
struct Shared {
    handles: KafkaHandles,
    metrics: Arc<Metrics>,
    limits: Limits,
    /// Holds the requests that wait for a disk quota.
    blocked: Account,
    sessions: Sessions,
    share_sessions: ShareSessions,
    fetch_from_followers: bool,
}

impl Shared {
    fn new(handles: KafkaHandles, extras: &Extras) -> Self {
        let limits = handles.config().limits.clone();
        let metrics = handles.metrics().clone();
        let bounds = Bounds { sessions: limits.fetch_sessions_max, partitions: limits.fetch_session_partitions_max };
        let sessions = Sessions::new(bounds, metrics.sessions.clone());
        let blocked = handles.memory.account(Share::Requests, Holder::Task("Kafka requests blocked by a disk quota"));
        Self {
            metrics,
            handles,
            limits,
            blocked,
            sessions,
            share_sessions: ShareSessions::default(),
            fetch_from_followers: extras.fetch_from_followers,
        }
    }
}

/// The client at the other end of a connection.
struct Client {
    /// The number of the connection on this node.
    connection: u64,
    /// The address that the client connected to, which the node advertises unless another is configured.
    via: SocketAddr,
    /// The listener that the client connected to, unless that is `listeners.kafka`.
    extra_listener: Option<Arc<ExtraListener>>,
    peer: SocketAddr,
    /// Limits how many topics this connection may auto-create.
    topics: Meter,
    throttle: Throttle,
    /// The connection's accounts in the node's memory budget.
    requests: Account,
    responses: Account,
    /// Set by the first response that is no part of a login. Until then the connection ends with a reset: franz-go
    /// takes an orderly close without a response for a failed login, and drops its records.
    answered: Arc<SetOnce<()>>,
    /// Set once no further request is read. Those that were read are still served.
    closed: SetOnce<()>,
    rejections: parking_lot::Mutex<rejections::Rejections>,
    redirects: parking_lot::Mutex<redirects::Redirects>,
    polls: polls::MetadataPolls,
    /// Who is being served; `None` until the client has logged in, or a request has passed without a login.
    served: parking_lot::Mutex<Option<Arc<Caller>>>,
}

impl Client {
    fn new(handles: &KafkaHandles, stream: &mut Stream, registered: &RegisteredConnection) -> Self {
        let via = stream.local_addr();
        let peer = stream.peer_addr();
        Self {
            connection: registered.id(),
            via,
            extra_listener: stream.extra_listener(),
            peer,
            topics: handles.cluster.topics().auto_create_meter(),
            throttle: registered.throttle().clone(),
            requests: registered.account(Share::Requests),
            responses: registered.account(Share::Responses),
            answered: stream.reset_until(),
            closed: SetOnce::new(),
            rejections: Default::default(),
            redirects: Default::default(),
            polls: Default::default(),
            served: Default::default(),
        }
    }
}

/// One request being answered: everything its API may look at.
#[derive(Clone)]
struct Call {
    shared: Arc<Shared>,
    client: Arc<Client>,
    caller: Arc<Caller>,
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    /// What the client calls itself.
    client_id: Str,
}

impl Call {
    fn handles(&self) -> &KafkaHandles {
        &self.shared.handles
    }

    /// The code alone names nothing that the client may not know.
    fn authorize<A: Action, T: Guarded>(&self, action: A, guarded: T) -> Result<Permit<A, T>, ErrorCode> {
        self.handles()
            .access
            .authorize(&self.caller, action, guarded)
            .map_err(|forbidden| errors::forbidden_code(&forbidden))
    }

    /// Records in the audit log that this request changes these things, in one line of bounded length.
    fn note_change(&self, things: impl IntoIterator<Item = impl ToString>) {
        let things: BTreeSet<String> = things.into_iter().map(|thing| thing.to_string()).collect();
        let mut named: Vec<String> = things.iter().take(AUDITED_MAX).map(|thing| format!("{thing:.300}")).collect();
        if things.len() > AUDITED_MAX {
            named.push(format!("{} more", things.len() - AUDITED_MAX));
        }
        self.handles().access.note_change(&self.caller, format_args!("{}: {}", self.api.name(), named.join(", ")));
    }

    /// Whether a list shows the client something.
    fn may_describe(&self, resource: Resource<'_>) -> bool {
        self.handles().access.may(&self.caller, Operation::Describe, &resource)
    }

    /// What the client may do to a topic, a group or the cluster, as a bit for each operation (KIP-430).
    fn operations(&self, resource: Resource<'_>) -> i32 {
        let all = resource.kind.acl_operations();
        let allowed = all.iter().filter(|operation| self.handles().access.may(&self.caller, **operation, &resource));
        allowed.filter_map(|operation| operation.kafka()).map(|code| 1 << code).sum()
    }

    fn throttle_time_ms(&self, rate: Rate) -> i32 {
        throttle::time_ms(&self.client.throttle, rate)
    }

    /// Where the client connects from, as Kafka shows it.
    fn client_host(&self) -> String {
        format!("/{}", self.client.peer.ip().to_canonical())
    }

    /// The host, port and rack of a node, as advertised to this client. `None` if the node lacks the client's listener.
    fn endpoint(&self, node: NodeId) -> Option<(String, u16, Option<String>)> {
        let cluster = &self.handles().cluster;
        let (host, port) = match &self.client.extra_listener {
            Some(extra) => cluster.nodes().listener_address(node, &extra.registered_name(), self.client.via)?,
            None => cluster.nodes().address(node, ListenerKind::Kafka, self.client.via)?,
        };
        let rack = self.handles().image().nodes.get(&node).and_then(|node| node.rack.clone());
        Some((host, port, rack))
    }

    /// The node for admin requests: the controller's leader if the client can reach it, else this node.
    fn controller(&self) -> NodeId {
        let reachable = self.handles().controller().filter(|node| self.endpoint(*node).is_some());
        reachable.unwrap_or(self.handles().node_id())
    }
}
