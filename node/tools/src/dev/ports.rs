//! Checks the ports of the initial nodes, and finds free ports for added nodes. An error names the process that holds a
//! port. Without /proc the process stays unnamed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

use tokio::net::TcpSocket;

use super::Options;

/// Checks that every port is free; the error is the text to show.
pub fn check(options: &Options) -> Result<(), String> {
    let uses = [
        ("--kafka-port", options.kafka_port),
        ("--amqp-port", options.amqp_port),
        ("--admin-port", options.admin_port),
        ("--peer-port", options.peer_port),
    ];
    if let Some(first) = options.setup.mapped_port().filter(|first| first.checked_add(options.nodes() - 1).is_none()) {
        return Err(format!(
            "port {first} of --advertise is too high: {} nodes need consecutive ports",
            options.nodes()
        ));
    }

    let mut text = String::new();
    let mut taken = BTreeMap::new();
    let optional = [("--redis-port", options.redis_port), ("--nats-port", options.nats_port)];
    for (flag, first) in uses.into_iter().chain(optional.into_iter().filter_map(|(flag, first)| Some((flag, first?)))) {
        let ip = if flag == "--peer-port" { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { options.setup.bind_ip() };
        for index in 0..options.nodes() {
            let Some(port) = first.checked_add(index) else {
                return Err(format!("{flag} {first} is too high: {} nodes need consecutive ports", options.nodes()));
            };
            let node = index + 1;
            if let Some(other) = taken.insert(port, flag) {
                let _ = write!(text, "\n  port {port} of node {node} ({flag}) is also used by {other}");
            }
            match bind(ip, port) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                    return Err(format!("cannot listen on {ip}, which is not an address of this machine"));
                }
                Err(error) if error.kind() == ErrorKind::AddrInUse => {
                    let owner = owner(port)
                        .map_or_else(|| "another process".to_owned(), |(pid, name)| format!("{name} (pid {pid})"));
                    let _ = write!(text, "\n  port {port} of node {node} ({flag}) is taken by {owner}");
                }
                Err(error) => {
                    let _ = write!(text, "\n  port {port} of node {node} ({flag}): {error}");
                }
            }
        }
    }
    if text.is_empty() {
        Ok(())
    } else {
        Err(format!("ports are busy; stop the programs that use them, or choose other ports:{text}"))
    }
}

/// The ports of all nodes. A node keeps its ports while it is down or still starting, although nothing listens on them.
#[derive(Default)]
pub struct AssignedPorts(BTreeSet<u16>);

impl AssignedPorts {
    pub fn assign(&mut self, port: u16) -> u16 {
        self.0.insert(port);
        port
    }

    /// Assigns `usual`, or the next higher port that is free. If there is none, the node reports that `usual` is busy.
    pub fn assign_free(&mut self, ip: IpAddr, usual: u16) -> u16 {
        let free = (usual..=u16::MAX).find(|port| !self.0.contains(port) && bind(ip, *port).is_ok());
        self.assign(free.unwrap_or(usual))
    }
}

pub fn are_free(first: u16, count: u16) -> bool {
    (first..first + count).all(|port| bind(IpAddr::V4(Ipv4Addr::LOCALHOST), port).is_ok())
}

/// Distinct loopback ports that the system considers free.
pub fn unused(count: usize) -> io::Result<Vec<u16>> {
    let sockets = (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<io::Result<Vec<_>>>()?;
    sockets.iter().map(|socket| socket.local_addr().map(|address| address.port())).collect()
}

/// Tests a port without listening on it, because a port probe would take a listener for the cluster.
fn bind(ip: IpAddr, port: u16) -> io::Result<()> {
    let socket = if ip.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::new(ip, port))
}

/// The id and name of the local process that listens on a TCP port.
pub fn owner(port: u16) -> Option<(u32, String)> {
    let inode = listening_inode(port)?;
    let wanted = format!("socket:[{inode}]");
    for process in fs::read_dir("/proc").ok()?.flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let Ok(files) = fs::read_dir(process.path().join("fd")) else { continue };
        let holds =
            files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|target| target.to_str() == Some(&wanted)));
        if holds {
            let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            return Some((pid, name.trim().to_owned()));
        }
    }
    None
}

/// Lines of /proc/net/tcp: sl, local address, remote address, state (0A = listening), ..., inode is the tenth field.
fn listening_inode(port: u16) -> Option<u64> {
    let wanted = format!(":{port:04X}");
    ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| {
        fs::read_to_string(table).ok()?.lines().skip(1).find_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let listens = fields.get(1)?.ends_with(&wanted) && *fields.get(3)? == "0A";
            listens.then(|| fields.get(9)?.parse().ok()).flatten()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_of_this_process_is_named() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("bind");
        let port = listener.local_addr().expect("bound").port();
        let (pid, name) = owner(port).expect("found in /proc");
        assert_eq!(pid, std::process::id());
        assert!(!name.is_empty());
        drop(listener);
        assert_eq!(owner(port), None);
    }
}
