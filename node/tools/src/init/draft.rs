//! Derives the configuration of a new node from the configuration of another node.
//!
//! A setting is copied unless it belongs to the other node alone. Every address gets the new host and keeps its port.
//! Where the right value cannot be known, as for a second network or a certificate, the draft collects a warning.
//! Invariant: a listener on a loopback address never becomes reachable from other machines.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use anyhow::anyhow;
use node_base::config::keys::KEYS;
use node_base::config::settings::Settings;
use node_base::config::units::{HostPort, Setting};
use node_base::config::{ArchivePlace, ExtraListener, Listener, Listeners, hosts_of};

use super::hosts::Host;

/// The settings that are never copied, besides those under `advertise`.
const NOT_COPIED: [&str; 2] = ["cluster.initial_credentials", "rack"];

#[derive(Default)]
pub(super) struct Draft {
    /// Each setting's value as a TOML literal, by its dotted name.
    values: BTreeMap<String, String>,
    /// What the operator must check or provide.
    pub warnings: Vec<String>,
}

impl Draft {
    /// Copies the settings in `text`, which must be a valid configuration.
    pub fn copy(text: &str) -> anyhow::Result<Self> {
        // The whole error would quote a line, which can contain a secret.
        let table = text.parse::<toml::Table>().map_err(|error| anyhow!("invalid TOML: {}", error.message()))?;
        let mut draft = Self::default();
        draft.add_table("", &table);
        draft.values.retain(|key, _| !NOT_COPIED.contains(&key.as_str()) && !key.starts_with("advertise."));
        Ok(draft)
    }

    fn add_table(&mut self, prefix: &str, table: &toml::Table) {
        for (key, value) in table {
            if let toml::Value::Table(inner) = value {
                self.add_table(&format!("{prefix}{key}."), inner);
            } else {
                self.values.insert(format!("{prefix}{key}"), value.to_string());
            }
        }
    }

    pub fn set(&mut self, key: &str, value: &impl Setting) {
        self.values.insert(key.to_owned(), value.show());
    }

    /// Adapts the settings that depend on the machine. `like` holds the settings that were copied.
    pub fn relocate(&mut self, like: &Settings, host: &Host) {
        for (name, old) in listeners(like) {
            let Listener { bind, advertise } = relocated(&old, host);
            self.set(&format!("listeners.{name}"), &bind);
            if let Some(address) = advertise {
                self.set(&format!("advertise.{name}"), &address);
            }
        }
        self.relocate_extra_listeners(&like.kafka_extra.listeners(), host);

        let old_hosts = own_hosts(like, host);
        if old_hosts.len() > 1 && !host.is_loopback() {
            self.warnings.push(format!(
                "the other node has several addresses, but the new node has only {}: check `listeners` and `advertise`",
                host.name
            ));
        }
        self.rename("tls.names", &like.security.names, &old_hosts, host);
        self.rename("admin.hosts", &like.node.admin_hosts, &old_hosts, host);

        if matches!(like.archive.to, Some(ArchivePlace::Directory(_))) {
            self.values.retain(|key, _| !key.starts_with("archive."));
            self.warnings.push("the `archive` settings were not copied, because archive.to is a directory".to_owned());
        }
        self.warn_of_files(host);
    }

    fn relocate_extra_listeners(&mut self, extras: &[ExtraListener], host: &Host) {
        if extras.is_empty() {
            return;
        }
        let mut bound = Vec::new();
        let mut advertised = Vec::new();
        for ExtraListener { name, listener } in extras {
            let Listener { bind, advertise } = relocated(listener, host);
            bound.push(format!("{name}://{bind}"));
            advertised.extend(advertise.map(|address| format!("{name}://{address}")));
        }
        self.set("listeners.kafka_extra", &bound);
        self.set("advertise.kafka_extra", &advertised);
        self.warnings.push("check that `kafka_extra` has the new node's address in each additional network".to_owned());
    }

    /// Replaces the other node's hosts in a list of names. Any further name may be shared, as that of a load balancer.
    fn rename(&mut self, key: &str, names: &[String], old_hosts: &BTreeSet<String>, host: &Host) {
        let mut renamed = BTreeSet::new();
        for name in names {
            if Host::parse(name).is_ok_and(|parsed| old_hosts.contains(&parsed.name)) {
                renamed.insert(host.name.clone());
            } else {
                renamed.insert(name.clone());
                self.warnings.push(format!("{key} contains {name}: remove that name if it is only the other node's"));
            }
        }
        if !renamed.is_empty() {
            self.set(key, &Vec::from_iter(renamed));
        }
    }

    fn warn_of_files(&mut self, host: &Host) {
        for (key, path) in self.values.iter().filter(|(_, path)| path.as_str() != "\"\"") {
            let is_shared_file = ["_file", "_ca", ".ca"].into_iter().any(|end| key.ends_with(end));
            if key == "tls.certificate" {
                self.warnings.push(format!("{key} is {path}: the new node needs a certificate for {}", host.name));
            } else if is_shared_file && !host.is_loopback() {
                self.warnings.push(format!("{key} is {path}: copy that file to {}", host.name));
            }
        }
    }

    /// The configuration file, in the order of `flotilla server --print-config`.
    pub fn text(&self) -> String {
        let mut settings: Vec<(&String, &String)> = self.values.iter().collect();
        settings.sort_by_key(|(name, _)| KEYS.iter().position(|key| key.name == name.as_str()).unwrap_or(KEYS.len()));

        let mut text = "# Written by `flotilla node add`. This file contains secrets.\n".to_owned();
        for (name, value) in settings {
            text += &format!("{name} = {value}\n");
        }
        text
    }
}

/// The enabled listeners by their names, without the extra Kafka listeners.
pub(super) fn listeners(settings: &Settings) -> BTreeMap<&'static str, Listener> {
    let Listeners { kafka, peer, admin, amqp } = settings.node.listeners.clone();
    let mut all = settings.extras().listeners();
    all.extend([("kafka", kafka), ("peer", peer), ("admin", admin)]);
    if let Some(bind) = amqp.bind {
        all.insert("amqp", Listener { bind, advertise: amqp.advertise });
    }
    all
}

/// The port that clients connect to. Behind NAT, it can differ from the bound port.
pub(super) fn public_port(listener: &Listener) -> u16 {
    let advertised = listener.advertise.as_deref().and_then(|address| address.parse::<HostPort>().ok());
    advertised.map_or(listener.bind.port(), |address| address.port)
}

fn relocated(old: &Listener, host: &Host) -> Listener {
    let old_ip = old.bind.ip();
    let ip = bind_address(old_ip, host);
    // A listener that had one address must still name one.
    let is_advertised = old.advertise.is_some() || (ip.is_unspecified() && !old_ip.is_unspecified());
    let advertise = if is_advertised { Some(host.with_port(public_port(old))) } else { None };
    Listener { bind: SocketAddr::new(ip, old.bind.port()), advertise }
}

fn bind_address(old: IpAddr, host: &Host) -> IpAddr {
    let is_name = host.bind.is_unspecified();
    let covers_host = old.is_unspecified() && old.is_ipv6() == host.bind.is_ipv6();
    if !host.is_loopback() && (old.is_loopback() || covers_host) {
        old
    } else if is_name && old.is_ipv6() {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        host.bind
    }
}

/// The names and addresses of the node with these `settings`. Loopback addresses count only if `new_host` is one.
fn own_hosts(settings: &Settings, new_host: &Host) -> BTreeSet<String> {
    let extras = settings.kafka_extra.listeners().into_iter().map(|extra| extra.listener);
    let mut hosts = BTreeSet::new();
    for listener in listeners(settings).into_values().chain(extras) {
        for name in hosts_of(Some(listener.bind), listener.advertise.as_deref()) {
            if let Ok(host) = Host::parse(&name)
                && host.is_loopback() == new_host.is_loopback()
            {
                hosts.insert(host.name);
            }
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use node_base::config::load::{Sources, load};

    use super::*;

    fn settings(text: &str) -> Settings {
        load(&Sources { file: Some(("node.toml".to_owned(), text.to_owned())), ..Sources::default() }).unwrap().settings
    }

    /// Checks that the draft is valid and has the `expected` lines. Returns its text and its warnings.
    fn check(like: &str, host: &str, expected: &[&str]) -> (String, String) {
        let mut draft = Draft::copy(like).unwrap();
        draft.relocate(&settings(like), &Host::parse(host).unwrap());
        let text = draft.text();
        settings(&text);
        for line in expected {
            assert!(text.lines().any(|written| written == *line), "{line} is not in\n{text}");
        }
        (text, draft.warnings.join("\n"))
    }

    #[test]
    fn each_kind_of_host_replaces_an_address() {
        let like = "insecure = true\nrack = 'a'\n[listeners]\nkafka = '10.0.0.1:9092'\npeer = '10.0.0.1:9740'";
        let private = r#"listeners.admin = "127.0.0.1:9640""#;
        for (host, bind, advertise) in [
            ("10.0.0.4", "10.0.0.4:9740", None),
            ("fd00::4", "[fd00::4]:9740", None),
            ("Node4.example", "0.0.0.0:9740", Some("node4.example:9740")),
        ] {
            let (text, warnings) = check(like, host, &[&format!("listeners.peer = \"{bind}\""), private]);
            assert_eq!(settings(&text).node.listeners.peer.advertise.as_deref(), advertise);
            assert!(!text.contains("10.0.0.1") && !text.contains("rack"), "{text}");
            assert_eq!(warnings, "");
        }
    }

    #[test]
    fn advertised_names_change_and_mapped_ports_stay() {
        let like = "insecure = true
            listeners = { kafka = '0.0.0.0:9092', peer = '0.0.0.0:9740', kafka_extra = ['wan://0.0.0.0:9093'] }
            advertise = { kafka = 'one:19092', peer = 'one:9740', nats = 'one:4222', kafka_extra = ['wan://far:443'] }
            tls.names = ['ONE', 'balancer']
            admin.hosts = ['one']";
        let expected = [
            r#"listeners.kafka = "0.0.0.0:9092""#,
            r#"advertise.kafka = "10.0.0.4:19092""#,
            r#"advertise.kafka_extra = ["wan://10.0.0.4:443"]"#,
            r#"tls.names = ["10.0.0.4", "balancer"]"#,
            r#"admin.hosts = ["10.0.0.4"]"#,
        ];
        let (text, warnings) = check(like, "10.0.0.4", &expected);
        assert!(!text.contains("one") && !text.contains("far"), "{text}");
        for words in ["several addresses", "kafka_extra", "tls.names contains balancer"] {
            assert!(warnings.contains(words), "{warnings}");
        }
        check(like, "fd00::4", &[r#"listeners.peer = "[fd00::4]:9740""#, r#"advertise.peer = "[fd00::4]:9740""#]);
    }

    #[test]
    fn files_are_named_and_a_local_archive_is_not_copied() {
        let like = "cluster.secret_file = 'secret'
            listeners.peer = '[fd00::1]:9740'
            tls = { certificate = 'node.pem', key = 'node.key' }
            archive = { to = '/mnt/archive', key_file = 'archive.key' }
            [oauth.corp]
            issuer = 'https://issuer.invalid'
            audience = 'flotilla'";
        let expected = [
            r#"cluster.secret_file = "secret""#,
            r#"listeners.peer = "[::]:9740""#,
            r#"oauth.corp.audience = "flotilla""#,
        ];
        let (text, warnings) = check(like, "four", &expected);
        assert!(!text.contains("archive"), "{text}");
        for words in ["\"secret\": copy that file to four", "a certificate for four", "archive.to is a directory"] {
            assert!(warnings.contains(words), "{warnings}");
        }
    }
}
