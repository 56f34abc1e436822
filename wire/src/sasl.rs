//! SASL's messages, for every protocol that has logins: PLAIN (RFC 4616) and SCRAM (RFC 5802, RFC 7677).
//! Never: knows a user, draws a random number, or puts a part of a message into an error.

mod hash;
pub mod scram;
#[cfg(test)]
mod tests;

pub use hash::{Hash, Keys, Salting};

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
