//! Resets the offsets of a consumer group, or deletes it. The coordinator refuses both while the group has members.

use model::PartitionIndex;
use model::assign::Spot;
use model::coordinator::{Code, Command, Commit, Offset, Reply, Who};

use super::{Tools, words};
use crate::groups::{ConsumerGroup, PartitionLag};
use crate::peer::requests::{DeleteGroup, ResetGroup};
use crate::queues::SeekTo;

/// Offsets in one commit: with the longest topic names they still fit a question.
const OFFSETS_MAX: usize = 100;
const HAS_MEMBERS: &str = "the group has members; stop its consumers first";

/// The new offset of one partition.
pub struct Reset<'a> {
    pub row: &'a PartitionLag,
    pub offset: i64,
    spot: Spot,
}

impl Tools {
    /// The offsets that move a group to `position`, in one topic or in all that it reads.
    pub async fn plan_reset<'a>(
        &self,
        group: &'a ConsumerGroup,
        topic: Option<&str>,
        position: SeekTo,
    ) -> Result<Vec<Reset<'a>>, String> {
        if !group.members.is_empty() {
            return Err(HAS_MEMBERS.to_owned());
        }
        let image = self.image();
        let mut plan = Vec::new();
        let mut logs = Vec::new();
        for row in group.partitions.iter().filter(|row| topic.is_none_or(|topic| topic == row.topic)) {
            let partition = PartitionIndex(row.partition);
            if let Some(topic) = image.topic(&row.topic)
                && let Some(placed) = topic.partition(partition)
            {
                plan.push(Reset { row, offset: 0, spot: Spot { topic: topic.id, partition } });
                logs.push(placed.group);
            }
        }
        let states = self.logs(logs.clone(), position).await;
        for (Reset { row, offset, .. }, log) in plan.iter_mut().zip(logs) {
            let silent = || format!("the leader of {}-{} does not answer", row.topic, row.partition);
            *offset = states.get(&log).ok_or_else(silent)?.offset;
        }
        if plan.is_empty() { Err("the group has no offsets there".to_owned()) } else { Ok(plan) }
    }

    pub async fn reset_group(&self, group: &ConsumerGroup, plan: &[Reset<'_>]) -> Result<(), String> {
        for (index, some) in plan.chunks(OFFSETS_MAX).enumerate() {
            let request =
                ResetGroup { group: group.group.clone(), offsets: some.iter().map(Reset::committed).collect() };
            let partly = |why| format!("{why} ({} of {} partitions are reset)", index * OFFSETS_MAX, plan.len());
            self.ask(group.coordinator, request).await.map_err(partly)?;
        }
        Ok(())
    }

    pub async fn delete_group(&self, group: &ConsumerGroup) -> Result<(), String> {
        self.ask(group.coordinator, DeleteGroup { group: group.group.clone() }).await.map_err(words)
    }

    pub(crate) async fn reset_group_here(&self, group: &str, offsets: Vec<(Spot, Offset)>) -> Result<(), String> {
        self.change_group(group, commit(group, offsets)).await
    }

    pub(crate) async fn delete_group_here(&self, group: &str) -> Result<(), String> {
        self.change_group(group, Command::DeleteGroup(group.to_owned())).await
    }

    async fn change_group(&self, group: &str, command: Command) -> Result<(), String> {
        match self.groups.group_command(group, command).await.map_err(words)? {
            Reply::Done(Ok(())) => Ok(()),
            Reply::Done(Err(Code::UnknownMemberId | Code::NonEmptyGroup)) => Err(HAS_MEMBERS.to_owned()),
            Reply::Done(Err(code)) => Err(words(code)),
            other => Err(format!("unexpected reply {other:?}")),
        }
    }
}

impl Reset<'_> {
    fn committed(&self) -> (Spot, Offset) {
        let Self { row, offset, spot } = *self;
        let name = row.topic.clone();
        (spot, Offset { offset, leader_epoch: -1, metadata: String::new(), retention_ms: None, committed_ms: 0, name })
    }
}

/// A commit from outside the group.
fn commit(group: &str, offsets: Vec<(Spot, Offset)>) -> Command {
    let who = Who { group: group.to_owned(), member: String::new(), instance: None, generation: -1 };
    Command::Commit(Commit { who, offsets })
}
