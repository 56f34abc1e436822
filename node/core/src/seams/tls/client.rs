//! The side of our own commands. Invariant: a server's certificate is always verified, with its name.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::encrypted::{certificates, key, provider, roots, stream, unusable};
use super::{Error, Identity};
use crate::seams::Stream;

/// Cheap to clone.
#[derive(Clone)]
pub struct Client(TlsConnector);

impl Client {
    /// Trusts the certificates in `ca`, which is PEM, and shows `identity` to a server that asks.
    ///
    /// # Errors
    /// A file is not what it should be, or the key does not fit the certificate.
    pub fn new(ca: &[u8], identity: Option<&Identity>) -> Result<Self, Error> {
        let config = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let config = config.map_err(unusable)?.with_root_certificates(roots(ca)?);
        let config = match identity {
            Some(own) => config.with_client_auth_cert(certificates(&own.chain)?, key(own)?).map_err(unusable)?,
            None => config.with_no_client_auth(),
        };
        Ok(Self(Arc::new(config).into()))
    }

    /// Runs the handshake on a connection to `address`, which is `host:port`.
    ///
    /// # Errors
    /// `InvalidData` if the certificate is refused, or the connection's error.
    pub async fn connect(&self, plain: Stream, address: &str) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Box::pin(self.0.connect(name, plain)).await.map(stream)
    }
}
