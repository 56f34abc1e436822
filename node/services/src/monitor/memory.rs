//! The gauges and the health warning that say what holds a node's memory budget (ADR 083).
//!
//! Each node judges its own shares and words the finding, because only that node knows its connections.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use node_base::config::units::{rounded_bytes, rounded_duration};
use node_base::memory::{Holder, HolderUsage, STUCK_TIMEOUT, Share, ShareUsage};
use node_base::metrics::{MemoryHolderLabel, MemoryShareLabel};
use node_peer::rpc::clients::ClientReport;
use node_peer::rpc::requests::MemoryShortages;
use node_peer::rpc::shortages::MemoryShortage;

use super::Monitor;
use super::finding::Finding;
use super::limits::log_scope;

/// A request that has waited this long for memory causes a finding.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// Stalled holders cause a finding when they hold this fraction of a share. Read-ahead can fill half.
const STALLED_PART: usize = 3;
/// The holders of one share that a finding names.
const NAMED_MAX: usize = 3;
/// The holders of one share that have a metric.
const LABELLED_MAX: usize = 5;
/// A finding quotes this much of the name that a client has given itself.
const CLIENT_NAME_BYTES_MAX: usize = 100;

impl Monitor {
    /// The findings of all nodes that respond. A node of the previous release has none.
    pub(super) async fn memory_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (node, shortages) in self.call_each(MemoryShortages {}).await {
            findings.extend(shortages.into_iter().map(|shortage| Finding::MemoryShort { node: node.0, shortage }));
        }
        findings
    }

    #[doc(hidden)]
    pub fn memory_shortages_here(&self) -> Vec<MemoryShortage> {
        Share::ALL.into_iter().filter_map(|share| self.shortage(share, &self.memory.usage(share))).collect()
    }

    /// Updates the gauges, and returns this node's findings.
    pub(super) fn show_memory(&self) -> Vec<Finding> {
        let gauges = &self.metrics().health.memory;
        gauges.holders.clear();

        let mut findings = Vec::new();
        for share in Share::ALL {
            let usage = self.memory.usage(share);
            let label = MemoryShareLabel { share: share.name() };
            gauges.capacity.get_or_create(&label).set(usage.capacity as i64);
            gauges.used.get_or_create(&label).set(usage.used as i64);
            gauges.waiting.get_or_create(&label).set(usage.waiting as i64);
            gauges.longest_wait.get_or_create(&label).set(usage.longest_wait.as_secs_f64());
            for (label, bytes) in self.largest_by_label(share, &usage) {
                gauges.holders.get_or_create(&label).set(bytes as i64);
            }
            if share == Share::Appends {
                self.metrics().storage.append_bytes_queued.set(usage.used as i64);
            }

            let node = self.node_id().0;
            findings.extend(self.shortage(share, &usage).map(|shortage| Finding::MemoryShort { node, shortage }));
        }
        findings
    }

    fn largest_by_label(&self, share: Share, usage: &ShareUsage) -> Vec<(MemoryHolderLabel, usize)> {
        let mut by_label = BTreeMap::<MemoryHolderLabel, usize>::new();
        for account in &usage.holders {
            *by_label.entry(self.holder_label(share, &account.holder)).or_default() += account.bytes;
        }
        let mut largest = Vec::from_iter(by_label);
        largest.sort_by_key(|(_, bytes)| Reverse(*bytes));
        largest.truncate(LABELLED_MAX);
        largest
    }

    /// A client's label has neither its port nor its name, which can change with every connection.
    fn holder_label(&self, share: Share, holder: &Holder) -> MemoryHolderLabel {
        let label = |kind, holder| MemoryHolderLabel { share: share.name(), kind, holder };
        match holder {
            Holder::Connection(id) => match self.cluster.connections().client_here(*id) {
                Some(client) => label("client", format!("{}@{}", client.connection.user, client.connection.peer_host)),
                None => label("client", "closed".to_owned()),
            },
            Holder::Log(name) => label("log", name.to_string()),
            Holder::Node(node) => label("node", node.0.to_string()),
            Holder::Task(name) => label("task", (*name).to_owned()),
        }
    }

    fn shortage(&self, share: Share, usage: &ShareUsage) -> Option<MemoryShortage> {
        let symptom = symptom(share, usage)?;
        let holders = by_holder(usage);
        let mut named: Vec<String> = holders.iter().take(NAMED_MAX).map(|one| self.describe_holder(one)).collect();
        if holders.len() > NAMED_MAX {
            named.push(format!("and {} more", holders.len() - NAMED_MAX));
        }

        let message = format!(
            "node {} uses {} of the {} in its memory share `{}`, and {symptom}. The memory is held by {}",
            self.node_id().0,
            rounded_bytes(usage.used as u64),
            rounded_bytes(usage.capacity as u64),
            share.name(),
            named.join(", ")
        );
        Some(MemoryShortage {
            share: share.name().to_owned(),
            used_bytes: usage.used as u64,
            capacity_bytes: usage.capacity as u64,
            message,
            advice: advice(share).to_owned(),
        })
    }

    fn describe_holder(&self, usage: &HolderUsage) -> String {
        let name = match &usage.holder {
            Holder::Connection(id) => match self.cluster.connections().client_here(*id) {
                Some(client) => describe_client(&client),
                None => "a closed connection".to_owned(),
            },
            Holder::Log(name) => log_scope(&self.image(), name, None),
            Holder::Node(node) => format!("node {}", node.0),
            Holder::Task(name) => format!("the task `{name}`"),
        };

        let bytes = rounded_bytes(usage.bytes as u64);
        if is_stalled(usage) {
            format!("{name} ({bytes}, stalled for {})", rounded_duration(usage.stalled_for))
        } else {
            format!("{name} ({bytes})")
        }
    }
}

fn is_stalled(usage: &HolderUsage) -> bool {
    usage.stalled_for >= STUCK_TIMEOUT
}

/// Why the share needs an operator's attention, if it does.
fn symptom(share: Share, usage: &ShareUsage) -> Option<String> {
    let stalled_bytes: usize = usage.holders.iter().filter(|one| is_stalled(one)).map(|one| one.bytes).sum();
    let largest_bytes = usage.holders.first().map_or(0, |largest| largest.bytes);

    if usage.longest_wait >= LONG_WAIT {
        Some(format!("a request has waited for that share for {}", rounded_duration(usage.longest_wait)))
    } else if stalled_bytes >= usage.capacity / STALLED_PART {
        Some(format!("{} of that is stalled", rounded_bytes(stalled_bytes as u64)))
    } else if share == Share::Outgoing && largest_bytes >= usage.capacity / 4 * 3 {
        // Nothing waits for this share, and a slow node is not stalled.
        Some("the send queue for another node is nearly full".to_owned())
    } else {
        None
    }
}

/// Adds up the accounts of each holder, such as the partitions of a topic. Stalled holders come first, and then the
/// largest.
fn by_holder(usage: &ShareUsage) -> Vec<HolderUsage> {
    let mut sums = BTreeMap::<&Holder, HolderUsage>::new();
    for account in &usage.holders {
        let sum = sums.entry(&account.holder).or_insert_with(|| HolderUsage { bytes: 0, ..account.clone() });
        sum.bytes += account.bytes;
    }
    let mut holders = Vec::from_iter(sums.into_values());
    holders.sort_by_key(|one| Reverse((is_stalled(one), one.bytes)));
    holders
}

/// For example, `the amqp client "billing" of user app at 10.0.0.7:50312`.
fn describe_client(client: &ClientReport) -> String {
    let connection = &client.connection;
    let mut text = format!("the {} client", client.protocol);
    if let Some(name) = connection.client.get("connection_name") {
        text += &format!(" {:?}", &name[..name.floor_char_boundary(CLIENT_NAME_BYTES_MAX)]);
    }
    if !connection.user.is_empty() {
        text += &format!(" of user {}", connection.user);
    }
    format!("{text} at {}:{}", connection.peer_host, connection.peer_port)
}

fn advice(share: Share) -> &'static str {
    match share {
        Share::Requests => {
            "Check whether these clients upload slowly, or write to a log that is unavailable. Close their connections \
             with `flotilla connection close`, or raise `limits.request_memory_bytes`."
        }
        Share::Responses => {
            "These clients do not read what the node sends. Fix them or lower their prefetch, close their connections \
             with `flotilla connection close`, or raise `limits.request_memory_bytes`."
        }
        Share::Publishes => {
            "Check that these queues have a leader and a quorum. If they do, raise `limits.request_memory_bytes`."
        }
        Share::Pushes => "Check the network to these nodes, and that dead-letter queues have a quorum.",
        Share::Appends => "Check that these logs have a quorum, and that the disks of their replicas are not slow.",
        Share::Forwarded | Share::Replication | Share::Snapshots => {
            "Check this node's disk, and its network to these nodes. If both are fast, raise \
             `limits.peer_append_bytes`."
        }
        Share::Outgoing => "Check the disks of these nodes, and the network to them.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn account(log: &str, mib: usize, stalled_for: Duration) -> HolderUsage {
        HolderUsage { holder: Holder::Log(log.into()), bytes: mib * MIB, stalled_for }
    }

    fn usage(holders: Vec<HolderUsage>) -> ShareUsage {
        let used = holders.iter().map(|one| one.bytes).sum();
        ShareUsage { capacity: 60 * MIB, used, waiting: 0, longest_wait: Duration::ZERO, holders }
    }

    #[test]
    fn a_busy_share_is_no_finding_unless_it_is_stalled_or_a_request_waits() {
        let busy = usage(vec![account("a", 45, Duration::ZERO), account("b", 19, STUCK_TIMEOUT)]);
        assert_eq!(symptom(Share::Appends, &busy), None);
        assert!(symptom(Share::Outgoing, &busy).is_some());
        assert!(symptom(Share::Appends, &ShareUsage { longest_wait: LONG_WAIT, ..busy }).is_some());

        let stalled = usage(vec![account("a", 10, STUCK_TIMEOUT), account("b", 10, STUCK_TIMEOUT)]);
        assert_eq!(symptom(Share::Appends, &stalled).unwrap(), "20.0 MiB of that is stalled");
    }

    #[test]
    fn a_stalled_holder_is_named_before_larger_ones() {
        let busy = |log, mib| account(log, mib, Duration::ZERO);
        let usage = usage(vec![busy("a", 9), busy("b", 6), busy("b", 5), account("c", 1, STUCK_TIMEOUT)]);
        assert_eq!(Vec::from_iter(by_holder(&usage).iter().map(|one| one.bytes / MIB)), [1, 11, 9]);
    }
}
