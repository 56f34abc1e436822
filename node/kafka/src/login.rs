//! SASL on one connection: SaslHandshake (17), then SaslAuthenticate (36) or bare tokens; again and again by KIP-368.
//! The read loop hands over every frame in order, so each request carries the principal under which it was sent.
//! Invariants: a connection never changes its user; a client that has yet to log in gets little memory and little time.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::controller::security::Algorithm;
use node_cluster::RegisteredConnection;
use node_cluster::access::{
    Access, AccessError, Caller, InsecureClientGuard, PasswordSource, Principal, ScramExchange,
};
use tokio::time::Instant;
use wire::kafka::frame::parse_request;
use wire::kafka::messages::{self, SaslAuthenticateRequest, SaslAuthenticateResponse};
use wire::kafka::messages::{SaslHandshakeRequest, SaslHandshakeResponse};
use wire::kafka::{ApiKey, ErrorCode, Str};
use wire::sasl::scram::Greeting;
use wire::sasl::{Bearer, LOGIN_BYTES_MAX, Plain};

use super::answer::Error;
use super::table::{self, Request};
use super::{Call, Client, Shared};

/// The time and the requests for one login.
pub(super) const WITHIN: Duration = Duration::from_secs(10);
const REQUESTS_MAX: u32 = 16;
/// An oversized token up to this size gets an authentication error. Kafka's `sasl.server.max.receive.size`.
const OVERSIZED_BYTES_MAX: usize = 512 << 10;
const INVALID_TOKEN: &str = "Authentication failed: the token is invalid; `flotilla user check-token` explains why";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mechanism {
    Plain,
    Scram(Algorithm),
    OAuthBearer,
}

impl Mechanism {
    const ALL: [Self; 4] =
        [Self::Scram(Algorithm::Sha256), Self::Scram(Algorithm::Sha512), Self::Plain, Self::OAuthBearer];

    fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(algorithm) => algorithm.mechanism(),
            Self::OAuthBearer => "OAUTHBEARER",
        }
    }
}

/// From a handshake to the end of its login.
struct Exchange {
    mechanism: Mechanism,
    /// After version 0 of the handshake, tokens come without a request around them.
    is_bare: bool,
    scram: Option<ScramExchange>,
    /// The client was sent OAUTHBEARER's error, and its next message ends the login (RFC 7628, section 3.2.3).
    is_rejected: bool,
}

/// A login that succeeded.
struct Session {
    mechanism: Mechanism,
    /// When `login.lifetime` is over. `Access::admits` checks the expiry of a token.
    ends: Option<Instant>,
}

pub(super) struct Login {
    shared: Arc<Shared>,
    client: Arc<Client>,
    registered: RegisteredConnection,
    /// The register has the `client.id`, from the first request that gave one.
    is_named: bool,
    caller: Arc<Caller>,
    exchange: Option<Exchange>,
    session: Option<Session>,
    /// When the connection, or its latest login, began, and its requests since then.
    began: Instant,
    requests: u32,
    failure: Option<&'static str>,
    /// Set from the first request that is no part of a login.
    visit: Option<InsecureClientGuard>,
}

impl Login {
    pub(super) fn new(
        shared: Arc<Shared>,
        client: Arc<Client>,
        registered: RegisteredConnection,
        caller: Caller,
    ) -> Self {
        let caller = Arc::new(caller);
        let began = Instant::now();
        Self {
            shared,
            client,
            registered,
            is_named: false,
            caller,
            exchange: None,
            session: None,
            began,
            requests: 0,
            failure: None,
            visit: None,
        }
    }

    fn access(&self) -> &Access {
        &self.shared.handles.access
    }

    /// Why the connection ends, once a login has failed.
    pub(super) fn failure(&self) -> Option<Error> {
        self.failure.map(Error::Refused)
    }

    /// When the client must have logged in; `None` if it may send any request.
    ///
    /// # Errors
    /// The login takes too many requests.
    pub(super) fn deadline(&mut self) -> Result<Option<Instant>, Error> {
        if self.exchange.is_none() && (self.visit.is_some() || self.access().admits(&self.caller).is_ok()) {
            return Ok(None);
        }

        self.requests += 1;
        if self.requests > REQUESTS_MAX {
            return Err(Error::Refused("too many requests before authentication"));
        }
        Ok(Some(self.began + WITHIN))
    }

    /// The largest frame that the client may send until it has logged in.
    pub(super) fn frame_bytes_max(&self) -> usize {
        let may_be_token = self.exchange.is_some() && self.access().tokens().has_issuers(&self.caller);
        if may_be_token { OVERSIZED_BYTES_MAX } else { LOGIN_BYTES_MAX }
    }

    /// Logs why the caller may not be served, if it may not.
    pub(super) fn admit(&self) -> Result<(), Error> {
        Ok(self.access().admits(&self.caller).map_err(|rejection| self.access().reject(&self.caller, rejection))?)
    }

    /// Answers a frame that belongs to a login, and lets any other pass if the caller may be served.
    pub(super) async fn take(&mut self, frame: Bytes) -> Result<Request, Error> {
        let is_oversized = self.exchange.is_some() && frame.len() > LOGIN_BYTES_MAX;
        if self.exchange.as_ref().is_some_and(|exchange| exchange.is_bare) {
            let token = self.step((!is_oversized).then_some(&frame[..])).await?;
            let length = u32::try_from(token.len()).unwrap_or(u32::MAX).to_be_bytes();
            return Ok(Request::Answered(ApiKey::SaslAuthenticate, [&length, &token[..]].concat().into()));
        }

        let request = table::read(&self.shared, &self.client, &self.caller, frame)?;
        if let Request::Served(_, call, _) = &request {
            self.note_name(call.client_id.as_str());
        }

        if is_greeting(request.api()) {
            self.access().admits_transport(&self.caller).or_else(|_| self.admit())?;
        } else {
            self.let_pass()?;
        }
        match request {
            Request::Served(api @ ApiKey::SaslHandshake, call, body) => {
                Ok(Request::Answered(api, self.handshake(&call, body)?))
            }
            Request::Served(api @ ApiKey::SaslAuthenticate, call, body) => {
                let body = (!is_oversized).then_some(body);
                Ok(Request::Answered(api, Box::pin(self.authenticate(&call, body)).await?))
            }
            other => Ok(other),
        }
    }

    /// Puts the quotas of the user and the client id in force for a first request, of which the parts `begun` are read.
    pub(super) fn begin_visit(&mut self, begun: [&[u8]; 2]) -> Result<(), Error> {
        if self.visit.is_some() {
            return Ok(());
        }
        if let Ok(request) = parse_request(begun.concat().into()) {
            self.note_name(request.client_id.unwrap_or_default().as_str());
        }
        self.let_pass()
    }

    fn note_name(&mut self, client_id: &str) {
        if !self.is_named && !client_id.is_empty() {
            self.registered.set_name(client_id);
            self.is_named = true;
        }
    }

    fn let_pass(&mut self) -> Result<(), Error> {
        if self.exchange.is_some() {
            return Err(Error::Refused("unexpected request during SASL authentication"));
        }
        if self.session.as_ref().and_then(|session| session.ends).is_some_and(|ends| Instant::now() > ends) {
            return Err(Error::Refused("the SASL session expired (login.lifetime) without reauthentication"));
        }
        self.admit()?;

        if self.visit.is_none() {
            self.registered.note_login(&self.caller, "")?;
            self.visit = Some(self.access().visit(&self.caller));
            *self.client.served.lock() = Some(self.caller.clone());
        }
        Ok(())
    }

    fn handshake(&mut self, call: &Call, body: Bytes) -> Result<Bytes, Error> {
        let request: SaslHandshakeRequest = messages::decode_request(call.version, body)?;
        let mut offered = Mechanism::ALL.to_vec();
        offered.retain(|mechanism| {
            *mechanism != Mechanism::OAuthBearer || self.access().tokens().has_issuers(&self.caller)
        });
        let chosen = offered.iter().copied().find(|mechanism| mechanism.name() == request.mechanism.as_str());
        let is_another = self.session.as_ref().is_some_and(|session| Some(session.mechanism) != chosen);

        let code = match chosen {
            _ if self.exchange.is_some() || is_another => {
                self.failure = Some("SaslHandshake was repeated during authentication, or changed the mechanism");
                ErrorCode::IllegalSaslState
            }
            // The connection stays, since franz-go tries its next mechanism on it.
            None => ErrorCode::UnsupportedSaslMechanism,
            Some(mechanism) => {
                self.exchange =
                    Some(Exchange { mechanism, is_bare: call.version == 0, scram: None, is_rejected: false });
                if self.access().admits(&self.caller).is_ok() {
                    self.began = Instant::now();
                    self.requests = 0;
                }
                ErrorCode::None
            }
        };
        let mechanisms = offered.iter().map(|mechanism| Str::from_static(mechanism.name())).collect();
        let response = SaslHandshakeResponse { error_code: code.code(), mechanisms, ..Default::default() };
        Ok(messages::encode_response(call.correlation_id, call.version, &response)?)
    }

    /// `body` is `None` for an oversized request.
    async fn authenticate(&mut self, call: &Call, body: Option<Bytes>) -> Result<Bytes, Error> {
        let request: Option<SaslAuthenticateRequest> =
            body.map(|body| messages::decode_request(call.version, body)).transpose()?;
        let is_bearer = self.exchange.as_ref().is_some_and(|exchange| exchange.mechanism == Mechanism::OAuthBearer);
        let mut response = SaslAuthenticateResponse { error_message: None, ..Default::default() };
        let mut fail = |code: ErrorCode, message: String| {
            response.error_code = code.code();
            response.error_message = Some(message.into());
            Some("authentication failed")
        };

        let token = request.map(|request| request.auth_bytes);
        match self.step(token.as_deref()).await {
            Ok(token) => response.auth_bytes = token,
            Err(Error::Access(AccessError::WrongLogin)) if is_bearer => {
                self.failure = fail(ErrorCode::SaslAuthenticationFailed, INVALID_TOKEN.to_owned());
            }
            Err(Error::Access(wrong @ AccessError::WrongLogin)) => {
                self.failure = fail(ErrorCode::SaslAuthenticationFailed, format!("Authentication failed: {wrong}"));
            }
            Err(Error::Refused(why)) => self.failure = fail(ErrorCode::IllegalSaslState, why.to_owned()),
            Err(other) => return Err(other),
        }
        if self.exchange.is_none() && self.failure.is_none() && call.version >= 1 {
            let lifetime_ms = self.session_lifetime().map_or(0, |lifetime| lifetime.as_millis().max(1));
            response.session_lifetime_ms = i64::try_from(lifetime_ms).unwrap_or(i64::MAX);
        }
        Ok(messages::encode_response(call.correlation_id, call.version, &response)?)
    }

    /// How soon a client that has just logged in must reauthenticate.
    fn session_lifetime(&self) -> Option<Duration> {
        let configured = Some(self.access().settings().login_lifetime).filter(|lifetime| !lifetime.is_zero());
        configured.into_iter().chain(self.access().tokens().time_left(&self.caller)).min()
    }

    /// Takes the client's next token, which is `None` if it is oversized, and returns the server's.
    async fn step(&mut self, token: Option<&[u8]>) -> Result<Bytes, Error> {
        let mut exchange =
            self.exchange.take().ok_or(Error::Refused("SaslAuthenticate must follow a SaslHandshake"))?;
        let access = self.access().clone();
        let Some(token) = token else { return Err(access.reject_oversized_login(&self.caller).await.into()) };
        let (principal, last) = match (exchange.mechanism, exchange.scram.take()) {
            (Mechanism::OAuthBearer, _) if exchange.is_rejected => return Err(AccessError::WrongLogin.into()),
            (Mechanism::OAuthBearer, _) => {
                let bearer = Bearer::read(token).map_or("", |bearer| bearer.token);
                match access.tokens().log_in_by_token(&self.caller, bearer.as_bytes()).await {
                    Err(AccessError::WrongLogin) => {
                        self.exchange = Some(Exchange { is_rejected: true, ..exchange });
                        return Ok(Bytes::from_static(Bearer::REJECTION));
                    }
                    outcome => (outcome?, String::new()),
                }
            }
            (Mechanism::Plain, _) => match Plain::read(token) {
                Ok(Plain { identity, name, password }) if identity.is_empty() || identity == name => {
                    (access.log_in(&self.caller, name, password, PasswordSource::Users).await?, String::new())
                }
                _ => return Err(access.reject_login(&self.caller).await.into()),
            },
            (Mechanism::Scram(_), Some(scram)) => access.end_scram(&self.caller, scram, token).await?,
            (Mechanism::Scram(algorithm), None) => {
                let Ok(greeting) = Greeting::read(token) else {
                    return Err(access.reject_login(&self.caller).await.into());
                };
                let scram = access.begin_scram(algorithm, greeting);
                let challenge = scram.challenge().to_owned();
                self.exchange = Some(Exchange { scram: Some(scram), ..exchange });
                return Ok(challenge.into());
            }
        };

        if self.session.is_some() && principal != self.caller.principal {
            return Err(access.reject_login(&self.caller).await.into());
        }
        self.begin_session(exchange.mechanism, principal)?;
        Ok(last.into())
    }

    fn begin_session(&mut self, mechanism: Mechanism, principal: Principal) -> Result<(), Error> {
        let caller = if self.access().tokens().time_left(&self.caller).is_some() {
            self.access().tokens().renew(&self.caller, &principal)?;
            self.caller.clone()
        } else {
            Arc::new(self.caller.as_principal(principal))
        };
        self.registered.note_login(&caller, "")?;
        let lifetime = self.access().settings().login_lifetime;
        let ends = Instant::now().checked_add(lifetime).filter(|_| !lifetime.is_zero());
        self.session = Some(Session { mechanism, ends });
        self.caller = caller;
        *self.client.served.lock() = Some(self.caller.clone());
        self.visit = None;
        Ok(())
    }
}

/// Whether a client may send this request before it has logged in.
pub(super) fn is_greeting(api: ApiKey) -> bool {
    matches!(api, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
}
