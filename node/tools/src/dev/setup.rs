//! The options that prepare a dev cluster for an application's tests, and the node settings that follow from them.
//! Invariant: these options never move the peer port off loopback, and move the client ports only with `--listen`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use anyhow::ensure;
use clap::{ArgGroup, Args};
use node_base::config::units::HostPort;

use crate::output;

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("protection").args(["secure", "insecure"])))]
pub struct Setup {
    /// Apply this file, as `flotilla apply` does, before the ports open. Like --listen and --secure, this option also
    /// enables Redis and NATS, and removes the initial rebalance delay of consumer groups
    #[arg(long, value_name = "FILE")]
    pub apply: Option<PathBuf>,
    /// Listen for clients on this IP address, such as 0.0.0.0 in a container. Requires --insecure or --secure. The peer
    /// port stays on 127.0.0.1
    #[arg(long, value_name = "IP", requires = "protection")]
    listen: Option<IpAddr>,
    /// Host that clients are told to connect to. If the Kafka port is mapped to another port, add that port for node 1
    #[arg(long, value_name = "HOST[:PORT]", requires = "listen", value_parser = advertised)]
    advertise: Option<Advertised>,
    /// Allow --listen without authentication. Anyone who can reach the ports can read and delete all data
    #[arg(long, requires = "listen")]
    insecure: bool,
    /// Require TLS, authentication and authorization. The CA and the administrator's password are generated in the data
    /// directory
    #[arg(long)]
    pub secure: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Advertised {
    host: String,
    kafka_port: Option<u16>,
}

fn advertised(text: &str) -> Result<Advertised, String> {
    let has_port = text.contains(':') && !text.ends_with(']') && text.parse::<IpAddr>().is_err();
    let address = if has_port { text.to_owned() } else { format!("{text}:1") };
    let Ok(HostPort { host, port }) = address.parse::<HostPort>() else {
        return Err("expected a host, or host:port".to_owned());
    };
    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err(format!("clients cannot connect to {host}: specify a host that they can reach"));
    }
    Ok(Advertised { host, kafka_port: has_port.then_some(port) })
}

impl Setup {
    /// Whether the cluster is set up before its ports open.
    pub fn is_requested(&self) -> bool {
        self.apply.is_some() || self.listen.is_some() || self.secure
    }

    /// The address that the client ports are bound to.
    pub fn bind_ip(&self) -> IpAddr {
        self.listen.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }

    /// The address at which this machine reaches the client ports.
    pub fn local_ip(&self) -> IpAddr {
        match self.bind_ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            ip => ip,
        }
    }

    /// Rejects the `--set` settings that would bypass `--listen`, and warns of risky options.
    pub fn check(&self, settings: &[String]) -> anyhow::Result<()> {
        if !self.is_requested() {
            return Ok(());
        }
        for (key, _) in settings.iter().filter_map(|setting| setting.split_once('=')) {
            match key.trim() {
                "listeners.kafka_extra" => {
                    ensure!(self.listen.is_some(), "with --apply or --secure, --set {key} requires --listen");
                }
                key => ensure!(
                    !key.starts_with("listeners."),
                    "--set {key} cannot be combined with --apply, --listen or --secure: use --listen and the port \
                     options"
                ),
            }
        }

        let ip = self.bind_ip();
        if self.insecure && !ip.is_loopback() {
            output::warn(format!("anyone who can reach the ports on {ip} can read and delete all data"));
        }
        if self.secure && ip.is_unspecified() && self.advertise.is_none() {
            output::warn("add --advertise HOST, so that clients on other hosts can verify the certificates");
        }
        Ok(())
    }

    /// The settings that `--insecure` gives every node.
    pub fn insecure_settings(&self) -> Vec<String> {
        let mut settings = Vec::new();
        if self.insecure {
            settings.push("insecure=true".to_owned());
            // The default user is accepted only from loopback, and a mapped port connects from elsewhere.
            if std::env::var_os("FLOTILLA__AMQP__USERS").is_none() {
                settings.push("amqp.users=guest:guest".to_owned());
            }
        }
        settings
    }

    /// The advertised address of a listener of node `number`, which is bound to `port`.
    pub fn advertised(&self, listener: &str, port: u16, number: u16) -> Option<HostPort> {
        let Advertised { host, kafka_port } = self.advertise.clone()?;
        let port = match (listener, kafka_port) {
            ("kafka", Some(mapped)) => mapped.saturating_add(number - 1),
            // Commands inside a container must reach the admin ports. If Kafka's port is mapped, the other ports of the
            // host may belong to other servers.
            ("admin", _) | (_, Some(_)) => return None,
            (_, None) => port,
        };
        Some(HostPort { host, port })
    }

    /// The port that is mapped to the Kafka port of node 1.
    pub fn mapped_port(&self) -> Option<u16> {
        self.advertise.as_ref()?.kafka_port
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_host_may_have_a_port() {
        for (text, host, kafka_port) in [
            ("flotilla", "flotilla", None),
            ("127.0.0.1:19092", "127.0.0.1", Some(19092)),
            ("::1", "::1", None),
            ("[::1]", "::1", None),
            ("[::1]:19092", "::1", Some(19092)),
        ] {
            assert_eq!(advertised(text), Ok(Advertised { host: host.to_owned(), kafka_port }));
        }
        for text in ["", ":9092", "host:", "host:0", "0.0.0.0", "[::]:9092", "PLAINTEXT://host:9092"] {
            assert!(advertised(text).is_err(), "{text}");
        }
    }
}
