//! SHA-256 for bulk data. Unlike `sha2`, `ring` uses vector instructions on processors without SHA extensions.
//! Builds without TLS, such as the simulation, must not link `ring`.

#[cfg(feature = "tls")]
use ring::digest::{Context, SHA256};
#[cfg(not(feature = "tls"))]
use sha2::{Digest, Sha256 as Context};

#[derive(Clone)]
pub(crate) struct Sha256(Context);

impl Sha256 {
    pub fn new() -> Self {
        #[cfg(feature = "tls")]
        let context = Context::new(&SHA256);
        #[cfg(not(feature = "tls"))]
        let context = Context::new();
        Self(context)
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    #[cfg(feature = "tls")]
    pub fn finalize(self) -> [u8; 32] {
        self.0.finish().as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
    }

    #[cfg(not(feature = "tls"))]
    pub fn finalize(self) -> [u8; 32] {
        self.0.finalize().into()
    }

    pub fn digest(bytes: &[u8]) -> [u8; 32] {
        let mut hash = Self::new();
        hash.update(bytes);
        hash.finalize()
    }
}
