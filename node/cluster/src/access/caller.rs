//! The other end of a client's connection, from its first bytes on: whether it speaks TLS, and who it is.
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use model::controller::security::{Role, User};
use node_base::config::UserFrom;
use node_base::metrics::ListenerLabel;
use node_base::platform::Stream;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::Access;
use super::decision_cache::DecisionCache;
use super::expiry::Expiry;
use super::quota::Throttle;

const NO_CERTIFICATE: &str = "this node has no certificate: run `flotilla tls init`, or set tls.certificate";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    Anonymous,
    /// A user of this node's `amqp.users`, or `guest`.
    Configured(String),
    /// A user of the cluster.
    User {
        name: String,
        id: u64,
        expiry: Expiry,
    },
    /// Whoever has the node token, or runs the node in its own process.
    Owner,
}

impl Principal {
    /// A login that does not expire.
    pub(super) fn of_user(name: &str, user: &User) -> Self {
        Self::User { name: name.to_owned(), id: user.id, expiry: Expiry::default() }
    }

    /// The name that clients see.
    pub fn name(&self) -> &str {
        match self {
            Self::Anonymous => "ANONYMOUS",
            Self::Configured(name) | Self::User { name, .. } => name,
            Self::Owner => "the node token",
        }
    }

    /// The name, if the principal is a user of the cluster.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::User { name, .. } => Some(name),
            Self::Anonymous | Self::Configured(_) | Self::Owner => None,
        }
    }

    /// The name under which quotas hold; `None` for the node token, which has none.
    pub(crate) fn quota_user(&self) -> Option<&str> {
        (*self != Self::Owner).then(|| self.name())
    }

    /// Whether requiring logins rejects this principal.
    pub fn lacks_login(&self) -> bool {
        matches!(self, Self::Anonymous | Self::Configured(_))
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous | Self::Owner => f.write_str(self.name()),
            Self::Configured(name) => write!(f, "{name} of amqp.users"),
            Self::User { name, .. } => write!(f, "User:{name}"),
        }
    }
}

/// A client of one of the node's listeners.
#[derive(Clone, Debug)]
pub struct Caller {
    pub principal: Principal,
    pub protocol: ListenerLabel,
    pub address: SocketAddr,
    /// The client runs on this node's machine, or a proxy there does.
    is_local: bool,
    is_encrypted: bool,
    /// The name in a certificate that `tls.client_ca` has signed.
    pub(super) certified: Option<String>,
    pub(super) decisions: Arc<Mutex<DecisionCache>>,
    /// The throttle of a connection that is in the register.
    pub(crate) throttle: Arc<OnceLock<Throttle>>,
}

impl Caller {
    /// The program that runs this node.
    pub fn owner() -> Self {
        Self {
            principal: Principal::Owner,
            protocol: ListenerLabel { listener: "library" },
            address: SocketAddr::from(([127, 0, 0, 1], 0)),
            is_local: true,
            is_encrypted: false,
            certified: None,
            decisions: Arc::default(),
            throttle: Arc::default(),
        }
    }

    #[must_use]
    pub fn as_principal(&self, principal: Principal) -> Self {
        Self { principal, decisions: Arc::default(), ..self.clone() }
    }

    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Whether requiring TLS rejects this caller. The node token on its own machine ends every lock-out.
    pub(super) fn lacks_tls(&self) -> bool {
        !(self.is_encrypted || (self.principal == Principal::Owner && self.is_local))
    }
}

impl Access {
    /// Waits for the client's first bytes, and runs the TLS handshake if they begin one. The caller is anonymous,
    /// unless it is the program that runs this node.
    ///
    /// # Errors
    /// The connection or the handshake fails.
    pub async fn open(&self, mut stream: Stream, protocol: ListenerLabel) -> io::Result<(Stream, Caller)> {
        if stream.is_in_process() {
            return Ok((stream, Caller { protocol, ..Caller::owner() }));
        }
        let address = stream.peer_addr();
        let is_local = address.ip().to_canonical().is_loopback() || address.ip() == stream.local_addr().ip();
        let plain = Caller {
            principal: Principal::Anonymous,
            protocol,
            address,
            is_local,
            is_encrypted: false,
            certified: None,
            decisions: Arc::default(),
            throttle: Arc::default(),
        };
        let within = self.settings().handshake_timeout;
        if !begins_tls(&mut stream, within).await? {
            return Ok((stream, plain));
        }

        let handshake = async { self.tls_server().ok_or(io::Error::other(NO_CERTIFICATE))?.accept(stream).await };
        let accepted = timeout(within, handshake).await.unwrap_or_else(|late| Err(late.into()));
        let (stream, certificate) = accepted.inspect_err(|error| self.note_rejection(&plain, "TLS fails: ", error))?;
        let certified = certificate.and_then(|der| name_in(&der, self.settings().user_from));
        Ok((stream, Caller { is_encrypted: true, certified, ..plain }))
    }

    /// A protocol's `limit` for [`Self::open`], raised so that it cuts no handshake short.
    pub fn open_timeout(&self, limit: Duration) -> Duration {
        limit.max(self.settings().handshake_timeout)
    }

    /// The caller's user as the image has it now.
    pub fn user(&self, caller: &Caller) -> Option<Arc<User>> {
        let Principal::User { name, id, .. } = &caller.principal else { return None };
        self.image.borrow().security().users.get(name).filter(|user| user.id == *id).cloned()
    }

    /// The throttle of the caller's connection. A caller of the admin port gets one for its user.
    pub fn throttle_of(&self, caller: &Caller) -> Throttle {
        caller.throttle.get().cloned().unwrap_or_else(|| {
            let throttle = Throttle::new(self.meters().clone());
            throttle.set_user(caller.principal.quota_user());
            throttle
        })
    }

    /// The only `user_id` that the caller's records may carry; `None` if they may carry any.
    pub fn only_user_id<'a>(&self, caller: &'a Caller) -> Option<&'a str> {
        if !self.switches().requires_login() || caller.principal == Principal::Owner {
            return None;
        }
        let is_trusted = self.user(caller).is_some_and(|user| user.has(Role::Admin) || user.has_tag("impersonator"));
        if is_trusted { None } else { Some(caller.principal.name()) }
    }
}

fn name_in(certificate: &[u8], user_from: UserFrom) -> Option<String> {
    let certificate = wire::tls::Certificate::read(certificate)?;
    match user_from {
        UserFrom::CommonName => certificate.common_name().map(str::to_owned),
        UserFrom::AlternativeName => certificate.dns_name().map(str::to_owned),
        UserFrom::Subject => certificate.subject(),
    }
}

/// Leaves the bytes in the stream.
async fn begins_tls(stream: &mut Stream, within: Duration) -> io::Result<bool> {
    let mut first = [0; 2];
    let mut count = stream.read(&mut first).await?;
    if count == 1 && first[0] == wire::tls::HANDSHAKE[0] {
        count += timeout(within, stream.read(&mut first[1..])).await??;
    }
    stream.put_back(&first[..count]);
    Ok(first == wire::tls::HANDSHAKE)
}
