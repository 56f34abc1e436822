//! Has the share groups of a restored topic or stream go on where they stood in the backup.
//! Invariant: a group starts at its oldest unfinished record, so it may get records again, and skips none.

use std::collections::BTreeMap;

use model::partition::PartitionMachine;
use node_client::{Client, Offsets};
use node_tools::output;

/// Where each share group starts in the new topic, by the name of the group.
#[derive(Default)]
pub struct ShareStarts(BTreeMap<String, Offsets>);

/// The share groups of a saved log, each with the offset of its oldest unfinished record, or else the log's end.
pub fn saved_starts(log: &PartitionMachine) -> Vec<(String, i64)> {
    let (stream, extent) = (log.stream(), log.extent());
    let views = stream.cursors().filter(|(_, cursor)| cursor.share().is_some()).map(|(_, it)| it.view(stream, extent));
    views.map(|view| (view.name, view.oldest.unwrap_or(extent.next))).collect()
}

impl ShareStarts {
    pub fn add(&mut self, group: String, partition: i32, offset: i64) {
        self.0.entry(group).or_default().insert(partition, offset);
    }

    /// The topic is whole by now, so a rejection by a group is only a warning.
    pub async fn set(&self, client: &Client, topic: &str) {
        for (group, starts) in &self.0 {
            if let Err(error) = client.group_admin().set_share_starts(group, topic, starts).await {
                let each =
                    Vec::from_iter(starts.iter().map(|(index, offset)| format!("{offset} in partition {index}")));
                output::warn(format!(
                    "cannot restore the offsets of share group {group} in {topic} ({error}). The offsets are {}: \
                     stop the group's members, and set the offsets with `flotilla group reset`",
                    each.join(", ")
                ));
            }
        }
    }
}
