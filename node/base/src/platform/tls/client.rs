//! The side of our own commands. Invariant: a server's certificate is always verified, with its name.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::encrypted::{explained, provider, resolver, roots, stream, unusable};
use super::{Error, Identity, Pem};
use crate::platform::Stream;

/// Cheap to clone.
#[derive(Clone)]
pub struct Client(TlsConnector);

impl Client {
    /// Trusts the certificates in `ca`, and shows `identity` to a server that asks.
    ///
    /// # Errors
    /// `ca` holds no certificate that can be used.
    pub fn new(ca: &Pem, identity: Option<&Identity>) -> Result<Self, Error> {
        let config = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let config = config.map_err(unusable)?.with_root_certificates(roots(ca)?);
        let config = match identity {
            Some(own) => config.with_client_cert_resolver(resolver(own)?),
            None => config.with_no_client_auth(),
        };
        Ok(Self(Arc::new(config).into()))
    }

    /// The same settings, for a library that opens its own connections.
    #[must_use]
    pub fn config(&self) -> ClientConfig {
        ClientConfig::clone(self.0.config())
    }

    /// Runs the handshake on a connection to `address`, which is `host:port`.
    ///
    /// # Errors
    /// `InvalidData` if the certificate is rejected, or the connection's error.
    pub async fn connect(&self, plain: Stream, address: &str) -> io::Result<Stream> {
        self.connect_to("the node (tls.certificate)", plain, address).await
    }

    /// Like [`Self::connect`], to a server that errors call `peer`.
    ///
    /// # Errors
    /// As there.
    pub async fn connect_to(&self, peer: &str, plain: Stream, address: &str) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connected = Box::pin(self.0.connect(name, plain)).await;
        connected.map(stream).map_err(|error| explained(error, peer))
    }
}
