//! Deletes records from the beginning of a topic, so that readers and compactions meet a log start that moves while
//! faults go on.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use wire::kafka::messages::DeleteRecordsRequest;
use wire::kafka::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsTopic};

use super::client::Client;
use super::process::Process;
use super::{SharedHistory, now};
use crate::history::operation::Action;
use crate::history::{Deleted, Partition};
use crate::plan::Topic;

pub const DELETE_RECORDS_VERSION: i16 = 2;

/// Number of the first process.
const PROCESS: u32 = 290;

/// Every second or two, deletes some acknowledged records of the topic.
/// `nth` gives each such client its own process number.
pub async fn run(
    nodes: u32,
    nth: u32,
    Topic { name: topic, partitions }: Topic,
    history: SharedHistory,
    mut rng: SmallRng,
    until: Duration,
) {
    let (mut client, mut process) = (Client::new(nodes, 1), Process::new(PROCESS + nth, history.clone()));
    while now() < until {
        tokio::time::sleep(Duration::from_millis(rng.random_range(800..2_500))).await;
        let partition = Partition { topic, index: rng.random_range(0..partitions) };
        let end = history.borrow().acknowledged_end(partition);
        let start = history.borrow().deleted.get(&partition).map_or(0, |deleted| deleted.asked);
        if start >= end {
            continue;
        }
        let offset = rng.random_range(start..=start + (end - start) / 2);
        let action = Action::DeleteRecords { topic, partition: partition.index, offset };
        let Ok(leader) = client.leader(partition).await else { continue };
        history.borrow_mut().deleted.entry(partition).or_default().asked = offset;
        process.invoke(action.clone());
        let wanted = DeleteRecordsPartition::default().with_partition_index(partition.index).with_offset(offset);
        let name = topic.to_owned().into();
        let wanted = DeleteRecordsTopic::default().with_name(name).with_partitions(vec![wanted]);
        let request = DeleteRecordsRequest::default().with_topics(vec![wanted]).with_timeout_ms(2_000);
        let answer = client.call_leader(leader, DELETE_RECORDS_VERSION, &request).await;
        let answer = answer.map(|answer| {
            let result = answer.topics.first().and_then(|topic| topic.partitions.first());
            result.map_or((-1, -1), |partition| (partition.error_code, partition.low_watermark))
        });
        match answer {
            Ok((0, low_watermark)) if low_watermark < offset => {
                let words = format!("S5 OffsetsDense: {partition} was cut at {offset} and begins at {low_watermark}");
                history.borrow_mut().violate(now(), words);
            }
            Ok((0, _)) => {
                let deleted = Deleted { asked: offset, acknowledged: offset, epoch: leader.epoch };
                history.borrow_mut().deleted.insert(partition, deleted);
                history.borrow_mut().count("deletions of records");
                process.ok(action);
            }
            Ok((code, _)) => process.info(action, format!("error {code}")),
            Err(error) => process.info(action, error),
        }
        client.forget_leaders();
    }
}
