//! An encrypted connection as a [`Stream`], and what every configuration of rustls needs.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::RootCertStore;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use super::{Error, Identity, NEW_KEY, OF_A_CA, Pem, VERSION_1, refused_for};
use crate::platform::{Io, Stream};

#[allow(deprecated, reason = "ring has no post-quantum keys, and builds in seconds: docs/adr/020")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

pub(super) fn unusable(error: impl ToString) -> Error {
    Error::Unusable(error.to_string())
}

fn signing_key(file: &Pem) -> Result<Arc<dyn SigningKey>, Error> {
    let der = PrivateKeyDer::try_from(file.key()?.to_vec()).ok();
    let key = der.and_then(|der| provider().key_provider.load_private_key(der).ok());
    key.ok_or_else(|| Error::UnsupportedKey(file.name.clone()))
}

/// The SubjectPublicKeyInfo of the private key in `file`.
pub(super) fn public_key(file: &Pem) -> Result<Vec<u8>, Error> {
    let public = signing_key(file)?.public_key().map(|public| public.to_vec());
    public.ok_or_else(|| Error::UnsupportedKey(file.name.clone()))
}

/// `Identity` has matched the key and the certificate. The check of rustls would also reject version 1.
pub(super) fn resolver(identity: &Identity) -> Result<Arc<SingleCertAndKey>, Error> {
    let chain = identity.chain.ders()?.iter().cloned().map(CertificateDer::from).collect();
    Ok(Arc::new(CertifiedKey::new(chain, signing_key(&identity.key)?).into()))
}

/// Leaves out what [`ca_warnings`] names.
pub(super) fn roots(ca: &Pem) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(ca.ders()?.iter().map(|der| CertificateDer::from(der.as_slice())));
    if roots.is_empty() { Err(Error::Broken(ca_warnings(ca).join("; "))) } else { Ok(roots) }
}

/// A sentence for each block of `ca` that vouches for nobody.
pub fn ca_warnings(ca: &Pem) -> Vec<String> {
    let mut warnings = ca.skipped.clone();
    for (number, (der, certificate)) in (1..).zip(ca.certificates.iter().zip(ca.certificates())) {
        let why = match RootCertStore::empty().add(CertificateDer::from(der.as_slice())) {
            Err(error) => format!("is malformed ({error}): `openssl x509 -text -noout` shows its fields"),
            Ok(()) if certificate.has_p521_key() => {
                format!("has a P-521 key, which is not supported: create a CA with a key from {NEW_KEY}")
            }
            Ok(()) => continue,
        };
        warnings.push(format!("certificate {number} of {} is ignored because it {why}", ca.name));
    }
    warnings
}

/// Words a failed handshake where rustls has only a name for what is wrong with the certificate of `peer`.
pub(super) fn explained(error: io::Error, peer: &str) -> io::Error {
    // Some of these are errors of webpki, whose type rustls hides.
    let cause = format!("{error:?}");
    let why = if cause.contains("UnsupportedCertVersion") {
        refused_for(VERSION_1, "KEY")
    } else if cause.contains("CaUsedAsEndEntity") {
        refused_for(OF_A_CA, "KEY")
    } else if cause.contains("UnsupportedSignatureAlgorithm") {
        format!("or its CA uses P-521, SHA-1 or another algorithm that is not supported: use keys from {NEW_KEY}")
    } else {
        return error;
    };
    io::Error::new(error.kind(), format!("the certificate of {peer} {why}"))
}

pub(super) fn stream(tls: impl Into<TlsStream<Stream>>) -> Stream {
    let tls = tls.into();
    let local = tls.get_ref().0.local_addr();
    let peer = tls.get_ref().0.peer_addr();
    Stream::new(Encrypted(tls), local, peer)
}

struct Encrypted(TlsStream<Stream>);

impl Encrypted {
    fn socket(&self) -> &dyn Io {
        self.0.get_ref().0.io.as_ref()
    }
}

impl Io for Encrypted {
    fn end_by_reset(&self, yes: bool) {
        self.socket().end_by_reset(yes);
    }

    fn notice_death(&self) {
        self.socket().notice_death();
    }

    fn keep_alive(&self) {
        self.socket().keep_alive();
    }

    fn is_closed_by_peer(&self) -> bool {
        self.socket().is_closed_by_peer()
    }
}

impl AsyncRead for Encrypted {
    /// Many clients close without TLS's goodbye. That is an ordinary end: our protocols notice a frame that is cut off.
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.0).poll_read(cx, buf) {
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            other => other,
        }
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        true
    }
}
