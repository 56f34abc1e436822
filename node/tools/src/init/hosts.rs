//! The hosts of new nodes. Never resolves a name, because the machines may not exist yet.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{bail, ensure};
use node_base::config::units::HostPort;

/// The limits of a DNS name (RFC 1035).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

#[derive(Clone, Debug)]
pub(super) struct Host {
    /// A host name, or an IP address without brackets.
    pub name: String,
    /// The address on which the node listens.
    pub bind: IpAddr,
}

impl Host {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let text = text.trim();
        let unbracketed = text.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(text);
        if let Ok(address) = unbracketed.parse::<IpAddr>() {
            let bind = address.to_canonical();
            ensure!(!bind.is_unspecified() && !bind.is_multicast(), "{bind} is not the address of one machine");
            return Ok(Self { name: bind.to_string(), bind });
        }

        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        ensure!(is_dns_name(&name), "expected a host name or an IP address, without a scheme or a port");
        let bind = if name == "localhost" { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        Ok(Self { name, bind: bind.into() })
    }

    pub fn with_port(&self, port: u16) -> String {
        HostPort { host: self.name.clone(), port }.to_string()
    }

    pub fn is_loopback(&self) -> bool {
        self.bind.is_loopback()
    }

    /// Whether both are the same host, as far as their names tell.
    pub fn is(&self, other: &Self) -> bool {
        self.name == other.name || (self.is_loopback() && self.bind == other.bind)
    }

    /// Fails if only one of the two is a loopback address.
    pub fn check_reaches(&self, other: &Self) -> anyhow::Result<()> {
        ensure!(
            self.is_loopback() == other.is_loopback(),
            "{} and {} cannot reach each other, because one of them is a loopback address",
            self.name,
            other.name
        );
        Ok(())
    }
}

/// Whether TLS clients accept `name` in a certificate. A numeric last label indicates a mistyped IP address.
fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let last = name.rsplit('.').next().unwrap_or_default();
    name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label) && !last.bytes().all(|byte| byte.is_ascii_digit())
}

/// Checks that the hosts are distinct, and that either all or none of them are loopback addresses.
pub(super) fn check(hosts: &[Host]) -> anyhow::Result<()> {
    for (position, host) in hosts.iter().enumerate() {
        for earlier in &hosts[..position] {
            if earlier.is(host) {
                bail!("--hosts lists {} twice: give each node its own host, or use `flotilla dev --secure`", host.name);
            }
            earlier.check_reaches(host)?;
        }
    }
    Ok(())
}
