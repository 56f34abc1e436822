//! A node's own part of security. Users, the CA and the switches belong to the cluster, and are in the image.

use std::path::PathBuf;
use std::time::Duration;

use super::Secret;
use super::error::SettingError;
use super::units::{Raw, Setting};

/// The default has no certificate files and no fixed token.
#[derive(Clone, Debug)]
pub struct Security {
    /// The node requires TLS and logins whatever the cluster's switches say, and a cluster that it founds is closed.
    pub is_secure: bool,
    /// Encoded [`super::InitialCredentials`] for a cluster that this node bootstraps, unless empty.
    pub initial_credentials: Secret,
    /// `/metrics` needs neither TLS nor a login.
    pub has_public_metrics: bool,
    /// `/varz` and `/jsz` need neither TLS nor a login.
    pub has_public_nats_monitoring: bool,
    /// The operator's certificate and its key, in PEM. Without them the cluster's CA signs one.
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// More host names and addresses for a certificate that the cluster's CA signs.
    pub names: Vec<String>,
    /// The CA whose certificates log clients in.
    pub client_ca: Option<PathBuf>,
    pub user_from: UserFrom,
    /// How long a client's TLS handshake may take.
    pub handshake_timeout: Duration,
    /// Counts like the node token, unless empty.
    pub token: Secret,
    /// Where the console sends a person who logs out of single sign-on.
    pub logout_url: Option<String>,
    /// How long the login of a Kafka client lasts; zero: for ever.
    pub login_lifetime: Duration,
}

impl Default for Security {
    fn default() -> Self {
        Self {
            is_secure: false,
            initial_credentials: Secret::default(),
            has_public_metrics: false,
            has_public_nats_monitoring: false,
            certificate: None,
            key: None,
            names: Vec::new(),
            client_ca: None,
            user_from: UserFrom::default(),
            handshake_timeout: Duration::from_secs(5),
            token: Secret::default(),
            logout_url: None,
            login_lifetime: Duration::ZERO,
        }
    }
}

/// The part of a client's certificate that names its user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UserFrom {
    #[default]
    CommonName,
    /// The first DNS name.
    AlternativeName,
    Subject,
}

impl UserFrom {
    fn word(self) -> &'static str {
        match self {
            Self::CommonName => "cn",
            Self::AlternativeName => "san",
            Self::Subject => "subject",
        }
    }
}

impl Setting for UserFrom {
    fn from_raw(raw: &Raw) -> Result<Self, SettingError> {
        let word = String::from_raw(raw)?;
        let found =
            [Self::CommonName, Self::AlternativeName, Self::Subject].into_iter().find(|part| part.word() == word);
        found.ok_or_else(|| SettingError::unexpected("cn, san or subject", &word))
    }

    fn show(&self) -> String {
        format!("\"{}\"", self.word())
    }
}
