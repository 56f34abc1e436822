//! What stands before every route but the probes: finds out who calls, and whether the caller has what it needs.
//! The caller then goes into the request's extensions. Invariant: nothing of a rejected request's body is read.
use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt;
use node_base::memory::Memory;
use node_cluster::access::{
    Access, AccessError, AccessKind, Caller, PasswordSource, Principal, RequiredAccess, await_start,
};

use super::budget::{self, Budget};
use super::listener::{LABEL, Peer};
use super::problem::Problem;
use super::{management, tokens};

/// Makes a browser ask for a name and a password.
const BASIC_CHALLENGE: &str = "Basic realm=\"Flotilla\"";
/// A password prompt is useless behind a proxy that sends a token with every request.
const BEARER_CHALLENGE: &str = "Bearer realm=\"Flotilla\"";

/// The state of [`pass`].
#[derive(Clone)]
pub struct Guard {
    access: Access,
    budget: Arc<Budget>,
    /// `None` where anybody may ask, or the handler decides.
    need: Option<RequiredAccess>,
}

impl Guard {
    pub fn new(access: Access, memory: &Memory) -> Self {
        Self { access, budget: Arc::new(Budget::new(memory)), need: None }
    }

    #[must_use]
    pub fn needing(&self, need: RequiredAccess) -> Self {
        Self { need: Some(need), ..self.clone() }
    }
}

pub async fn pass(
    State(guard): State<Guard>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let is_api = request.uri().path().starts_with("/api/");
    let is_console = request.uri().path() == "/" || request.uri().path().starts_with("/console/");
    let given = credentials(request.headers());
    let challenge = match given {
        Some(Credentials::Token(_)) if !guard.access.tokens().issuers().is_empty() => BEARER_CHALLENGE,
        _ => BASIC_CHALLENGE,
    };
    let admitted = match peer.caller() {
        Some(stranger) => Box::pin(guard.admit(stranger, given.as_ref(), is_api)).await,
        None => Err(AccessError::Unsure),
    };
    let caller = match admitted {
        Ok(caller) => caller,
        Err(rejection) => {
            let response = match &given {
                _ if is_api => management::ApiError::from(rejection).into_response(),
                Some(Credentials::Token(token)) if rejection == AccessError::WrongLogin => {
                    Box::pin(guard.reject_token(token, is_console)).await
                }
                _ => Problem::from(rejection).into_response(),
            };
            return with_challenge(response, challenge);
        }
    };

    let action = format!("{} {}", request.method(), request.uri());
    request.extensions_mut().insert(caller.clone());
    let response = budget::take_turn(&guard.budget, &peer, request, next).await;
    // A change of security is recorded where it is made.
    if guard.need.is_some_and(|need| need.act == AccessKind::Change && !need.is_security) {
        guard.access.note_change(&caller, format!("{action}: {}", response.status().as_u16()));
    }
    with_challenge(response, challenge).map(|body| guard.until_revoked(caller, body))
}

/// For a route that needs neither TLS nor a login, but whose responses must take turns.
pub async fn pass_unasked(
    State(guard): State<Guard>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    budget::take_turn(&guard.budget, &peer, request, next).await
}

impl Guard {
    /// Whether the request proves a user of the cluster or has the node token. `guest` and `amqp.users` do not count.
    pub async fn has_login(&self, peer: &Peer, headers: &HeaderMap) -> bool {
        let Some(stranger) = peer.caller() else { return false };
        let given = credentials(headers);
        self.admit(stranger, given.as_ref(), false).await.is_ok_and(|caller| !caller.principal.lacks_login())
    }

    async fn admit(&self, stranger: &Caller, given: Option<&Credentials>, is_api: bool) -> Result<Caller, AccessError> {
        let access = &self.access;
        let has_token = matches!(given, Some(Credentials::Token(token)) if access.is_token(token.as_bytes()));
        let caller = stranger.as_principal(if has_token { Principal::Owner } else { Principal::Anonymous });
        access.admits_transport(&caller).map_err(|rejection| access.reject(&caller, rejection))?;
        if let Some(need) = self.need {
            await_start(access, &caller, need).await?;
        }
        if has_token {
            return Ok(caller);
        }

        let caller = caller.as_principal(self.identify(&caller, given, is_api).await?);
        if is_api && caller.principal == Principal::Anonymous {
            return Err(access.reject(&caller, AccessError::LoginRequired));
        }
        if let Some(need) = self.need {
            access.require(&caller, need).await?;
        }
        Ok(caller)
    }

    /// Where no login is needed, wrong credentials count as none, since proxies hand on their own.
    async fn identify(
        &self,
        caller: &Caller,
        given: Option<&Credentials>,
        is_api: bool,
    ) -> Result<Principal, AccessError> {
        let access = &self.access;
        let needs_login =
            is_api || access.switches().requires_login() || self.need.is_some_and(|need| need.is_security);
        match given {
            Some(Credentials::Password { name, password }) if needs_login || access.principal(name).is_some() => {
                let known = if is_api { PasswordSource::AlsoConfigured } else { PasswordSource::Users };
                let login = access.log_in(caller, name.as_bytes(), password.as_bytes(), known).await;
                if needs_login { login } else { Ok(login.unwrap_or(Principal::Anonymous)) }
            }
            Some(Credentials::Token(token)) if access.tokens().is_oauth_token(token.as_bytes()) => {
                if needs_login {
                    return access.tokens().log_in_by_token(caller, token.as_bytes()).await;
                }
                if let Ok(verified) = access.tokens().check_token(token.as_bytes(), Some(LABEL.listener)).await {
                    return Ok(verified.principal);
                }
                Ok(access.certified(caller).await.unwrap_or(Principal::Anonymous))
            }
            Some(Credentials::Token(_)) if needs_login => Err(access.reject_token(caller).await),
            _ => Ok(access.certified(caller).await.unwrap_or(Principal::Anonymous)),
        }
    }

    /// A person gets plain text, which is safe to display although the token's subject is part of it.
    async fn reject_token(&self, token: &str, is_console: bool) -> Response {
        let reason = tokens::explain_to_holder(&self.access, token).await;
        if !is_console {
            return Problem::new(StatusCode::UNAUTHORIZED, reason).into_response();
        }
        let mut text = format!("Flotilla cannot log you in: {reason}.\n");
        if let Some(url) = &self.access.settings().logout_url {
            text += &format!("\nTo log out, open {url}\n");
        }
        (StatusCode::UNAUTHORIZED, [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], text).into_response()
    }

    /// Ends a stream of events once the caller could not ask for it again.
    fn until_revoked(self, caller: Caller, body: Body) -> Body {
        if body.size_hint().exact().is_some() {
            return body;
        }
        let revoked = async move {
            let _visit = self.access.visit(&caller);
            self.access.revoked(|| self.access.allows(&caller, self.need.unwrap_or(RequiredAccess::VIEW))).await
        };
        Body::from_stream(body.into_data_stream().take_until(revoked))
    }
}

fn with_challenge(mut response: Response, challenge: &'static str) -> Response {
    if response.status() == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    }
    response
}

/// What the header Authorization offers, unchecked.
#[derive(PartialEq, Eq)]
enum Credentials {
    /// Basic (RFC 7617).
    Password { name: String, password: String },
    /// Bearer (RFC 6750).
    Token(String),
}

fn credentials(headers: &HeaderMap) -> Option<Credentials> {
    let (scheme, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some(Credentials::Token(value.trim().to_owned())),
        "basic" => {
            let plain = String::from_utf8(STANDARD.decode(value.trim()).ok()?).ok()?;
            let (name, password) = plain.split_once(':')?;
            Some(Credentials::Password { name: name.to_owned(), password: password.to_owned() })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_a_name_with_a_password_or_a_token() {
        let read = |text: &str| credentials(&HeaderMap::from_iter([(header::AUTHORIZATION, text.parse().unwrap())]));
        let password =
            |name: &str, password: &str| Credentials::Password { name: name.into(), password: password.into() };
        assert!(read("basic  Z3Vlc3Q6Z3Vlc3Q=") == Some(password("guest", "guest")));
        assert!(read("Basic YW5uOmE6Yg==") == Some(password("ann", "a:b")));
        assert!(read("Bearer abc") == Some(Credentials::Token("abc".to_owned())));
        for bad in ["Basic", "Basic Z3Vlc3Q", "Digest Z3Vlc3Q6Z3Vlc3Q=", "Basic Z3Vlc3Q=", "Basic /////w=="] {
            assert!(read(bad).is_none(), "{bad}");
        }
    }
}
