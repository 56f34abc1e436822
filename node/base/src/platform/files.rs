//! Divides the process's limit of open files. A store that cannot open a file ends the node, so the store's share comes
//! first and clients get the rest.
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// HTTP connections at a time: operators, scrapes and health checks.
const HTTP_MAX: u64 = 128;
const HTTP_MIN: u64 = 8;
/// Connections from other nodes at a time: the lanes and bootstrap requests of every node of a large cluster.
const NODES_MAX: u64 = 1_024;
/// Tables that the store keeps open. More cost memory; fewer are opened again and again.
const TABLES_MAX: u64 = 8_192;
/// Up to this many tables take precedence over clients.
const TABLES_RESERVED_MAX: u64 = 512;
const TABLES_MIN: u64 = 64;
/// Reserved for the store's other files, outgoing connections, connections being rejected, and the process itself.
const OTHERS: u64 = 192;
/// A node with fewer clients is of no use, whatever the limit.
const CLIENTS_MIN: u64 = 8;

/// A limit of open files.
#[derive(Clone, Copy, Debug)]
pub struct Files(u64);

impl Files {
    /// The current limit of this process.
    pub fn allowed() -> Self {
        Self(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }

    /// Raises the soft limit, usually 1,024, to the hard limit, and returns the result.
    pub fn raise() -> Self {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
            tracing::warn!(%error, ?maximum, "cannot raise the open file limit");
        }
        Self::allowed()
    }

    pub fn count(self) -> u64 {
        self.0
    }

    /// Tables that the store can keep open regardless of the number of clients.
    pub fn for_tables(self) -> u64 {
        (self.0 / 4).clamp(TABLES_MIN, TABLES_RESERVED_MAX)
    }

    /// Like [`Self::for_tables`], plus half of the files that `connections_max` clients leave unused.
    pub fn for_tables_beside(self, connections_max: u64) -> u64 {
        let unused = self.for_clients().saturating_sub(connections_max);
        (self.for_tables() + unused / 2).min(TABLES_MAX)
    }

    /// Connections from other nodes.
    pub fn for_nodes(self) -> u64 {
        (self.0 / 8).min(NODES_MAX)
    }

    /// Connections of the HTTP listener.
    pub fn for_http(self) -> u64 {
        (self.0 / 16).clamp(HTTP_MIN, HTTP_MAX)
    }

    /// Connections of clients, all protocols together.
    pub fn for_clients(self) -> u64 {
        let taken = self.for_tables() + self.for_nodes() + self.for_http() + OTHERS;
        self.0.saturating_sub(taken).max(CLIENTS_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additional_tables_take_no_connections_from_clients() {
        for (limit, clients, tables) in
            [(1_024, 384, 256), (4_096, 2_752, 512), (16_384, 14_528, 2_776), (65_536, 63_680, 8_192)]
        {
            let files = Files(limit);
            assert_eq!(files.for_clients(), clients);
            assert_eq!(files.for_tables_beside(10_000), tables);
            assert_eq!(files.for_tables_beside(clients), files.for_tables());
        }
    }

    #[test]
    fn clients_get_what_the_store_and_the_nodes_leave() {
        for limit in [512, 1_024, 4_096, 1 << 20, u64::MAX] {
            let files = Files(limit);
            let all = [files.for_tables(), files.for_nodes(), files.for_clients(), files.for_http(), OTHERS];
            assert_eq!(all.into_iter().sum::<u64>(), limit, "{files:?}");
        }
        assert!(Files(1_024).for_clients() >= 300);
        assert_eq!(Files(100).for_clients(), CLIENTS_MIN);
    }
}
