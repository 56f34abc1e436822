//! The certificate that this node shows to clients: from the operator's files, or else signed with the cluster's CA.
//! Invariant: files that cannot be used replace nothing.
use std::collections::BTreeSet;
use std::time::Duration;

use model::controller::security::Authority;
use parking_lot::Mutex;

use super::Access;
use crate::config::Security;
use crate::metrics::CertificateLabel;
use crate::seams::tls::{self, Identity, Pem, Server};
use crate::throttle::Throttle;

/// The files are compared by content, since Kubernetes swaps links and keeps times.
const READ_EVERY: Duration = Duration::from_secs(10);
const DAY_MS: i64 = 86_400_000;
const AUTHORITY_DAYS: i64 = 3_650;
/// How long a certificate of the cluster's CA is valid, and how many of those days are left when it is replaced.
const ISSUED_DAYS: i64 = 90;
const RENEWED_DAYS: i64 = 30;

pub(super) struct Certificate {
    state: Mutex<State>,
    warnings: Throttle,
}

struct State {
    files: Files,
    shown: Option<Shown>,
}

#[derive(PartialEq)]
struct Files {
    identity: Option<Identity>,
    client_ca: Option<Pem>,
}

struct Shown {
    server: Server,
    /// The name of the cluster's CA, if that has signed the certificate.
    issuer: Option<String>,
    ends_ms: i64,
}

impl Files {
    fn read(config: &Security) -> Result<Self, tls::Error> {
        let paths = config.certificate.as_ref().zip(config.key.as_ref());
        let identity = paths.map(|(certificate, key)| Identity::read(certificate, key)).transpose()?;
        Ok(Self { identity, client_ca: config.client_ca.as_deref().map(Pem::read).transpose()? })
    }

    fn warnings(&self) -> Vec<String> {
        let of_identity = self.identity.iter().flat_map(Identity::warnings);
        of_identity.chain(self.client_ca.iter().flat_map(tls::ca_warnings)).collect()
    }

    /// The blocks that are left out.
    fn skipped(&self) -> Vec<&String> {
        let chain = self.identity.as_ref().map(Identity::chain);
        chain.into_iter().chain(&self.client_ca).flat_map(|file| &file.skipped).collect()
    }
}

impl State {
    fn new(files: Files) -> Result<Self, tls::Error> {
        files.client_ca.as_ref().map(Pem::ders).transpose()?;
        let shown = files.identity.as_ref().map(|identity| Shown::new(identity, &files, None)).transpose()?;
        for warning in files.warnings() {
            tracing::warn!("{warning}");
        }
        Ok(Self { files, shown })
    }
}

impl Shown {
    fn new(identity: &Identity, files: &Files, issuer: Option<String>) -> Result<Self, tls::Error> {
        let server = Server::new(identity, files.client_ca.as_ref())?;
        Ok(Self { server, issuer, ends_ms: ends_ms(identity.chain())? })
    }
}

impl Certificate {
    pub(super) fn new(config: &Security) -> Result<Self, tls::Error> {
        Ok(Self { state: Mutex::new(State::new(Files::read(config)?)?), warnings: Throttle::default() })
    }
}

impl Access {
    /// Signs a new certificate first if the CA has changed, or if the last one grows old.
    pub(super) fn tls_server(&self) -> Option<Server> {
        let mut state = self.0.certificate.state.lock();
        if let (None, Some(authority)) = (&state.files.identity, &self.image().security().authority) {
            let is_good = |shown: &Shown| {
                let days_left = self.days_until(shown.ends_ms);
                shown.issuer.as_ref() == Some(&authority.name) && (RENEWED_DAYS..=ISSUED_DAYS).contains(&days_left)
            };
            if !state.shown.as_ref().is_some_and(is_good) {
                let issued = tls::issue(authority, &self.host_names(), self.valid_for(ISSUED_DAYS));
                match issued.and_then(|identity| Shown::new(&identity, &state.files, Some(authority.name.clone()))) {
                    Ok(shown) => state.shown = Some(shown),
                    Err(error) => self.warn(&error),
                }
            }
        }
        state.shown.as_ref().map(|shown| shown.server.clone())
    }

    /// A CA that the cluster does not have yet.
    ///
    /// # Errors
    /// The build has no TLS.
    pub(crate) fn new_authority(&self) -> Result<Authority, tls::Error> {
        tls::new_authority(format!("Flotilla CA {:016x}", rand::random::<u64>()), self.valid_for(AUTHORITY_DAYS))
    }

    /// Reads the files again and again.
    pub(crate) async fn keep_certificate(self) {
        loop {
            tokio::time::sleep(READ_EVERY).await;
            if let Err(error) = self.read_files() {
                self.warn(&error);
            }
        }
    }

    fn read_files(&self) -> Result<(), tls::Error> {
        let files = Files::read(self.settings())?;
        let mut state = self.0.certificate.state.lock();
        if files != state.files {
            // A start takes such files, since the node has nothing better.
            if files.skipped().len() > state.files.skipped().len() {
                return Err(tls::Error::Broken(files.warnings().join("; ")));
            }
            *state = State::new(files)?;
            tracing::info!("the changed files of tls.certificate, tls.key or tls.client_ca are in use");
        }
        Ok(())
    }

    fn warn(&self, error: &tls::Error) {
        if self.0.certificate.warnings.count(&error.to_string()).is_some() {
            tracing::warn!(%error, "this node keeps its old certificate, if it has one");
        }
    }

    /// Sets the gauges, for a scrape.
    pub fn show_days_left(&self) {
        let _renewed = self.tls_server();
        let node = self.0.certificate.state.lock().shown.as_ref().map(|shown| shown.ends_ms);
        let image = self.image();
        let ca = image
            .security()
            .authority
            .as_ref()
            .and_then(|ca| Pem::parse(&ca.name, ca.certificate.as_bytes()).and_then(|ca| ends_ms(&ca)).ok());
        for (certificate, ends_ms) in [("node", node), ("ca", ca)] {
            let Some(ends_ms) = ends_ms else { continue };
            let gauge = self.metrics().health.days_left.get_or_create_owned(&CertificateLabel { certificate });
            gauge.set(self.days_until(ends_ms));
        }
    }

    fn days_until(&self, ms: i64) -> i64 {
        (ms - self.clock().wall_ms()).div_euclid(DAY_MS)
    }

    /// Begins a day early, for clients whose clocks are behind.
    fn valid_for(&self, days: i64) -> std::ops::Range<i64> {
        let now = self.clock().wall_ms();
        now - DAY_MS..now + days * DAY_MS
    }

    /// Every name and address by which clients may reach this node.
    fn host_names(&self) -> Vec<String> {
        let listeners = &self.config().listeners;
        let mut names = BTreeSet::from(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        names.extend(self.settings().names.iter().cloned());

        let usual = [&listeners.kafka, &listeners.admin, &listeners.peer].map(|one| (Some(one.bind), &one.advertise));
        for (bind, advertise) in usual.into_iter().chain([(listeners.amqp.bind, &listeners.amqp.advertise)]) {
            names.extend(crate::config::hosts_of(bind, advertise.as_deref()));
        }
        names.into_iter().collect()
    }
}

/// The end of the first certificate in `pem`.
fn ends_ms(pem: &Pem) -> Result<i64, tls::Error> {
    let certificate = pem.certificates().next().ok_or_else(|| tls::Error::NoCertificate(pem.name.clone()))?;
    let end = jiff::civil::DateTime::strptime("%Y%m%d%H%M%SZ", certificate.not_after);
    let end = end.map_err(|error| tls::Error::Unusable(error.to_string()))?;
    Ok(end.duration_since(jiff::civil::date(1970, 1, 1).into()).as_secs() * 1_000)
}
