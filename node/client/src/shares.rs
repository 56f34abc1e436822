//! Share groups over the Kafka protocol: their members, and where they start in each partition.

use wire::kafka::ErrorCode;
use wire::kafka::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use wire::kafka::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use wire::kafka::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
};

use crate::commits::GroupAdmin;
use crate::{Commit, Commits, Error, Offsets, text};

impl GroupAdmin<'_> {
    /// The members of a share group, each as "client at host". `None` unless there is such a share group.
    pub async fn share_members(self, group: &str) -> Result<Option<Vec<String>>, Error> {
        let request = ShareGroupDescribeRequest { group_ids: vec![text(group)], ..Default::default() };
        let read = |answer: ShareGroupDescribeResponse| {
            let found = answer.groups.first().ok_or(Error::NoLeader)?;
            Error::check(found.error_code)?;
            Ok(Vec::from_iter(found.members.iter().map(|it| format!("{} at {}", it.client_id, it.client_host))))
        };
        match self.0.ask_coordinator(group, &request, read).await {
            Err(
                Error::Unsupported(_)
                | Error::Code { code: ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion, .. },
            ) => Ok(None),
            members => members.map(Some),
        }
    }

    /// The offset of the oldest record that a share group has not finished, in each partition that it has fetched.
    pub async fn share_starts(self, group: &str, topic: &str, partitions: &[i32]) -> Result<Offsets, Error> {
        let topic = DescribeShareGroupOffsetsRequestTopic {
            topic_name: text(topic),
            partitions: partitions.to_vec(),
            ..Default::default()
        };
        let starts = self.describe_share_starts(group, Some(vec![topic])).await?;
        Ok(starts.into_iter().map(|((_topic, partition), start)| (partition, start.offset)).collect())
    }

    /// Like [`Self::share_starts`], for all topics.
    pub async fn all_share_starts(self, group: &str) -> Result<Commits, Error> {
        match self.describe_share_starts(group, None).await {
            Err(Error::Code { code: ErrorCode::GroupIdNotFound, .. }) => Ok(Commits::new()),
            starts => starts,
        }
    }

    async fn describe_share_starts(
        self,
        group: &str,
        topics: Option<Vec<DescribeShareGroupOffsetsRequestTopic>>,
    ) -> Result<Commits, Error> {
        let asked = DescribeShareGroupOffsetsRequestGroup { group_id: text(group), topics, ..Default::default() };
        let request = DescribeShareGroupOffsetsRequest { groups: vec![asked], ..Default::default() };

        let read = |answer: DescribeShareGroupOffsetsResponse| {
            let answer = answer.groups.into_iter().next().ok_or(Error::NoLeader)?;
            Error::check(answer.error_code)?;
            let mut starts = Commits::new();
            for topic in answer.topics {
                for partition in topic.partitions {
                    Error::check(partition.error_code)?;
                    if partition.start_offset >= 0 {
                        let start = Commit { offset: partition.start_offset, metadata: String::new() };
                        starts.insert((topic.topic_name.to_string(), partition.partition_index), start);
                    }
                }
            }
            Ok(starts)
        };
        self.0.ask_coordinator(group, &request, read).await
    }

    /// Has a share group without members start anew at these offsets. A group that does not exist is created.
    pub async fn set_share_starts(self, group: &str, topic: &str, starts: &Offsets) -> Result<(), Error> {
        let partition = |(index, offset): (&i32, &i64)| AlterShareGroupOffsetsRequestPartition {
            partition_index: *index,
            start_offset: *offset,
            ..Default::default()
        };
        let topic = AlterShareGroupOffsetsRequestTopic {
            topic_name: text(topic),
            partitions: starts.iter().map(partition).collect(),
            ..Default::default()
        };
        let request =
            AlterShareGroupOffsetsRequest { group_id: text(group), topics: vec![topic], ..Default::default() };

        let read = |answer: AlterShareGroupOffsetsResponse| {
            Error::check_with(answer.error_code, answer.error_message.as_ref().map(|message| message.as_str()))?;
            let mut partitions = answer.responses.iter().flat_map(|topic| &topic.partitions);
            partitions
                .try_for_each(|it| Error::check_with(it.error_code, it.error_message.as_ref().map(|m| m.as_str())))
        };
        self.0.ask_coordinator(group, &request, read).await
    }
}
