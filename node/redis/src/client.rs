//! A connected client as its commands see it: who it is, which streams and groups it may use, and where replies go.
//! Invariant: every command asks for its permits anew.
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use model::controller::security::Operation;
use node_base::memory::Share;
use node_cluster::RegisteredConnection;
use node_cluster::access::{
    Access, AccessError, Action, Caller, Describe, InsecureClientGuard, Permit, Principal, Rate, Read, Throttle,
};
use node_delivery::{Delivery, Handover, NamedCursor, StreamHandle};
use node_queues::Queues;
use node_queues::keys::Keys;
use node_queues::subjects::{ChannelSession, Subjects};
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce, watch};
use tokio::time::{Instant, sleep_until};
use wire::resp::{Protocol, Reply};

use super::Shared;
use super::failure::{End, Failure, Result, WRONG_LOGIN};
use super::output::{Output, STEP_WITHIN, Subscriber};

/// A client that has closed its side may still read, but not if its command has taken this long.
const GONE_AFTER: Duration = Duration::from_secs(1);

pub struct Client {
    pub shared: Arc<Shared>,
    pub registered: RegisteredConnection,
    /// The address that the client connected to.
    pub via: SocketAddr,
    pub output: Arc<Output>,
    pub channels: ChannelSession,
    /// Set when no further command will come.
    pub has_left: SetOnce<()>,
    /// Set while the running command's reply counts against `consumer_byte_rate`.
    pub is_reading: AtomicBool,
    /// Told when the input has been full for so long that only a reply can show whether the client is still there.
    pub stalled: Notify,
    /// Since when large requests of the client hold budget. They keep the time alive.
    holds_since: watch::Sender<Weak<Instant>>,
    /// Anonymous, or the user of the client's certificate.
    at_first: Arc<Caller>,
    login: Mutex<Login>,
}

struct Login {
    caller: Arc<Caller>,
    /// Set once the caller has been served.
    visit: Option<InsecureClientGuard>,
}

impl Client {
    pub fn new(shared: Arc<Shared>, registered: RegisteredConnection, caller: Caller, via: SocketAddr) -> Self {
        let at_first = Arc::new(caller);
        let output = Arc::new(Output::new(registered.account(Share::Responses)));
        let subscriber = Subscriber { output: output.clone() };
        Self {
            registered,
            output,
            channels: shared.handles.subjects.channel_session(Arc::new(subscriber)),
            shared,
            via,
            has_left: SetOnce::new(),
            is_reading: AtomicBool::new(false),
            stalled: Notify::new(),
            holds_since: watch::Sender::default(),
            login: Mutex::new(Login { caller: at_first.clone(), visit: None }),
            at_first,
        }
    }

    pub fn access(&self) -> &Access {
        &self.shared.handles.access
    }

    pub fn throttle(&self) -> &Throttle {
        self.registered.throttle()
    }

    pub fn queues(&self) -> &Queues {
        &self.shared.handles.queues
    }

    pub fn keys(&self) -> &Keys {
        &self.shared.handles.keys
    }

    pub fn delivery(&self) -> &Delivery {
        self.queues().delivery()
    }

    pub fn subjects(&self) -> &Subjects {
        &self.shared.handles.subjects
    }

    /// Whether the client is in RESP2's subscribed mode, where it cannot tell a reply from a message.
    pub fn only_listens(&self) -> bool {
        self.output.protocol() == Protocol::Resp2 && self.channels.is_subscribed()
    }

    pub fn caller(&self) -> Arc<Caller> {
        self.login.lock().caller.clone()
    }

    pub fn log_in(&self, principal: Principal) -> Result<()> {
        // Subscriptions keep the caller that made them, so a renewal must extend that caller's login.
        let current = self.caller();
        if current.principal == principal && self.access().tokens().time_left(&current).is_some() {
            return self
                .access()
                .tokens()
                .renew(&current, &principal)
                .map_err(|_| Failure::Refused(WRONG_LOGIN.to_owned()));
        }

        let caller = Arc::new(self.at_first.as_principal(principal));
        *self.login.lock() = Login { visit: Some(self.visit(&caller)?), caller };
        Ok(())
    }

    fn visit(&self, caller: &Caller) -> Result<InsecureClientGuard> {
        self.registered.note_login(caller, "").map_err(|_| Failure::NoPlace)?;
        Ok(self.access().visit(caller))
    }

    /// Makes the connection as it was when it began.
    pub fn reset(&self) {
        self.channels.clear();
        *self.login.lock() = Login { caller: self.at_first.clone(), visit: None };
        let _or_the_next_command_is_rejected = self.registered.note_login(&self.at_first, "");
        self.registered.set_name("");
        self.output.set_protocol(Protocol::Resp2);
    }

    /// Whether the client has yet to log in.
    pub fn is_stranger(&self) -> bool {
        self.access().admits(&self.caller()).is_err()
    }

    /// Checks that the client may be served.
    pub fn admit(&self) -> Result<()> {
        let Login { caller, visit } = &mut *self.login.lock();
        if let Err(rejection) = self.access().admits(caller) {
            self.access().reject(caller, rejection);
            return Err(Failure::Refused("NOAUTH Authentication required.".to_owned()));
        }
        if visit.is_none() {
            *visit = Some(self.visit(caller)?);
        }
        Ok(())
    }

    /// A client that has not been served may still log in.
    pub fn may_stay(&self) -> std::result::Result<(), AccessError> {
        self.channels.check_logins()?;
        let login = self.login.lock();
        match login.visit {
            Some(_) => self.access().admits(&login.caller),
            None => self.access().admits_transport(&login.caller),
        }
    }

    /// Sends a reply, or a part of one, and waits while the client is behind.
    pub async fn put(&self, reply: Reply) {
        if let Reply::Error(text) = &reply {
            self.shared.stats.note_error(text);
        }
        let bytes = self.output.put(&reply);
        if self.is_reading.load(Ordering::Relaxed) && reply != Reply::NullArray {
            self.throttle().spend(Rate::Consume, bytes);
        }
        drop(reply);
        // A client that has yet to log in gets no budget.
        self.output.buffer.wait_for_reader(!self.is_stranger()).await;
    }

    /// Counts the entries that a command has taken or claimed as delivered. If the client has given up on the command,
    /// the connection ends instead, and the entries go back.
    pub fn hand_over(&self, handover: &Handover, began: Instant) -> Result<()> {
        let has_given_up = self.has_left.initialized() && !self.shared.is_stopping() && began.elapsed() >= GONE_AFTER;
        if has_given_up && handover.can_release() {
            return Err(Failure::End(End::Closed));
        }
        handover.note_all_sent();
        Ok(())
    }

    pub fn has_read_too_much(&self) -> bool {
        !self.throttle().debt(Rate::Consume).is_zero()
    }

    /// Waits until the quota allows a read. As a blocked read does, the wait ends with the client, and gives way
    /// to large requests that were read before the quota was set.
    pub async fn wait_to_read(&self) -> std::result::Result<(), End> {
        tokio::select! {
            biased;
            () = self.throttle().wait(Rate::Consume) => Ok(()),
            _ = self.has_left.wait() => Err(End::Closed),
            () = self.stalled.notified() => Ok(()),
            () = self.holds_too_long() => Ok(()),
        }
    }

    /// A large request keeps the result for as long as it holds budget.
    pub fn note_large_request(&self) -> Arc<Instant> {
        let earlier = self.holds_since.borrow().upgrade();
        let since = earlier.unwrap_or_else(|| Arc::new(Instant::now()));
        self.holds_since.send_replace(Arc::downgrade(&since));
        since
    }

    /// Ends once large requests have held budget for `STEP_WITHIN`. A blocked read before them must then give way.
    pub async fn holds_too_long(&self) {
        let mut watched = self.holds_since.subscribe();
        loop {
            let since = watched.borrow_and_update().upgrade().map(|since| *since);
            if let Some(since) = since {
                return sleep_until(since + STEP_WITHIN).await;
            }
            let _the_client_has_the_sender = watched.changed().await;
        }
    }

    /// Whether the key is missing from this node's image.
    pub fn lacks(&self, key: &[u8]) -> bool {
        str::from_utf8(key).is_ok_and(|key| matches!(self.queues().streams().get(key), Ok(None)))
    }

    /// Notes a deletion or a changed setting in the audit log.
    pub fn audit(&self, action: impl std::fmt::Display) {
        self.access().note_change(&self.caller(), action);
    }

    /// A key that another node has created may be missing from an old image, so only a current one can call it absent.
    /// A string is never stale, so only a check that began after `read_at` can call the strings' log absent.
    pub async fn confirm_absent(&self, keys: &[Bytes], may_be_strings: bool, read_at: Instant) -> Result<()> {
        // Only the stream commands reach the log of another protocol.
        let is_missing = |key: &Bytes| match may_be_strings {
            true => str::from_utf8(key).is_ok_and(|key| self.queues().streams().redis_stream(key).is_none()),
            false => self.lacks(key),
        };
        if !keys.iter().any(is_missing) {
            return Ok(());
        }
        let is_current = match may_be_strings && self.queues().streams().strings_log().is_none() {
            true => Box::pin(self.shared.check_image_after(read_at)).await,
            false => Box::pin(self.shared.check_image_for(read_at)).await,
        };
        if !is_current {
            return Err(Failure::Unavailable(
                "this node cannot check whether the key exists: the controller is unreachable".to_owned(),
            ));
        }
        Ok(())
    }

    pub fn find<A: Action>(&self, action: A, key: &str) -> Result<Option<Permit<A, StreamHandle>>> {
        Ok(self.queues().streams().stream_for(&self.caller(), action, key)?)
    }

    pub fn stream<A: Action>(&self, action: A, key: &str) -> Result<Permit<A, StreamHandle>> {
        self.find(action, key)?.ok_or(Failure::NoKey)
    }

    /// A further permission for a stream that is found.
    pub fn also<A: Action>(&self, action: A, stream: &StreamHandle) -> Result<Permit<A, StreamHandle>> {
        Ok(self.access().authorize(&self.caller(), action, stream.clone())?)
    }

    /// The group need not exist.
    pub fn group<A: Action>(&self, action: A, key: &str, name: &str) -> Result<Permit<A, NamedCursor>> {
        let stream = match A::OPERATION {
            Operation::Describe => self.stream(Describe, key)?.into_inner(),
            _ => self.stream(Read, key)?.into_inner(),
        };
        Ok(self.access().authorize(&self.caller(), action, stream.cursor(name))?)
    }
}
