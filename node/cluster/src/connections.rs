//! Tracks, limits and closes the client connections of all protocols.
//!
//! Operators need one list of clients, and limits must apply across protocols, so each node keeps a single registry of
//! its open connections. A listener checks the node's connection limit, and registers each connection that it accepts.
//! The protocol handler then records the login, the client's name and its AMQP channels (`channels`). The limits per
//! user and per virtual host count only this node's connections. Ordinary requests do not take the registry's lock:
//! traffic is counted per connection, and added to the user's metrics periodically (`user_metrics`).
//!
//! An entry is removed when its `RegisteredConnection` is dropped, or when the node closes the connection. Nothing here
//! is replicated. `clients` gathers the lists of all nodes on request, and names the nodes that do not respond.
mod channels;
mod clients;
mod user_metrics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::GroupId;
use model::controller::quotas::QuotaKey;
use node_base::log_limit::LogLimit;
use node_base::memory::{Account, Holder, Share};
use node_base::metrics::ListenerLabel;
use node_base::platform::{ByteMeter, Stream};
use node_peer::rpc::channels::ChannelReport;
use node_peer::rpc::clients::{ClientReport, ClientTraffic, ConnectionReport};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use self::channels::ChannelList;
use self::user_metrics::UserMetrics;
use crate::access::{Access, Caller, Throttle};
use crate::{Base, OutageWatch};

pub use channels::ListedChannel;
pub use clients::BlockedConnections;

/// How often the node looks for AMQP connections whose virtual host has been deleted, in order to close them.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a connection's totals of bytes sent and received are sampled. The bytes per second that operators see are
/// an average over one to two such intervals.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum length in bytes of the name that a client gives its connection, such as a Kafka client id. Longer names
/// are truncated.
pub const CLIENT_NAME_BYTES_MAX: usize = 1_024;
/// The key of the AMQP client property that holds a client's self-chosen name. The names of clients of other protocols
/// are stored under the same key.
const NAME: &str = "connection_name";

struct Registry {
    places: Arc<Semaphore>,
    last: AtomicU64,
    /// How many AMQP connections have completed their handshake since this node started, including those that have
    /// closed.
    amqp_opened: AtomicU64,
    open: Mutex<BTreeMap<u64, Open>>,
    rejections: LogLimit,
}

/// What this node tracks about one open client connection, in order to list it for operators, count its traffic and
/// close it.
struct Open {
    report: ClientReport,
    channels: ChannelList,
    has_published: bool,
    waits_for_disk_quota: bool,
    meter: Arc<ByteMeter>,
    throttle: Throttle,
    user_metrics: UserMetrics,
    /// The connection's byte counters at the earlier of its last two periodic samples. The bytes per second that
    /// operators see are the average since that sample.
    older: Sample,
    newer: Sample,
    close: oneshot::Sender<String>,
}

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    bytes_in: u64,
    bytes_out: u64,
}

impl Sample {
    fn of(meter: &ByteMeter, at: Instant) -> Self {
        Self { at, bytes_in: meter.read.load(Ordering::Relaxed), bytes_out: meter.written.load(Ordering::Relaxed) }
    }

    fn traffic_since(self, earlier: Self, throttled: Duration) -> ClientTraffic {
        // Divide by at least one second, or the first bytes of a new connection would yield a huge rate.
        let seconds = (self.at - earlier.at).as_secs_f64().max(1.0);
        let rate = |bytes: u64| (bytes as f64 / seconds).ceil() as u64;
        ClientTraffic {
            bytes_in: self.bytes_in,
            bytes_out: self.bytes_out,
            rate_in: rate(self.bytes_in - earlier.bytes_in),
            rate_out: rate(self.bytes_out - earlier.bytes_out),
            throttled_ms: throttled.as_millis() as u64,
        }
    }
}

impl Open {
    fn connection(&self) -> ConnectionReport {
        ConnectionReport { channels: self.channels.count(), ..self.report.connection.clone() }
    }
}

/// A user or a virtual host has reached a connection or channel limit on this node. The messages match RabbitMQ's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitReached {
    #[error("connection refused for user '{user}': user connection limit ({limit}) is reached")]
    UserConnections { user: String, limit: u64 },
    #[error("access to vhost '{vhost}' refused for user '{user}': connection limit ({limit}) is reached")]
    VhostConnections { vhost: String, user: String, limit: u64 },
    #[error("number of channels opened for user '{user}' has reached the maximum allowed user limit of ({limit})")]
    Channels { user: String, limit: u64 },
}

/// The handle through which the code that serves a client connection records the client's user, name and channels.
/// Dropping the handle removes the connection from this node's list of open connections.
pub struct RegisteredConnection {
    connections: Connections,
    number: u64,
    throttle: Throttle,
    outage: OutageWatch,
}

impl RegisteredConnection {
    /// Returns the connection's id, which is positive and unique on this node since its start.
    pub fn id(&self) -> u64 {
        self.number
    }

    /// Opens an account of this connection in the node's memory budget.
    pub fn account(&self, share: Share) -> Account {
        self.connections.base.memory.account(share, Holder::Connection(self.number))
    }

    /// Returns the rate limiter that delays this connection when it exceeds a client quota. Quotas are set per user and
    /// client id, so the limiter switches quotas when either changes.
    pub fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    pub fn outage(&self) -> &OutageWatch {
        &self.outage
    }

    /// Runs a closure on this connection's entry in the node's list of open connections, under the list's lock. Returns
    /// `None` if the node has already closed the connection.
    fn with<T>(&self, work: impl FnOnce(&mut Open) -> T) -> Option<T> {
        self.connections.registry.open.lock().get_mut(&self.number).map(work)
    }

    /// Records the connection's user and virtual host, and counts the connection toward their limits. `vhost` is empty
    /// for a protocol without virtual hosts.
    ///
    /// # Errors
    /// The user or the virtual host has reached its connection limit. The login is then not recorded.
    pub fn note_login(&self, caller: &Caller, vhost: &str) -> Result<(), LimitReached> {
        let user = caller.principal.name();
        let quotas = self.connections.base.image().quotas().clone();
        // Connection limits do not apply to a client that has yet to authenticate, or it could never send its
        // credentials.
        let is_limited = caller.principal.quota_user().is_some() && self.connections.access.admits(caller).is_ok();
        let mut all = self.connections.registry.open.lock();
        if is_limited {
            let is_full = |limit: u64, is_alike: &dyn Fn(&ConnectionReport) -> bool| {
                // A connection that authenticates again already counts toward the connection limits, and must not count
                // twice.
                let has_place = all.get(&self.number).is_some_and(|open| is_alike(&open.report.connection));
                !has_place && all.values().filter(|open| is_alike(&open.report.connection)).count() as u64 >= limit
            };
            if let Some(limit) = quotas.vhost_limit(vhost, QuotaKey::MaxConnections)
                && is_full(limit, &|other| other.vhost == vhost)
            {
                return Err(self.reject(
                    user,
                    LimitReached::VhostConnections { vhost: vhost.to_owned(), user: user.to_owned(), limit },
                ));
            }
            if let Some(limit) = quotas.user_limit(user, QuotaKey::MaxConnections)
                && is_full(limit, &|other| other.user == user)
            {
                return Err(self.reject(user, LimitReached::UserConnections { user: user.to_owned(), limit }));
            }
        }

        if let Some(open) = all.get_mut(&self.number) {
            open.user_metrics.set_user(self.connections.base.metrics().traffic.users.of(user));
            let connection = &mut open.report.connection;
            connection.user = user.to_owned();
            connection.vhost = vhost.to_owned();
            if caller.is_encrypted() {
                connection.client.insert("tls".to_owned(), "yes".to_owned());
            }
            if open.report.is_open_amqp() {
                self.connections.registry.amqp_opened.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.throttle.set_user(caller.principal.quota_user());
        caller.throttle.get_or_init(|| self.throttle.clone());
        Ok(())
    }

    /// Records the properties that an AMQP client sends in its handshake. They may include the client's name.
    pub fn set_properties(&self, properties: BTreeMap<String, String>) {
        self.with(|open| open.report.connection.client.extend(properties));
        self.throttle.set_client_id(&self.name().unwrap_or_default());
    }

    /// Returns the name that the client has given its connection, such as a Kafka client id or AMQP's
    /// `connection_name`.
    pub fn name(&self) -> Option<String> {
        self.with(|open| open.report.connection.client.get(NAME).cloned()).flatten()
    }

    /// Records the name that a client gives its connection. Quotas that are set per client id match this name. An empty
    /// name removes the name.
    pub fn set_name(&self, name: &str) {
        let name = &name[..name.floor_char_boundary(CLIENT_NAME_BYTES_MAX)];
        self.throttle.set_client_id(name);
        self.with(|open| match name {
            "" => open.report.connection.client.remove(NAME),
            name => open.report.connection.client.insert(NAME.to_owned(), name.to_owned()),
        });
    }

    /// Registers an AMQP channel of this connection. The channel counts toward its user's limit until the returned
    /// handle is dropped.
    ///
    /// # Errors
    /// The user has reached its channel limit on this node.
    pub fn list_channel(&self, caller: &Caller, number: u16) -> Result<ListedChannel, LimitReached> {
        let quotas = self.connections.base.image().quotas().clone();
        let mut all = self.connections.registry.open.lock();
        if let Some(user) = caller.principal.quota_user()
            && let Some(limit) = quotas.user_limit(user, QuotaKey::MaxChannels)
        {
            let of_user = all.values().filter(|open| open.report.connection.user == user);
            if of_user.map(|open| open.channels.count() as u64).sum::<u64>() >= limit {
                return Err(self.reject(user, LimitReached::Channels { user: user.to_owned(), limit }));
            }
        }
        Ok(all.get_mut(&self.number).map(|open| open.channels.add(number)).unwrap_or_default())
    }

    /// Logs that `user` has reached a connection or channel limit, and returns `reason`. Kafka's protocol cannot report
    /// the reason to the client, so only the log shows it.
    fn reject(&self, user: &str, reason: LimitReached) -> LimitReached {
        if let Some(refused) = self.connections.registry.rejections.count(user) {
            tracing::warn!(refused, %reason, "a client has exceeded its quota");
        }
        reason
    }

    /// Records that the connection has published a message. As in RabbitMQ, only such connections are listed as blocked
    /// while a node is low on disk space.
    pub fn note_publish(&self) {
        self.with(|open| open.has_published = true);
    }

    /// Records whether the connection's publishing is paused because a quota on stored bytes is reached, so that
    /// operators see the connection as blocked.
    pub fn set_waits_for_disk_quota(&self, waits: bool) {
        self.with(|open| open.waits_for_disk_quota = waits);
    }

    /// Waits until the node wants this connection closed, for example at an operator's request, and returns the reason.
    /// The caller can then tell the client why, and must close the socket itself. If this method is never called, the
    /// socket is simply dropped. Call it only once.
    pub fn closed(&self) -> impl Future<Output = String> + use<> {
        let (close, closed) = oneshot::channel();
        self.with(|open| open.close = close);
        async move { closed.await.unwrap_or_default() }
    }
}

impl Drop for RegisteredConnection {
    fn drop(&mut self) {
        self.connections.registry.open.lock().remove(&self.number);
    }
}

impl Registry {
    fn new(max: usize) -> Self {
        let places = Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS)));
        Self {
            places,
            last: AtomicU64::default(),
            amqp_opened: AtomicU64::default(),
            open: Mutex::default(),
            rejections: LogLimit::default(),
        }
    }
}

/// Tracks this node's open client connections of all protocols, and gathers those of the other nodes for operators.
#[derive(Clone)]
pub struct Connections {
    base: Arc<Base>,
    access: Access,
    registry: Arc<Registry>,
}

impl Connections {
    pub(crate) fn new(base: Arc<Base>, access: Access) -> Self {
        Self { registry: Arc::new(Registry::new(base.config.limits.connections_max)), base, access }
    }

    /// Returns the number of AMQP connections opened since this node started, and the number that are open now.
    pub fn amqp_counts(&self) -> (u64, u64) {
        let all = self.registry.open.lock();
        let open = all.values().filter(|open| open.report.is_open_amqp()).count();
        (self.registry.amqp_opened.load(Ordering::Relaxed), open as u64)
    }

    /// Counts one more client connection toward this node's limit, `limits.connections_max`, until the returned permit
    /// is dropped. Returns `None` if the limit is reached.
    pub fn take_slot(&self) -> Option<OwnedSemaphorePermit> {
        self.registry.places.clone().try_acquire_owned().ok()
    }

    /// Adds an accepted client connection to this node's list, and starts counting its bytes. The returned receiver
    /// gets a reason when the node wants the connection closed, unless the code that serves the connection waits for
    /// that itself with [`RegisteredConnection::closed`].
    pub fn register(
        &self,
        protocol: ListenerLabel,
        stream: &mut Stream,
    ) -> (RegisteredConnection, oneshot::Receiver<String>) {
        let peer = stream.peer_addr();
        let local = stream.local_addr();
        let connection = ConnectionReport {
            name: format!("{peer} -> {local}"),
            node: self.base.node_id(),
            user: String::new(),
            vhost: String::new(),
            peer_host: peer.ip().to_canonical().to_string(),
            peer_port: peer.port(),
            host: local.ip().to_canonical().to_string(),
            port: local.port(),
            connected_ms: self.base.clock().wall_ms(),
            client: BTreeMap::new(),
            channels: 0,
        };
        let report = ClientReport { connection, protocol: protocol.listener.to_owned(), traffic: None };

        let meter = stream.meter();
        let first = Sample::of(&meter, Instant::now());
        let (close, closed) = oneshot::channel();
        let channels = ChannelList::default();
        let throttle = Throttle::new(self.access.meters().clone());
        let open = Open {
            report,
            channels,
            has_published: false,
            waits_for_disk_quota: false,
            user_metrics: UserMetrics::new(meter.clone(), throttle.clone()),
            meter,
            throttle: throttle.clone(),
            older: first,
            newer: first,
            close,
        };

        let number = self.registry.last.fetch_add(1, Ordering::Relaxed) + 1;
        self.registry.open.lock().insert(number, open);
        let outage = OutageWatch::new(self.base.verdicts().watch(), stream.is_in_process());
        (RegisteredConnection { connections: self.clone(), number, throttle, outage }, closed)
    }

    /// Samples each connection's byte counters for its traffic rates, and updates the per-user metrics. Call it about
    /// once a second.
    pub fn sample(&self) {
        let now = Instant::now();
        for open in self.registry.open.lock().values_mut() {
            open.user_metrics.add_new();
            if now - open.newer.at >= SAMPLE_INTERVAL {
                open.older = std::mem::replace(&mut open.newer, Sample::of(&open.meter, now));
            }
        }
    }

    /// Lists the client connections of all protocols that are open on this node, with their traffic.
    #[doc(hidden)]
    pub fn clients_here(&self) -> Vec<ClientReport> {
        let now = Instant::now();
        let report = |open: &Open| ClientReport {
            connection: open.connection(),
            protocol: open.report.protocol.clone(),
            traffic: Some(Sample::of(&open.meter, now).traffic_since(open.older, open.throttle.throttled())),
        };
        self.registry.open.lock().values().map(report).collect()
    }

    /// Describes the open connection that has this [`RegisteredConnection::id`], without its traffic.
    #[doc(hidden)]
    pub fn client_here(&self, id: u64) -> Option<ClientReport> {
        self.registry.open.lock().get(&id).map(|open| open.report.clone())
    }

    /// Lists the AMQP connections on this node that have completed their handshake.
    #[doc(hidden)]
    pub fn connections_here(&self) -> Vec<ConnectionReport> {
        let open = self.registry.open.lock();
        open.values().filter(|open| open.report.is_open_amqp()).map(Open::connection).collect()
    }

    /// Returns the names of this node's connections that may not publish, because a node is low on disk space or a
    /// quota on stored bytes is reached.
    #[doc(hidden)]
    pub fn blocked_here(&self) -> Vec<String> {
        let is_alarm = !self.base.disk_alarms().is_empty();
        let open = self.registry.open.lock();
        let blocked = open.values().filter(|open| open.waits_for_disk_quota || (is_alarm && open.has_published));
        blocked.map(|open| open.report.connection.name.clone()).collect()
    }

    /// Returns this node's AMQP channels by connection. With `queue`, returns only the channels that consume from it.
    #[doc(hidden)]
    pub fn channels_here(&self, queue: Option<GroupId>) -> Vec<(ConnectionReport, Vec<ChannelReport>)> {
        let mut by_connection = Vec::new();
        for open in self.registry.open.lock().values() {
            let channels = open.channels.reports(queue);
            if !channels.is_empty() {
                by_connection.push((open.report.connection.clone(), channels));
            }
        }
        by_connection
    }

    /// Closes the AMQP connections to deleted virtual hosts. Never returns.
    pub async fn close_for_deleted_vhosts(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let image = self.base.image();
            let is_lost = |_: &u64, open: &mut Open| {
                open.report.is_open_amqp() && image.topology.vhost(&open.report.connection.vhost).is_none()
            };
            for (_, Open { report, close, .. }) in self.registry.open.lock().extract_if(.., is_lost) {
                let _gone = close.send(format!("vhost '{}' is deleted", report.connection.vhost));
            }
        }
    }

    /// Closes the client connection with this name (`client address -> node address`) if it is on this node, and
    /// returns whether it did. `scope` can restrict the search to AMQP connections.
    #[doc(hidden)]
    pub fn close_connection_here(&self, scope: ClientScope, name: &str, why: &str) -> bool {
        let is_named = |_: &u64, open: &mut Open| open.report.connection.name == name && scope.has(&open.report);
        let found = self.registry.open.lock().extract_if(.., is_named).next();
        found.is_some_and(|(_, open)| open.close.send(why.to_owned()).is_ok())
    }
}

/// Selects which client connections an operator's request lists or closes: only AMQP, or those of all protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientScope {
    /// Only the AMQP connections that have completed their handshake.
    Amqp,
    All,
}

impl ClientScope {
    pub(super) fn has(self, client: &ClientReport) -> bool {
        self == Self::All || client.is_open_amqp()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_counts_from_the_earlier_sample_and_over_a_second_at_least() {
        let earlier = Sample { at: Instant::now(), bytes_in: 1_000, bytes_out: 50 };
        for (after_ms, rate_in) in [(5_000, 100), (0, 500)] {
            let now = Sample { at: earlier.at + Duration::from_millis(after_ms), bytes_in: 1_500, bytes_out: 50 };
            assert_eq!(
                now.traffic_since(earlier, Duration::from_secs(2)),
                ClientTraffic { bytes_in: 1_500, bytes_out: 50, rate_in, rate_out: 0, throttled_ms: 2_000 }
            );
        }
    }
}
