//! The ways to become a principal: a password, SCRAM, a certificate, the node token.
//! Invariants: every failed login takes `REFUSED_AFTER`, and no user is ever locked. A login is called wrong only by a
//! node whose image is current, since clients take that for final.
use std::time::Duration;

use futures::future::BoxFuture;
use model::controller::security::{Algorithm, ScramKeys};
use node_base::config::Secret;
use subtle::ConstantTimeEq;
use tokio::time::{Instant, sleep_until};
use wire::sasl::scram::{Challenge, Greeting, ITERATIONS};
use wire::sasl::{Hash, Keys};

use super::passwords::{self, SALT_BYTES, decode, hash_of};
use super::{Access, AccessError, Caller, Principal};

const REFUSED_AFTER: Duration = Duration::from_millis(500);

/// The users whose passwords a listener accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordSource {
    Users,
    /// Also those of `amqp.users`, until logins are required.
    AlsoConfigured,
}

/// A SCRAM login between the server's first message and the client's last.
pub struct ScramExchange {
    algorithm: Algorithm,
    challenge: Challenge,
    /// The keys whose salt the client got; `None` for a name without any.
    keys: Option<ScramKeys>,
}

impl ScramExchange {
    pub fn challenge(&self) -> &str {
        &self.challenge.message
    }
}

impl Access {
    /// An OAuth token can take the place of the password. The name is then ignored.
    ///
    /// # Errors
    /// `WrongLogin` or `Unsure`.
    pub fn log_in<'a>(
        &'a self,
        caller: &'a Caller,
        name: &'a [u8],
        password: &'a [u8],
        known: PasswordSource,
    ) -> BoxFuture<'a, Result<Principal, AccessError>> {
        Box::pin(async move {
            let began = Instant::now();
            let changes = self.image().security().changes;
            if let Some(principal) = self.check(caller, name, password, known).await {
                return Ok(principal);
            }

            let is_token = self.tokens().is_oauth_token(password);
            if is_token {
                match self.tokens().log_in_by_token(caller, password).await {
                    // The node has caught up by now, and a new password may only look like a token.
                    Err(AccessError::WrongLogin) => {}
                    outcome => return outcome,
                }
            } else {
                self.catch_up_before_rejection(began).await?;
            }
            if self.image().security().changes != changes
                && let Some(principal) = self.check(caller, name, password, known).await
            {
                return Ok(principal);
            }
            Err(if is_token { AccessError::WrongLogin } else { self.wrong_login(caller, name) })
        })
    }

    /// Whether `name` counts as no login, for a protocol whose clients send a name although the cluster asks for none.
    pub async fn ignores_name(&self, name: &str) -> bool {
        let is_ignored = || !self.switches().requires_login() && self.principal(name).is_none();
        if is_ignored() && !self.image().security().users.is_empty() {
            // The user may be newer than this node's image.
            self.check_image().await;
        }
        is_ignored()
    }

    async fn check(&self, caller: &Caller, name: &[u8], password: &[u8], known: PasswordSource) -> Option<Principal> {
        let name = str::from_utf8(name).ok()?;
        if let Some(user) = self.image().security().users.get(name) {
            let fits = self.0.checker.fits(name, &user.password, password).await;
            return fits.then(|| Principal::of_user(name, user));
        }

        let is_loopback = caller.address.ip().to_canonical().is_loopback();
        let counts = known == PasswordSource::AlsoConfigured && !self.switches().requires_login();
        let fits = counts && self.config().listeners.amqp.users.admits(name.as_bytes(), password, is_loopback);
        fits.then(|| Principal::Configured(name.to_owned()))
    }

    /// Answers the client's first message. An unknown name gets a salt too, so that nobody learns who exists.
    pub fn begin_scram(&self, algorithm: Algorithm, greeting: Greeting) -> ScramExchange {
        let keys = self.scram_keys(&greeting.name, algorithm);
        let (salt, iterations) = match &keys {
            Some(keys) => (decode(&keys.salt), keys.iterations),
            None => (decoy_salt(self, &greeting.name, algorithm), *ITERATIONS.start()),
        };
        ScramExchange { algorithm, challenge: greeting.challenge(&passwords::generate(), &salt, iterations), keys }
    }

    /// Checks the client's last message. Also returns the server's last.
    ///
    /// # Errors
    /// `WrongLogin`, or `Unsure` if the client got the salt of keys that are no longer the user's.
    pub async fn end_scram(
        &self,
        caller: &Caller,
        scram: ScramExchange,
        answer: &[u8],
    ) -> Result<(Principal, String), AccessError> {
        let began = Instant::now();
        let ScramExchange { algorithm, challenge, keys } = scram;
        let name = &challenge.greeting.name;
        let is_outdated = || self.scram_keys(name, algorithm) != keys;

        if let Some(kept) = keys.as_ref().filter(|_| !is_outdated()) {
            let kept = Keys { stored: decode(&kept.stored.0), server: decode(&kept.server.0) };
            if let (Ok(last), Some(user)) = (challenge.check(hash_of(algorithm), &kept, answer), self.principal(name)) {
                return Ok((user, last));
            }
        }
        self.catch_up_before_rejection(began).await?;
        Err(if is_outdated() { AccessError::Unsure } else { self.wrong_login(caller, name.as_bytes()) })
    }

    fn scram_keys(&self, name: &str, algorithm: Algorithm) -> Option<ScramKeys> {
        self.image().security().users.get(name)?.password.scram.get(&algorithm).cloned()
    }

    /// The user that the caller's certificate names, if both exist.
    pub async fn certified(&self, caller: &Caller) -> Option<Principal> {
        let name = caller.certified.as_ref()?;
        if self.principal(name).is_none() {
            self.check_image().await;
        }
        self.principal(name)
    }

    /// A login by nothing but the certificate.
    ///
    /// # Errors
    /// `WrongLogin` or `Unsure`.
    pub async fn log_in_by_certificate(&self, caller: &Caller) -> Result<Principal, AccessError> {
        match self.certified(caller).await {
            Some(user) => Ok(user),
            None => {
                self.catch_up_before_rejection(Instant::now()).await?;
                self.certified(caller).await.ok_or_else(|| self.wrong_login(caller, b""))
            }
        }
    }

    /// Rejects a login whose message cannot be read.
    pub async fn reject_login(&self, caller: &Caller) -> AccessError {
        tokio::time::sleep(REFUSED_AFTER).await;
        self.wrong_login(caller, b"")
    }

    /// Rejects a login that exceeds the size limit of its port, and was therefore not read.
    pub async fn reject_oversized_login(&self, caller: &Caller) -> AccessError {
        tokio::time::sleep(REFUSED_AFTER).await;
        self.note_rejection(caller, "invalid token: ", "the login is too large; a token can have up to 16 KiB");
        AccessError::WrongLogin
    }

    pub async fn reject_token(&self, caller: &Caller) -> AccessError {
        tokio::time::sleep(REFUSED_AFTER).await;
        self.reject(caller, AccessError::WrongToken)
    }

    /// The token that this process has made. It gives all permissions on this node's admin port.
    pub fn node_token(&self) -> &Secret {
        &self.0.node_token
    }

    /// Whether `token` is the node token or `admin.token`.
    pub fn is_token(&self, token: &[u8]) -> bool {
        let tokens = [self.node_token(), &self.settings().token];
        tokens.iter().any(|known| !known.is_empty() && bool::from(known.bytes().ct_eq(token)))
    }

    pub fn principal(&self, name: &str) -> Option<Principal> {
        self.image().security().users.get(name).map(|user| Principal::of_user(name, user))
    }

    pub(super) async fn catch_up_before_rejection(&self, began: Instant) -> Result<(), AccessError> {
        sleep_until(began + REFUSED_AFTER).await;
        if self.check_image().await { Ok(()) } else { Err(AccessError::Unsure) }
    }

    /// Only the name of a user is logged: any other may be a password in the wrong field.
    fn wrong_login(&self, caller: &Caller, name: &[u8]) -> AccessError {
        let user = str::from_utf8(name).ok().and_then(|name| self.principal(name));
        self.reject(&caller.as_principal(user.unwrap_or(Principal::Anonymous)), AccessError::WrongLogin)
    }
}

/// The same on every node, and made of what a stranger does not know.
fn decoy_salt(access: &Access, name: &str, algorithm: Algorithm) -> Vec<u8> {
    let key = [access.config().raft.secret.bytes(), access.cluster_id().as_bytes()].concat();
    let mut salt = Hash::Sha256.hmac(&key, format!("{} {name}", algorithm.mechanism()).as_bytes());
    salt.truncate(SALT_BYTES);
    salt
}
