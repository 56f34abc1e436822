//! The login of a connection: PLAIN (RFC 4616), AMQPLAIN (RabbitMQ's table) and EXTERNAL (the client's certificate).
//! The password can be an OAuth token, which the client renews with connection.update-secret.

use bytes::Bytes;
use node_cluster::access::{Access, AccessError, Caller, PasswordSource, Principal};
use wire::amqp::method::connection::StartOk;
use wire::amqp::{Table, Value};
use wire::sasl::Plain;

use super::failure::{Failure, failure};

/// What the client may choose from. EXTERNAL is offered without a certificate too, so that its rejection can say why.
pub fn mechanisms(access: &Access, caller: &Caller) -> &'static str {
    let takes_certificates = caller.is_encrypted() && access.settings().client_ca.is_some();
    if takes_certificates { "PLAIN AMQPLAIN EXTERNAL" } else { "PLAIN AMQPLAIN" }
}

/// # Errors
/// `WrongLogin`, also for an unknown mechanism or a malformed response; or `Unsure`.
pub async fn log_in(access: &Access, caller: &Caller, start_ok: &StartOk) -> Result<Principal, AccessError> {
    if caller.principal == Principal::Owner {
        return Ok(Principal::Owner);
    }
    if &*start_ok.mechanism == b"EXTERNAL" {
        return access.log_in_by_certificate(caller).await;
    }
    match read(&start_ok.mechanism, &start_ok.response) {
        Some((name, password)) => access.log_in(caller, &name, &password, PasswordSource::AlsoConfigured).await,
        None => Err(access.reject_login(caller).await),
    }
}

/// Extends a login by token to the expiry of the new `token`. Other logins do not expire, so they accept any secret.
///
/// # Errors
/// The token is invalid, belongs to another user, or cannot be verified yet.
pub async fn renew(access: &Access, caller: &Caller, token: &[u8]) -> Result<(), Failure> {
    if access.tokens().time_left(caller).is_none() {
        return Ok(());
    }
    let login = access.tokens().log_in_by_token(caller, token).await;
    login.and_then(|principal| access.tokens().renew(caller, &principal)).map_err(|rejection| match rejection {
        AccessError::Unsure => failure!(ConnectionForced, "{rejection}"),
        _ => failure!(AccessRefused, "New secret was refused: the token is invalid or belongs to another user."),
    })
}

/// A name and a password, unchecked. As in RabbitMQ, the identity that PLAIN begins with is ignored.
fn read(mechanism: &[u8], response: &Bytes) -> Option<(Bytes, Bytes)> {
    match mechanism {
        b"PLAIN" => {
            let Plain { name, password, .. } = Plain::read(response).ok()?;
            Some((response.slice_ref(name), response.slice_ref(password)))
        }
        b"AMQPLAIN" => {
            let table = Table::from_bytes(response.clone()).ok()?;
            let text = |name| match table.get(name) {
                Some(Value::Str(text)) => Some(text),
                _ => None,
            };
            text("LOGIN").zip(text("PASSWORD"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use wire::amqp::TableBuilder;

    use super::*;

    #[test]
    fn both_mechanisms_give_name_and_password() {
        let ann = Some((Bytes::from("ann"), Bytes::from("secret")));
        assert_eq!(read(b"PLAIN", &Bytes::from_static(b"\0ann\0secret")), ann);
        let table = TableBuilder::default().put("LOGIN", &Value::text("ann")).put("PASSWORD", &Value::text("secret"));
        assert_eq!(read(b"AMQPLAIN", table.build().expect("a small table").as_bytes()), ann);
    }

    #[test]
    fn a_malformed_login_or_an_unknown_mechanism_gives_no_credentials() {
        for (mechanism, response) in [
            (&b"PLAIN"[..], &b"ann\0secret"[..]),
            (b"AMQPLAIN", b"\x05LOGIN"),
            (b"AMQPLAIN", b""),
            (b"CRAM-MD5", b"\0ann\0secret"),
        ] {
            assert!(read(mechanism, &Bytes::from_static(response)).is_none(), "{}", response.escape_ascii());
        }
    }
}
