//! The client configurations that `flotilla user add --app --out` writes.
//! Invariant: no configuration disables the verification of certificates.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use node_admin::SecurityReport;
use node_admin::views::Cluster;
use node_base::config::units::HostPort;
use node_base::platform::tls::Pem;
use node_cluster::NodeAddresses;
use node_tools::files::{NewFile, create_all};
use node_tools::output::warn;
use node_tools::{credentials, get, http, segment};

const CA_FILE: &str = "ca.pem";

/// How clients reach the cluster. Each list has the running nodes first.
pub struct Endpoints {
    kafka: Vec<String>,
    amqp: Vec<String>,
    redis: Vec<String>,
    nats: Vec<String>,
    /// The certificates to trust, in PEM. `None` for a cluster without TLS.
    ca: Option<String>,
}

impl Endpoints {
    /// `admin` is the `host:port` of one node.
    pub async fn read(admin: &str) -> anyhow::Result<Self> {
        let ca = trusted_certificates(admin).await?;
        let Cluster { mut nodes, .. } = get(admin, "/v1/cluster").await?.json::<Cluster>()?;
        nodes.sort_by_key(|node| !node.alive);

        let admin = admin.parse::<HostPort>().map_err(|error| anyhow!(error))?;
        let list = |listener: &str, address: fn(&NodeAddresses) -> Option<String>| {
            let reported = nodes.iter().filter_map(|node| address(&node.addresses));
            let list: Vec<String> = reported.filter_map(|address| for_clients(&address, &admin.host)).collect();
            if list.is_empty() {
                warn(format!("no node has the setting listeners.{listener}, so the files omit that protocol"));
            }
            list
        };
        Ok(Self {
            kafka: list("kafka", |node| Some(node.kafka.clone())),
            amqp: list("amqp", |node| node.amqp.clone()),
            redis: list("redis", |node| node.redis.clone()),
            nats: list("nats", |node| node.nats.clone()),
            ca,
        })
    }
}

/// A node that listens on all interfaces reports its own host as 127.0.0.1.
fn for_clients(reported: &str, admin_host: &str) -> Option<String> {
    let mut address: HostPort = reported.parse().ok()?;
    if address.host == "127.0.0.1" {
        admin_host.clone_into(&mut address.host);
    }
    Some(address.to_string())
}

/// The CAs that this command trusts, which cover nodes with their own certificates, and the built-in CAs, which include
/// the next CA of a rotation. Encoding them again leaves out any private key in the file of `--ca`.
async fn trusted_certificates(admin: &str) -> anyhow::Result<Option<String>> {
    let security: SecurityReport = get(admin, "/v1/security").await?.json()?;
    let mut certificates: BTreeSet<Vec<u8>> = BTreeSet::new();
    if let Some(file) = credentials::trusted_ca_file() {
        certificates.extend(Pem::read(file)?.ders()?.iter().cloned());
    }
    if security.ca.is_some() {
        let pem = http::download(admin, "/v1/tls/ca").await?.unwrap_or_default();
        certificates.extend(Pem::parse("the cluster's CA", &pem).ders()?.iter().cloned());
    }
    if certificates.is_empty() {
        ensure!(!security.tls_required, "the cluster has no built-in CA: specify the CA of its nodes with --ca");
        warn("the cluster has no CA, so the client configurations do not use TLS");
        return Ok(None);
    }

    let mut pem = String::new();
    for der in &certificates {
        // RFC 7468: lines of 64 characters.
        let lines: Vec<String> = der.chunks(48).map(|line| STANDARD.encode(line)).collect();
        pem += &format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"));
    }
    Ok(Some(pem))
}

/// Files that are removed when this value is dropped, because their password does not work until the user exists.
#[derive(Default)]
pub struct PendingFiles(Vec<PathBuf>);

impl PendingFiles {
    pub fn keep(mut self) -> Vec<PathBuf> {
        std::mem::take(&mut self.0)
    }
}

impl Drop for PendingFiles {
    fn drop(&mut self) {
        for path in &self.0 {
            if let Err(error) = fs::remove_file(path) {
                warn(format!("cannot remove {}: {error}", path.display()));
            }
        }
    }
}

pub fn write(directory: &Path, endpoints: &Endpoints, user: &str, password: &str) -> anyhow::Result<PendingFiles> {
    ensure!(password.trim() == password, "a client configuration cannot hold a password with spaces at either end");
    let ca_file = std::path::absolute(directory.join(CA_FILE))?.display().to_string();
    let client = ClientSettings { endpoints, user, password, ca_file: endpoints.ca.as_ref().map(|_| ca_file.as_str()) };
    let mut files = vec![
        NewFile::private("password", format!("{password}\n")),
        NewFile::private("app.env", client.environment()),
        NewFile::private("librdkafka.conf", client.librdkafka()),
        NewFile::private("kafka.properties", client.java()),
    ];
    if let Some(ca) = &endpoints.ca {
        files.push(NewFile::public(CA_FILE, ca.clone()));
    }

    create_all(directory, &files)?;
    Ok(PendingFiles(files.iter().map(|file| directory.join(&file.name)).collect()))
}

struct ClientSettings<'a> {
    endpoints: &'a Endpoints,
    /// The name of the user and of its virtual host.
    user: &'a str,
    password: &'a str,
    /// `None` for a cluster without TLS.
    ca_file: Option<&'a str>,
}

impl ClientSettings<'_> {
    /// The settings that librdkafka and the Java client share.
    fn kafka(&self) -> String {
        let servers = self.endpoints.kafka.join(",");
        let protocol = if self.ca_file.is_some() { "SASL_SSL" } else { "SASL_PLAINTEXT" };
        format!("bootstrap.servers={servers}\nsecurity.protocol={protocol}\nsasl.mechanism=SCRAM-SHA-256\n")
    }

    fn librdkafka(&self) -> String {
        let mut text = format!("{}sasl.username={}\nsasl.password={}\n", self.kafka(), self.user, self.password);
        if let Some(file) = self.ca_file {
            text += &format!("ssl.ca.location={file}\n");
        }
        text
    }

    fn java(&self) -> String {
        let mut text = format!(
            "{}sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
             username=\"{}\" password=\"{}\";\n",
            self.kafka(),
            self.user,
            java_property(&self.password.replace('\\', "\\\\").replace('"', "\\\"")),
        );
        if let Some(file) = self.ca_file {
            text += &format!("ssl.truststore.type=PEM\nssl.truststore.location={}\n", java_property(file));
        }
        text
    }

    fn environment(&self) -> String {
        let Self { endpoints, user, password, ca_file } = *self;
        let [amqp, redis, nats] =
            if ca_file.is_some() { ["amqps", "rediss", "tls"] } else { ["amqp", "redis", "nats"] };
        let login = format!("{user}:{}", segment(password));
        let mut text = String::new();
        let mut add = |protocol: &str, variables: &[(&str, &str)]| {
            for (name, value) in variables.iter().copied().chain(ca_file.map(|file| ("CA", file))) {
                text += &format!("{protocol}_{name}={}\n", shell_word(value));
            }
        };

        let brokers = endpoints.kafka.join(",");
        add("KAFKA", &[("BROKERS", brokers.as_str()), ("USER", user), ("PASSWORD", password)]);
        if let Some(first) = endpoints.amqp.first() {
            let url = format!("{amqp}://{login}@{first}/{user}");
            add("AMQP", &[("URL", url.as_str()), ("ADDRESSES", endpoints.amqp.join(",").as_str())]);
        }
        if let Some(first) = endpoints.redis.first() {
            let url = format!("{redis}://{login}@{first}");
            add("REDIS", &[("URL", url.as_str()), ("ADDRESSES", endpoints.redis.join(",").as_str())]);
        }
        if !endpoints.nats.is_empty() {
            // The credentials are not in the URLs, because the colon after the virtual host would end the user name.
            let urls: Vec<String> = endpoints.nats.iter().map(|address| format!("{nats}://{address}")).collect();
            let account = format!("{user}:{user}");
            add("NATS", &[("URL", urls.join(",").as_str()), ("USER", account.as_str()), ("PASSWORD", password)]);
        }
        text
    }
}

/// Java reads a properties file as ISO 8859-1, with backslash escapes.
fn java_property(value: &str) -> String {
    let escaped = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ b' '..=b'~') if byte != b'\\' => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    value.encode_utf16().map(escaped).collect()
}

/// Quotes only where a shell needs it, because `docker run --env-file` takes quotes literally.
fn shell_word(value: &str) -> String {
    let is_plain = value.chars().all(|sign| sign.is_alphanumeric() || "._-:/@,%+=[]".contains(sign));
    if is_plain { value.to_owned() } else { format!("'{}'", value.replace('\'', "'\\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_addresses_that_work_from_another_machine() {
        assert_eq!(for_clients("127.0.0.1:9092", "node1").unwrap(), "node1:9092");
        assert_eq!(for_clients("node2:9092", "node1").unwrap(), "node2:9092");
        assert_eq!(for_clients("fd00::2:9092", "node1").unwrap(), "[fd00::2]:9092");
    }

    #[test]
    fn each_format_escapes_the_password_in_its_own_way() {
        let one = || vec!["a:1".to_owned()];
        let endpoints = Endpoints { kafka: one(), amqp: one(), redis: Vec::new(), nats: Vec::new(), ca: None };
        let client = ClientSettings { endpoints: &endpoints, user: "shop", password: "'@\"ü", ca_file: None };
        assert!(client.java().ends_with("password=\"'@\\u005c\"\\u00fc\";\n"));
        assert!(client.librdkafka().contains("security.protocol=SASL_PLAINTEXT\n"));
        assert_eq!(
            client.environment(),
            "KAFKA_BROKERS=a:1\nKAFKA_USER=shop\nKAFKA_PASSWORD=''\\''@\"ü'\n\
             AMQP_URL=amqp://shop:%27%40%22%C3%BC@a:1/shop\nAMQP_ADDRESSES=a:1\n"
        );
    }
}
