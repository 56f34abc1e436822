//! The address of the source, and how to log in there.
//! Invariant: a URL that may hold a password is rejected and never repeated, so an accepted URL can be stored.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use clap::Args;
use model::controller::topology::LogKind;
use node_base::config::Secret;
use node_base::platform::tls::{self, Identity, Pem};
use node_client::{Credentials, Mechanism};
use node_tools::credentials::{first_line, read_text, system_ca_file};
use percent_encoding::percent_decode_str;

const PASSWORD: &str = "FLOTILLA_SOURCE_PASSWORD";

#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Source")]
pub struct SourceOptions {
    /// URL of the source, if the cluster has several migrations or the source has a new address
    #[arg(long = "source", value_name = "URL", global = true)]
    pub url: Option<String>,
    /// User at the source. The password is read from FLOTILLA_SOURCE_PASSWORD or --source-password-file
    #[arg(long, env = "FLOTILLA_SOURCE_USER", value_name = "USER", global = true)]
    source_user: Option<String>,
    /// File that contains the password or token for the source
    #[arg(long, env = "FLOTILLA_SOURCE_PASSWORD_FILE", value_name = "FILE", global = true)]
    source_password_file: Option<PathBuf>,
    /// Use TLS to the source, and trust the CA in this PEM file
    #[arg(long, env = "FLOTILLA_SOURCE_CA", value_name = "FILE", global = true)]
    source_ca: Option<PathBuf>,
    /// PEM file with the client certificate and private key for the source
    #[arg(long, env = "FLOTILLA_SOURCE_CERT", value_name = "FILE", global = true)]
    source_cert: Option<PathBuf>,
    /// SASL mechanism of a Kafka source [default: plain with TLS, otherwise scram-sha-256]
    #[arg(long, env = "FLOTILLA_SOURCE_MECHANISM", value_name = "NAME", ignore_case = true, global = true)]
    source_mechanism: Option<Mechanism>,
    /// Credentials file for a NATS source, with a user's JWT and NKey seed
    #[arg(long, env = "FLOTILLA_SOURCE_CREDS", value_name = "FILE", global = true)]
    source_creds: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Kafka,
    Nats,
    Redis,
    Amqp,
}

impl Protocol {
    pub fn scheme(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Nats => "nats",
            Self::Redis => "redis",
            Self::Amqp => "amqp",
        }
    }

    /// What the users of the protocol call a log.
    pub fn log_noun(self) -> &'static str {
        match self {
            Self::Kafka => "topic",
            Self::Nats | Self::Redis => "stream",
            Self::Amqp => "queue",
        }
    }

    /// Whether a migration with this protocol creates logs of this kind.
    pub fn owns(self, kind: LogKind) -> bool {
        match self {
            Self::Kafka => kind == LogKind::Topic,
            Self::Nats => kind.has_subjects(),
            Self::Redis => kind == LogKind::RedisStream,
            Self::Amqp => matches!(kind, LogKind::Queue | LogKind::RabbitStream),
        }
    }
}

#[derive(Clone)]
pub struct Endpoint {
    pub protocol: Protocol,
    /// Holds no credentials.
    pub url: String,
    /// At least one `host:port`.
    pub addresses: Vec<String>,
    /// What follows the first slash, decoded: a database of Redis or a virtual host of RabbitMQ.
    pub path: String,
    /// A password without `--source-user` has an empty name.
    pub credentials: Credentials,
    /// The contents of a credentials file of NATS.
    pub nats_creds: Option<Secret>,
}

impl Endpoint {
    pub fn new(url: &str, options: &SourceOptions) -> anyhow::Result<Self> {
        ensure!(
            !url.contains(['@', '?', '#']),
            "the source URL must not contain credentials or options: use --source-user and --source-password-file"
        );
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (protocol, port) = match scheme {
            "kafka" | "kafka+tls" => (Protocol::Kafka, 9092),
            "nats" | "nats+tls" => (Protocol::Nats, 4222),
            "redis" | "rediss" => (Protocol::Redis, 6379),
            "amqp" => (Protocol::Amqp, 5672),
            "amqps" => (Protocol::Amqp, 5671),
            _ => bail!("the source URL must begin with kafka://, nats://, redis:// or amqp://"),
        };
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        let addresses = hosts.split(',').map(|host| with_port(host, port)).collect::<anyhow::Result<Vec<_>>>()?;
        let url = format!("{scheme}://{}/{path}", addresses.join(",")).trim_end_matches('/').to_owned();

        let wants_tls = scheme != protocol.scheme() || options.source_ca.is_some() || options.source_cert.is_some();
        let tls = if wants_tls { Some(options.tls()?) } else { None };
        let credentials =
            Credentials { tls, user: options.user()?, mechanism: options.source_mechanism, token_file: None };
        let path = percent_decode_str(path).decode_utf8_lossy().into_owned();
        let nats_creds = options.source_creds.as_ref().map(|file| read_text(file)).transpose()?;
        ensure!(nats_creds.is_none() || protocol == Protocol::Nats, "--source-creds applies only to a NATS source");
        Ok(Self { protocol, url, addresses, path, credentials, nats_creds: nats_creds.map(|text| Secret::new(&text)) })
    }
}

pub fn with_port(host: &str, default: u16) -> anyhow::Result<String> {
    let (name, port) = match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
        Some((name, port)) => (name, port.parse().context("the source URL has an invalid port")?),
        None => (host, default),
    };
    ensure!(!name.is_empty(), "the source URL has no host");
    Ok(format!("{name}:{port}"))
}

impl SourceOptions {
    fn tls(&self) -> anyhow::Result<tls::Client> {
        let ca = self.source_ca.clone().or_else(system_ca_file);
        let ca = ca.context("no system CA certificates were found: use --source-ca")?;
        let ca = Pem::read(&ca).context("--source-ca")?;
        let identity = self.source_cert.as_ref().map(|both| Identity::read(both, both));
        tls::Client::new(&ca, identity.transpose().context("--source-cert")?.as_ref()).context("--source-ca")
    }

    fn user(&self) -> anyhow::Result<Option<(String, Secret)>> {
        let password = match &self.source_password_file {
            Some(file) => Some(first_line(&read_text(file)?).to_owned()),
            None => std::env::var(PASSWORD).ok(),
        };
        ensure!(
            password.is_some() || self.source_user.is_none(),
            "--source-user requires a password: set {PASSWORD} or use --source-password-file"
        );
        Ok(password.map(|password| (self.source_user.clone().unwrap_or_default(), Secret::new(&password))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gets_its_default_ports() {
        let endpoint = Endpoint::new("kafka://a,[::1],b:1/", &SourceOptions::default()).unwrap();
        assert_eq!(endpoint.url, "kafka://a:9092,[::1]:9092,b:1");
    }

    #[test]
    fn a_rejected_url_is_not_repeated() {
        for url in ["redis://ann:secret@a", "redis://ann:secret", "nats://a?token=secret", "secret", "kafka://"] {
            let error = Endpoint::new(url, &SourceOptions::default()).err().unwrap();
            assert!(!format!("{error:#}").contains("secret"), "{url}");
        }
    }
}
