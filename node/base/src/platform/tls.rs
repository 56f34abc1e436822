//! TLS, and the only owner of rustls and rcgen. A build without the feature `tls` returns an error when asked to
//! encrypt.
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
mod pem;
#[cfg(feature = "tls")]
mod server;
#[cfg(all(test, feature = "tls"))]
mod tests;

use std::path::{Path, PathBuf};

#[cfg(not(feature = "tls"))]
use absent::public_key;
#[cfg(not(feature = "tls"))]
pub use absent::{Client, Server, between_nodes, ca_warnings, issue, new_authority};
#[cfg(feature = "tls")]
use encrypted::public_key;
pub use pem::Pem;
use wire::tls::Certificate;
#[cfg(feature = "tls")]
pub use {
    client::Client,
    encrypted::ca_warnings,
    issue::{issue, new_authority},
    nodes::between_nodes,
    server::Server,
};

const VERSION_1: &str = "has X.509 version 1";
const OF_A_CA: &str = "is a CA certificate (CA:TRUE)";
const NEW_KEY: &str = "`openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out new.key`";

/// Why a certificate cannot be used. No text holds a part of a key.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    /// Names the file, the line and the cause.
    #[error("{0}")]
    Broken(String),
    #[error(
        "{0} contains no certificate in PEM format: convert DER with `openssl x509 -inform DER -in {0} -out \
         new.pem`, and PKCS #12 with `openssl pkcs12 -in {0} -noenc -out new.pem`"
    )]
    NoCertificate(String),
    #[error(
        "{0} contains no private key in PEM format: convert DER with `openssl pkey -inform DER -in {0} -out new.key`"
    )]
    NoKey(String),
    #[error("the key in {0} is encrypted: remove its passphrase with `openssl pkey -in {0} -out new.key`")]
    EncryptedKey(String),
    #[error(
        "the key in {0} is damaged or of a type that is not supported, such as P-521. The supported types are \
         P-256, P-384, Ed25519 and RSA with 2048 to 4096 bits: generate a key with {command}, and get a certificate \
         for it",
        command = NEW_KEY
    )]
    UnsupportedKey(String),
    #[error(
        "the key in {key} does not match any certificate in {chain}: with the correct key, `openssl pkey -in {key} \
         -pubout` prints the same as `openssl x509 -in {chain} -noout -pubkey`"
    )]
    OtherKey { chain: String, key: String },
    #[error("the certificate cannot be used: {0}")]
    Unusable(String),
    #[error("this build does not support TLS")]
    NotBuilt,
}

/// A certificate, followed by those of its issuers, and its private key.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    chain: Pem,
    key: Pem,
}

impl Identity {
    /// # Errors
    /// A file is not what it should be, or the key fits no certificate.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, Error> {
        Self::new(Pem::read(certificate)?, Pem::read(key)?)
    }

    /// The certificates of `chain` may come in any order.
    fn new(mut chain: Pem, key: Pem) -> Result<Self, Error> {
        chain.ders()?;
        let public = public_key(&key)?;
        let Some(own) = chain.certificates().position(|certificate| certificate.has_key(&public)) else {
            let other_key = || Error::OtherKey { chain: chain.name.clone(), key: key.name.clone() };
            return Err(chain.skipped.first().cloned().map_or_else(other_key, Error::Broken));
        };

        chain.certificates[..=own].rotate_right(1);
        for next in 1..chain.certificates.len() {
            let rest: Vec<Certificate<'_>> = chain.certificates().skip(next - 1).collect();
            if let Some(issuer) = rest[1..].iter().position(|other| rest[0].names_as_issuer(other)) {
                chain.certificates[next..=next + issuer].rotate_right(1);
            }
        }
        Ok(Self { chain, key })
    }

    pub fn chain(&self) -> &Pem {
        &self.chain
    }

    /// A sentence for each block that is left out, and for a certificate that only some peers take.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.chain.skipped.clone();
        if self.key.name != self.chain.name {
            warnings.extend_from_slice(&self.key.skipped);
        }

        let flaw = match self.chain.certificates().next() {
            Some(own) if own.is_version_1 => VERSION_1,
            Some(own) if own.is_ca() => OF_A_CA,
            _ => return warnings,
        };
        warnings.push(format!("the certificate in {} {}", self.chain.name, refused_for(flaw, &self.key.name)));
        warnings
    }
}

/// The end of a sentence about a certificate with `flaw`, whose key is in the file `key`.
fn refused_for(flaw: &str, key: &str) -> String {
    format!(
        "{flaw}, so Flotilla's nodes, CLI and library reject it: create a new certificate with `openssl \
         req -x509 -key {key} -subj /CN=NAME -addext basicConstraints=CA:FALSE -addext \
         subjectAltName=DNS:HOST -days 365 -out new.pem`, and add `-CA ca.pem -CAkey ca.key` for a CA to \
         sign it"
    )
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
