//! Accepts the client connections of every protocol, and runs one task for each. Invariant: after `serve` returns, no
//! connection task is left.
//!
//! # Connections
//! Each accepted connection enters the node's registry (`crate::connections`); `rejections` handles connections over
//! the limit. The socket counts its own bytes, so a protocol adds only the user and the client's name. A connection's
//! bytes and throttled time also count toward its user's metrics (`connections::user_metrics`). `write_buffer` holds
//! the output that is waiting to be sent to a client.
//!
//! While the node is out of service, the listener drops the connections that have used a replicated log, and resets new
//! connections of the protocols that cannot work without one (`verdict::outage`). A node with `secure = true` drops and
//! resets all network connections while its cluster ignores permissions (`access::open_mode`).
//!
//! # Memory and fairness
//! A connection charges a request to the node's budget before it reads the request (`intake`), and a long request as
//! its bytes arrive (`upload`). The intake also keeps bulk writers from delaying small writes (ADR 035). Every replica
//! reports its writes to `raft::fairness`. While some logs receive small writes and others large ones, a connection
//! with many bytes in flight is read in *turns* of a fixed size, and pauses after a request that is larger than a turn.
mod intake;
mod rejections;
mod upload;
mod write_buffer;

use std::time::Duration;

use node_base::metrics::ListenerLabel;
use node_base::platform::{Listener, Stop, Stream};
use node_base::retry::Retry;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::JoinSet;

use crate::access::awaits_mode;
use crate::{Cluster, Membership, OutageWatch, RegisteredConnection};

pub use intake::{Intake, STEP_BYTES};
use rejections::Rejections;
pub use upload::Upload;
pub use write_buffer::{EncodeTarget, LINGER, WriteBuffer, WriteError, linger};

/// How long connections may take to answer what they have read when the node stops.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// One bound listener of a node.
pub struct ClientListener {
    pub listener: Box<dyn Listener>,
    /// The protocol, for logs and metrics.
    pub label: ListenerLabel,
    /// Provides the node's membership, its metrics and the connection limit.
    pub cluster: Cluster,
    /// Whether every client needs a replicated log, so that a node that is out of service rejects new connections.
    pub needs_log: bool,
    /// How long a connection may continue to read requests after the node has begun to stop.
    pub stop_delay: Duration,
}

impl ClientListener {
    /// Runs `connection` for each client until `stop`, then lets the connections finish their requests.
    pub async fn serve<F>(self, stop: Stop, connection: impl Fn(Stream, RegisteredConnection) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.serve_or_reject(stop, connection, |_closed_at_once, _| None).await;
    }

    /// Like [`Self::serve`], but `rejection` tells a client over the connection limit why it is rejected.
    pub async fn serve_or_reject<F>(
        mut self,
        stop: Stop,
        connection: impl Fn(Stream, RegisteredConnection) -> F,
        rejection: impl Fn(Stream, RegisteredConnection) -> Option<F>,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let rejections = Rejections::new();
        let mut connections = JoinSet::new();
        let open = self.cluster.metrics().connections.get_or_create_owned(&self.label);
        loop {
            tokio::select! {
                biased;
                () = stop.stopped() => break,
                Some(ended) = connections.join_next() => self.note_end(ended),
                accepted = self.listener.accept() => match accepted {
                    Ok(mut stream) => {
                        let Some(delay) = self.accept_delay(&mut stream, &rejections) else { continue };
                        let (registered, closed) = self.cluster.connections().register(self.label, &mut stream);
                        let outage = registered.outage().clone();
                        let is_member = *self.cluster.access().membership.borrow() == Membership::Member;
                        let lacks_mode = is_member && !stream.is_in_process() && awaits_mode(self.cluster.access());
                        if lacks_mode || (self.needs_log && outage.current().is_some()) {
                            // Clients try their next address after a reset. An orderly close can mean a failed login.
                            self.cluster.metrics().connections_refused.get_or_create(&self.label).inc();
                            stream.reset();
                        } else if let Some(place) = self.cluster.connections().take_slot() {
                            let connection = connection(stream, registered);
                            connections.spawn(self.admit(&stop, place, delay, closed, outage, connection));
                        } else {
                            self.note_rejection(&rejections);
                            if let Some(place) = rejections.place()
                                && let Some(rejection) = rejection(stream, registered)
                            {
                                connections.spawn(self.admit(&stop, place, Duration::ZERO, closed, outage, rejection));
                            }
                        }
                    }
                    Err(error) => {
                        tracing::warn!(%error, listener = self.label.listener, "accepting a connection failed");
                        tokio::time::sleep(Retry::STANDARD.delay()).await;
                    }
                },
            }
            open.set(i64::try_from(connections.len()).unwrap_or(i64::MAX));
        }
        let listener = self.label.listener;
        let stop_timeout = self.stop_delay + STOP_GRACE;
        drop(self);
        let finish = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(stop_timeout, finish).await.is_err() {
            tracing::info!(connections = connections.len(), listener, "closing connections that are still busy");
            connections.shutdown().await;
        }
    }

    /// How long a new connection waits, in its own task, for its address's `connection_creation_rate`. `None` if it is
    /// to be closed at once, before it takes a place.
    fn accept_delay(&self, stream: &mut Stream, rejections: &Rejections) -> Option<Duration> {
        if stream.is_in_process() {
            return Some(Duration::ZERO);
        }
        let address = stream.peer_addr().ip();
        let delay = self.cluster.access().meters().accept_delay(address);
        if delay.is_none() {
            // franz-go takes an orderly close for a failed login, and drops its records.
            stream.reset_until();
            if let Some(refused) = rejections.count("too fast") {
                let listener = self.label.listener;
                tracing::warn!(refused, %address, listener, "a client address exceeded its connection rate quota");
            }
        }
        delay
    }

    /// Serves a connection once the node is a member. Until then the node may take a closed cluster for open. It also
    /// knows no topic, and a producer that repeatedly gets "unknown topic" drops its records.
    /// `closed` drops the connection, unless the protocol has taken over that task.
    fn admit<F: Future<Output = ()>>(
        &self,
        stop: &Stop,
        place: OwnedSemaphorePermit,
        delay: Duration,
        closed: oneshot::Receiver<String>,
        outage: OutageWatch,
        connection: F,
    ) -> impl Future<Output = ()> + use<F> {
        let access = self.cluster.access().clone();
        let stop = stop.clone();
        let needs_log = self.needs_log;
        let needs_mode = access.settings().is_secure && !outage.is_in_process();
        async move {
            let _place = place;
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let joined = tokio::select! {
                joined = access.await_membership() => joined.is_ok(),
                () = stop.stopped() => false,
                _ = outage.begun(), if needs_log => false,
            };
            if joined {
                tokio::select! {
                    biased;
                    Ok(_why) = closed => {}
                    () = outage.must_drop() => {}
                    () = access.revoked(|| if awaits_mode(&access) { Err(()) } else { Ok(()) }), if needs_mode => {}
                    () = connection => {}
                }
            }
        }
    }

    fn note_rejection(&self, rejections: &Rejections) {
        self.cluster.metrics().connections_refused.get_or_create(&self.label).inc();
        if let Some(refused) = rejections.count("refused") {
            let connections_max = self.cluster.config().limits.connections_max;
            tracing::warn!(
                refused,
                connections_max,
                listener = self.label.listener,
                "too many clients: rejecting new connections; check limits.connections_max and the open file limit"
            );
        }
    }

    fn note_end(&self, ended: Result<(), tokio::task::JoinError>) {
        if let Err(error) = ended
            && error.is_panic()
        {
            tracing::error!(%error, listener = self.label.listener, "a connection task panicked");
        }
    }
}
