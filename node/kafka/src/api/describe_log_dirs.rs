//! DescribeLogDirs (35): bytes of this node's replicas and of the volume under them (KIP-113, KIP-827).
//! The directory of a decommissioned node is cordoned: it takes no new replica (KIP-1066).
use std::collections::{BTreeMap, BTreeSet};

use model::controller::Duty;
use model::controller::internal::STRINGS_TOPIC;
use model::controller::security::Resource;
use node_cluster::LogDir;
use node_cluster::access::Describe;
use wire::kafka::messages::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use wire::kafka::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};

use crate::Call;

/// The response as a whole has an error from this version on; before, a rejection lists no directory.
const ERROR_FROM: i16 = 3;

pub(crate) async fn answer(call: Call, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    if let Err(code) = call.authorize(Describe, Resource::CLUSTER) {
        return DescribeLogDirsResponse {
            error_code: if call.version >= ERROR_FROM { code.code() } else { 0 },
            ..Default::default()
        };
    }

    let wanted = request.topics.as_deref().map(wanted);
    let is_cordoned = call.handles().image().duty(call.handles().node_id()) == Some(Duty::Leaving);
    let result = |dir| DescribeLogDirsResult { is_cordoned, ..describe(dir, wanted.as_ref()) };
    let results = call.handles().cluster.replicas().log_dirs().into_iter().map(result).collect();
    DescribeLogDirsResponse { results, ..Default::default() }
}

fn wanted(topics: &[DescribableLogDirTopic]) -> BTreeSet<(String, i32)> {
    let partitions = |topic: &DescribableLogDirTopic| {
        let name = topic.topic.as_str().to_owned();
        topic.partitions.iter().map(move |index| (name.clone(), *index)).collect::<Vec<_>>()
    };
    topics.iter().flat_map(partitions).collect()
}

/// All replicas, or those wanted.
fn describe(dir: LogDir, wanted: Option<&BTreeSet<(String, i32)>>) -> DescribeLogDirsResult {
    let mut topics: BTreeMap<String, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for replica in dir.replicas {
        let key = (replica.topic, replica.index.0);
        if key.0 == STRINGS_TOPIC || wanted.is_some_and(|wanted| !wanted.contains(&key)) {
            continue;
        }
        topics.entry(key.0).or_default().push(DescribeLogDirsPartition {
            partition_index: key.1,
            partition_size: i64::try_from(replica.bytes).unwrap_or(i64::MAX),
            offset_lag: replica.lag,
            ..Default::default()
        });
    }
    let topics = topics.into_iter();
    DescribeLogDirsResult {
        log_dir: dir.path.into(),
        topics: topics
            .map(|(name, partitions)| DescribeLogDirsTopic { name: name.into(), partitions, ..Default::default() })
            .collect(),
        total_bytes: dir.total_bytes,
        usable_bytes: dir.usable_bytes,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use node_cluster::DirEntry;

    use super::*;
    use model::PartitionIndex;

    fn dir() -> LogDir {
        let replica =
            |topic: &str, index, bytes| DirEntry { topic: topic.into(), index: PartitionIndex(index), bytes, lag: 0 };
        let replicas = vec![replica("b", 0, 10), replica("a", 1, 20), replica("b", 2, 30)];
        LogDir { path: "/data".into(), total_bytes: 100, usable_bytes: 40, replicas }
    }

    #[test]
    fn everything_by_topic() {
        let result = describe(dir(), None);
        let sizes: Vec<_> = result
            .topics
            .iter()
            .map(|t| (t.name.as_str(), t.partitions.iter().map(|p| p.partition_size).sum()))
            .collect();
        assert_eq!(sizes, [("a", 20), ("b", 40i64)]);
        assert_eq!((result.log_dir.as_str(), result.total_bytes, result.usable_bytes), ("/data", 100, 40));
    }

    #[test]
    fn only_what_was_asked_for() {
        let asked =
            DescribableLogDirTopic { topic: String::from("b").into(), partitions: vec![2, 9], ..Default::default() };
        let result = describe(dir(), Some(&wanted(&[asked])));
        assert_eq!(result.topics.len(), 1);
        assert_eq!(result.topics[0].partitions[0].partition_index, 2);
    }
}
