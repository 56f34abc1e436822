//! An encrypted connection as a [`Stream`], and what every configuration of rustls needs.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::RootCertStore;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use super::{Error, Identity};
use crate::seams::{Io, Stream};

#[allow(deprecated, reason = "ring has no post-quantum keys, and builds in seconds: docs/adr/020")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

pub(super) fn unusable(error: impl ToString) -> Error {
    Error::Unusable(error.to_string())
}

/// At least one certificate.
pub(super) fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let all = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    all.ok().filter(|all| !all.is_empty()).ok_or(Error::NoCertificate)
}

pub(super) fn key(identity: &Identity) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(&identity.key).map_err(|_| Error::NoKey)
}

pub(super) fn roots(pem: &[u8]) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(pem)?);
    if roots.is_empty() { Err(Error::NoCertificate) } else { Ok(roots) }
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
