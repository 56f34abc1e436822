//! A node's side of TLS 1.2 and 1.3 with its clients.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use tokio_rustls::TlsAcceptor;

use super::encrypted::{explained, provider, resolver, roots, stream, unusable};
use super::{Error, Identity, Pem};
use crate::platform::Stream;

/// Enough for a long chain of certificates. rustls would keep four times as much for each stranger.
const HANDSHAKE_BYTES_MAX: usize = 16 << 10;

/// Cheap to clone.
#[derive(Clone)]
pub struct Server(TlsAcceptor);

impl Server {
    /// With `client_ca`, a client may show a certificate, which that CA must have signed.
    ///
    /// # Errors
    /// `client_ca` holds no certificate that can be used.
    pub fn new(identity: &Identity, client_ca: Option<&Pem>) -> Result<Self, Error> {
        let clients = match client_ca {
            Some(ca) => {
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)?), provider());
                verifier.allow_unauthenticated().build().map_err(unusable)?
            }
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(resolver(identity)?);
        Ok(Self(Arc::new(config).into()))
    }

    /// Runs the handshake. Also returns the client's verified certificate in DER, if it showed one.
    ///
    /// # Errors
    /// The connection or the handshake fails.
    pub async fn accept(&self, mut plain: Stream) -> io::Result<(Stream, Option<Vec<u8>>)> {
        plain.limit_reads(Some(HANDSHAKE_BYTES_MAX));
        let mut tls = Box::pin(self.0.accept(plain)).await.map_err(|error| explained(error, "the client"))?;
        tls.get_mut().0.limit_reads(None);

        let certificate = tls.get_ref().1.peer_certificates().and_then(<[_]>::first).map(|first| first.to_vec());
        Ok((stream(tls), certificate))
    }
}
