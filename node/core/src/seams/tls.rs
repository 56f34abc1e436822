//! TLS, and the only owner of rustls and rcgen. A build without the feature `tls` refuses in words to encrypt.
//! Invariant: every configuration names ring as its provider, since the program around a node may link another.

#[cfg(not(feature = "tls"))]
mod absent;
#[cfg(feature = "tls")]
mod client;
#[cfg(feature = "tls")]
mod encrypted;
#[cfg(feature = "tls")]
mod issue;
#[cfg(feature = "tls")]
mod nodes;
#[cfg(feature = "tls")]
mod server;

use std::path::{Path, PathBuf};

#[cfg(not(feature = "tls"))]
pub use absent::{Client, Server, between_nodes, certificate_der, issue, new_authority};
#[cfg(feature = "tls")]
pub use {
    client::Client,
    issue::{issue, new_authority},
    nodes::between_nodes,
    server::{Server, certificate_der},
};

/// Why a certificate cannot be used. No text holds a part of a key.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error("the file holds no certificate in PEM")]
    NoCertificate,
    #[error("the file holds no private key in PEM, or the key has a passphrase")]
    NoKey,
    #[error("the certificate cannot be used: {0}")]
    Unusable(String),
    #[error("this build has no TLS")]
    NotBuilt,
}

/// A certificate, followed by those of its issuers, and its private key. Both in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    pub chain: Vec<u8>,
    pub key: Vec<u8>,
}

impl Identity {
    /// # Errors
    /// `Unreadable`.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, Error> {
        Ok(Self { chain: read(certificate)?, key: read(key)? })
    }
}

/// # Errors
/// `Unreadable`.
pub fn read(path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|error| Error::Unreadable { path: path.to_owned(), error })
}

/// One end of a connection between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The node that connected.
    Caller,
    /// The node that accepted.
    Called,
}

/// A value that both ends of one encrypted connection have, and no other connection has (RFC 9266).
pub type Binding = [u8; 32];
