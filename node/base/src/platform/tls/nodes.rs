//! TLS 1.3 between two nodes. The certificate is made for the one connection and proves nothing.
//! Invariant: the caller of [`between_nodes`] trusts the connection only after a proof that covers its [`Binding`].

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::encrypted::{provider, stream};
use super::{Binding, Side};
use crate::platform::Stream;

const BINDING_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// # Errors
/// The connection or the handshake fails.
pub async fn between_nodes(plain: Stream, side: Side) -> io::Result<(Stream, Binding)> {
    let binding = Binding::default();
    let (binding, encrypted) = match side {
        Side::Caller => {
            let connector = TlsConnector::from(Arc::new(calling().map_err(io::Error::other)?));
            let tls = Box::pin(connector.connect(ServerName::from(Ipv4Addr::UNSPECIFIED), plain)).await?;
            (tls.get_ref().1.export_keying_material(binding, BINDING_LABEL, None), stream(tls))
        }
        Side::Called => {
            let tls = Box::pin(TlsAcceptor::from(Arc::new(called()?)).accept(plain)).await?;
            (tls.get_ref().1.export_keying_material(binding, BINDING_LABEL, None), stream(tls))
        }
    };
    Ok((encrypted, binding.map_err(io::Error::other)?))
}

fn calling() -> Result<ClientConfig, rustls::Error> {
    let verifier = Arc::new(AnyCertificate(provider().signature_verification_algorithms));
    let config = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
    let mut config = config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn called() -> io::Result<ServerConfig> {
    let made = rcgen::generate_simple_self_signed([]).map_err(io::Error::other)?;
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
    let config =
        config.and_then(|config| config.with_no_client_auth().with_single_cert(vec![made.cert.into()], key.into()));

    let mut config = config.map_err(io::Error::other)?;
    config.send_tls13_tickets = 0;
    Ok(config)
}

#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _issuers: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
