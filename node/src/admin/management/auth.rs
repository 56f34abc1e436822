//! Basic authentication (RFC 7617) against the AMQP listener's users; `guest` only from this machine.

use std::time::Duration;

use axum::Json;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::admin::listener::Peer;
use crate::rooms::Rooms;

/// The delay of a failed login, against password guessing.
const REFUSED_AFTER: Duration = Duration::from_millis(500);

/// The user whose request it is.
#[derive(Clone, Debug)]
pub struct User(pub String);

pub async fn check(
    State(rooms): State<Rooms>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let is_local = peer.address.ip().to_canonical().is_loopback();
    let users = &rooms.config().listeners.amqp.users;
    let login = login(request.headers());
    match login.filter(|(name, password)| users.admits(name.as_bytes(), password.as_bytes(), is_local)) {
        Some((name, _)) => {
            request.extensions_mut().insert(User(name));
            next.run(request).await
        }
        None => {
            tokio::time::sleep(REFUSED_AFTER).await;
            let realm = [(header::WWW_AUTHENTICATE, "Basic realm=\"Flotilla\"")];
            let refused = json!({ "error": "not_authorized", "reason": "Login failed" });
            (StatusCode::UNAUTHORIZED, realm, Json(refused)).into_response()
        }
    }
}

/// Name and password, unchecked.
fn login(headers: &HeaderMap) -> Option<(String, String)> {
    let given = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = given.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let plain = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    plain.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_a_name_a_colon_and_a_password() {
        let read = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, text.parse().unwrap());
            login(&headers)
        };
        let guest = Some(("guest".to_owned(), "guest".to_owned()));
        assert_eq!(read("Basic Z3Vlc3Q6Z3Vlc3Q="), guest);
        assert_eq!(read("basic  Z3Vlc3Q6Z3Vlc3Q="), guest);
        assert_eq!(read("Basic YW5uOmE6Yg=="), Some(("ann".to_owned(), "a:b".to_owned())));
        for bad in ["Basic", "Basic Z3Vlc3Q", "Bearer Z3Vlc3Q6Z3Vlc3Q=", "Basic Z3Vlc3Q=", "Basic /////w=="] {
            assert_eq!(read(bad), None, "{bad}");
        }
        assert_eq!(login(&HeaderMap::new()), None);
    }
}
