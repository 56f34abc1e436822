//! The platform traits that logins by token need: an HTTP client for an issuer's keys, and signature checks.
//! Invariant: a build without the feature `tls` has no cryptography, and accepts no signature.

use std::io;
use std::path::Path;

use futures::future::BoxFuture;
pub use model::limits::KEY_SET_BYTES_MAX;

/// The signature algorithms of RFC 7518 and RFC 8037 that a token may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignatureAlgorithm {
    Rs256,
    Ps256,
    Es256,
    EdDsa,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublicKey {
    /// Both numbers are big-endian, without leading zeros.
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// An uncompressed point.
    P256(Vec<u8>),
    Ed25519(Vec<u8>),
}

impl PublicKey {
    /// Returns false also if the algorithm is not meant for this kind of key.
    #[cfg(feature = "tls")]
    pub fn verifies(&self, algorithm: SignatureAlgorithm, message: &[u8], signature: &[u8]) -> bool {
        use ring::signature::{
            ECDSA_P256_SHA256_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256, RSA_PSS_2048_8192_SHA256,
            RsaPublicKeyComponents, UnparsedPublicKey,
        };

        let verified = match (self, algorithm) {
            (Self::Rsa { modulus: n, exponent: e }, SignatureAlgorithm::Rs256) => {
                RsaPublicKeyComponents { n, e }.verify(&RSA_PKCS1_2048_8192_SHA256, message, signature)
            }
            (Self::Rsa { modulus: n, exponent: e }, SignatureAlgorithm::Ps256) => {
                RsaPublicKeyComponents { n, e }.verify(&RSA_PSS_2048_8192_SHA256, message, signature)
            }
            (Self::P256(point), SignatureAlgorithm::Es256) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(message, signature)
            }
            (Self::Ed25519(key), SignatureAlgorithm::EdDsa) => {
                UnparsedPublicKey::new(&ED25519, key).verify(message, signature)
            }
            _ => return false,
        };
        verified.is_ok()
    }

    #[cfg(not(feature = "tls"))]
    pub fn verifies(&self, _algorithm: SignatureAlgorithm, _message: &[u8], _signature: &[u8]) -> bool {
        false
    }
}

/// An HTTP GET request for a key set or a discovery document.
#[derive(Clone, Copy)]
pub struct IssuerRequest<'a> {
    pub url: &'a str,
    /// Replaces the system's CAs.
    pub ca: Option<&'a Path>,
    pub bearer: Option<&'a str>,
}

pub trait IssuerClient: Send + Sync + 'static {
    /// Returns the body of a response with status 200. Follows no redirect, and fails beyond `KEY_SET_BYTES_MAX`. The
    /// caller applies the deadline.
    fn get<'a>(&'a self, request: IssuerRequest<'a>) -> BoxFuture<'a, io::Result<Vec<u8>>>;

    /// The simulation replaces this method, because it links no cryptography.
    fn verifies(&self, key: &PublicKey, algorithm: SignatureAlgorithm, message: &[u8], signature: &[u8]) -> bool {
        key.verifies(algorithm, message, signature)
    }
}

/// The client of a program without HTTP, which can read keys only from files.
pub(super) struct OfflineClient;

impl IssuerClient for OfflineClient {
    fn get<'a>(&'a self, _: IssuerRequest<'a>) -> BoxFuture<'a, io::Result<Vec<u8>>> {
        Box::pin(async { Err(io::Error::other("the keys must be in a file: only `flotilla server` fetches a URL")) })
    }
}
