//! Two simulated OAuth issuers. The simulation links no cryptography, so a key is its issuer's name, and a signature
//! is the key followed by a checksum of the message.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::BoxFuture;
use node_base::config::{self, Issuer};
use node_base::platform::EngineFactory;
use node_base::platform::issuers::{IssuerClient, IssuerRequest, PublicKey, SignatureAlgorithm};
use serde_json::json;

pub const PODS: &str = "pods";
pub const PEOPLE: &str = "people";
pub const AUDIENCE: &str = "flotilla";

fn url_of(name: &str) -> String {
    format!("https://{name}.test")
}

fn sign(key: &[u8], message: &[u8]) -> Vec<u8> {
    [key, crc32c::crc32c(message).to_be_bytes().as_slice()].concat()
}

/// A token that claims to come from [`PODS`].
#[derive(Clone, Copy, Debug)]
pub struct Token {
    pub signer: &'static str,
    pub audience: &'static str,
    pub subject: &'static str,
    pub expires_ms: i64,
}

impl Token {
    pub fn encode(self) -> String {
        let header = json!({"alg": "EdDSA", "kid": "1"});
        let seconds = self.expires_ms / 1_000;
        let claims = json!({"iss": url_of(PODS), "aud": self.audience, "sub": self.subject, "exp": seconds});
        let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(sign(self.signer.as_bytes(), message.as_bytes())))
    }
}

/// Clones are the same issuers.
#[derive(Clone, Default)]
pub struct SimIssuers {
    is_down: Arc<AtomicBool>,
}

impl SimIssuers {
    pub fn settings() -> BTreeMap<String, Issuer> {
        let section = |name: &str| {
            let keys = Some(url_of(name));
            (name.to_owned(), Issuer { url: url_of(name), audience: AUDIENCE.to_owned(), keys, ..Issuer::default() })
        };
        [PODS, PEOPLE].map(section).into()
    }

    pub fn stop(&self) {
        self.is_down.store(true, Ordering::Relaxed);
    }

    pub fn beside(&self, disk: Arc<dyn EngineFactory>) -> Arc<dyn EngineFactory> {
        Arc::new(Factory { disk, issuers: self.clone() })
    }
}

impl IssuerClient for SimIssuers {
    fn get<'a>(&'a self, request: IssuerRequest<'a>) -> BoxFuture<'a, io::Result<Vec<u8>>> {
        Box::pin(async move {
            if self.is_down.load(Ordering::Relaxed) {
                return Err(io::Error::other("the issuer is down"));
            }
            let name = if request.url == url_of(PODS) { PODS } else { PEOPLE };
            let key = json!({"kid": "1", "kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(name)});
            Ok(json!({"keys": [key]}).to_string().into_bytes())
        })
    }

    fn verifies(&self, key: &PublicKey, _: SignatureAlgorithm, message: &[u8], signature: &[u8]) -> bool {
        matches!(key, PublicKey::Ed25519(key) if sign(key, message) == signature)
    }
}

struct Factory {
    disk: Arc<dyn EngineFactory>,
    issuers: SimIssuers,
}

impl EngineFactory for Factory {
    fn open(&self, data: &Path, options: &config::Storage) -> Result<Arc<dyn storage::Engine>, storage::Error> {
        self.disk.open(data, options)
    }

    fn issuer_client(&self) -> Arc<dyn IssuerClient> {
        Arc::new(self.issuers.clone())
    }
}
