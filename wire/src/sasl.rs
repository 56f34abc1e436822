//! SASL's messages, for every protocol that has logins: PLAIN (RFC 4616), SCRAM (RFC 5802, RFC 7677) and
//! OAUTHBEARER (RFC 7628).
//! Never: knows a user, draws a random number, or puts a part of a message into an error.

mod hash;
pub mod scram;
#[cfg(test)]
mod tests;

pub use hash::{Hash, Keys, Salting};

/// The largest frame or line that carries a login: a token of 16 KiB, and 8 KiB for the client's other fields.
pub const LOGIN_BYTES_MAX: usize = 24 << 10;

/// Why a login fails. Clients get one text for all causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the SASL message is malformed")]
    Malformed,
    #[error("the SASL authorization id must be empty or match the user name")]
    OtherIdentity,
    #[error("SCRAM channel binding, delegation tokens and other extensions are not supported")]
    Unsupported,
    #[error("the SCRAM nonce does not match this authentication attempt")]
    Nonce,
    #[error("the SCRAM proof does not match the password")]
    Proof,
}

/// A name and a password, unchecked.
#[derive(PartialEq, Eq)]
pub struct Plain<'a> {
    /// Whom the client wants to act as; empty for itself.
    pub identity: &'a [u8],
    pub name: &'a [u8],
    pub password: &'a [u8],
}

impl<'a> Plain<'a> {
    /// Reads the three parts, which zero bytes separate.
    ///
    /// # Errors
    /// `Malformed`.
    pub fn read(message: &'a [u8]) -> Result<Self, Error> {
        let mut parts = message.split(|byte| *byte == 0);
        match [parts.next(), parts.next(), parts.next(), parts.next()] {
            [Some(identity), Some(name), Some(password), None] => Ok(Self { identity, name, password }),
            _ => Err(Error::Malformed),
        }
    }

    #[must_use]
    pub fn write(&self) -> Vec<u8> {
        [self.identity, self.name, self.password].join(&0)
    }
}

/// The client's first message of OAUTHBEARER, unchecked (RFC 7628, section 3.1).
#[derive(PartialEq, Eq)]
pub struct Bearer<'a> {
    pub token: &'a str,
}

impl<'a> Bearer<'a> {
    /// The server's response to an invalid token. The login fails once the client has sent [`Self::ACKNOWLEDGEMENT`].
    pub const REJECTION: &'static [u8] = br#"{"status":"invalid_token"}"#;
    pub const ACKNOWLEDGEMENT: &'static [u8] = b"\x01";

    /// Ignores the authorization id and any extensions (KIP-342), because the token alone identifies the user.
    ///
    /// # Errors
    /// `Malformed`.
    pub fn read(message: &'a [u8]) -> Result<Self, Error> {
        let message = str::from_utf8(message).map_err(|_| Error::Malformed)?;
        let mut parts = message.strip_suffix("\x01\x01").ok_or(Error::Malformed)?.split('\x01');
        if !parts.next().is_some_and(|header| header.starts_with("n,") || header.starts_with("y,")) {
            return Err(Error::Malformed);
        }

        match parts.find_map(|pair| pair.strip_prefix("auth=")?.split_once(' ')) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("Bearer") => Ok(Self { token: token.trim_ascii() }),
            _ => Err(Error::Malformed),
        }
    }

    #[must_use]
    pub fn write(&self) -> Vec<u8> {
        format!("n,,\x01auth=Bearer {}\x01\x01", self.token).into_bytes()
    }
}
