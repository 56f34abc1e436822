//! Writes to every kind of Raft group through the node's handles, and reads the writes back.
//!
//! Each write contains a unique *token*, such as `write-00042`: as the name of a new topic, as the id of a group that
//! commits an offset, or at the beginning of a message. A checker can therefore find a write in the bytes of a disk.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use model::assign::TopicPartition;
use model::controller::internal::CONSUMER_OFFSETS;
use model::controller::topology::DEFAULT_VHOST;
use model::controller::{Image, NewTopic};
use model::coordinator::{Command, Commit, Offset, Reply, Who};
use model::{GroupId, PartitionIndex};
use node_base::config::units::{SeekTo, StartPosition};
use node_cluster::access::{Caller, Permit};
use node_cluster::log::{NewRecord, RecordFilter, Search};
use node_cluster::random_topic_id;
use node_queues::publication::{PublishOutcome, PublishRequest};
use node_services::handles::NodeHandles;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::shared::{SharedWorld, run_all};
use super::tuning::{BALLAST_RECORD_BYTES, REQUEST_TIMEOUT, TOPIC_INTERVAL, TOPICS_MAX, WRITE_INTERVAL, WRITE_TIMEOUT};
use super::world::{World, Write};

pub const BALLAST: &str = "ballast";
pub const EVENTS: &str = "events";
pub const EVENTS_PARTITIONS: i32 = 2;
pub const QUEUE: &str = "jobs";
/// The logs that get writes throughout a run.
pub const LOGS: [Log; 5] = [Log::Metadata, Log::Offsets, Log::Queue, Log::Topic(EVENTS, 0), Log::Topic(EVENTS, 1)];

const TOKEN_PREFIX: &str = "write-";
const TOKEN_DIGITS: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Log {
    Metadata,
    /// The only coordinator shard.
    Offsets,
    Queue,
    Topic(&'static str, i32),
}

/// The writes that the cluster holds.
pub struct Contents {
    /// When the first read began.
    pub as_of: Duration,
    pub writes: BTreeSet<usize>,
}

impl Log {
    fn group(self, image: &Image) -> Option<GroupId> {
        let (topic, index) = match self {
            Log::Metadata => return Some(GroupId::CONTROLLER),
            Log::Offsets => (image.topic(CONSUMER_OFFSETS)?, 0),
            Log::Queue => (image.topics.values().find(|topic| image.queue_of_topic(topic.id).is_some())?, 0),
            Log::Topic(name, index) => (image.topic(name)?, index),
        };
        Some(topic.partition(PartitionIndex(index))?.group)
    }
}

fn token(number: usize) -> String {
    format!("{TOKEN_PREFIX}{number:0TOKEN_DIGITS$}")
}

/// The numbers of the tokens in `bytes`.
pub fn writes_in(bytes: &[u8]) -> Vec<usize> {
    let candidates = bytes.windows(TOKEN_PREFIX.len() + TOKEN_DIGITS);
    let numbers = candidates.filter_map(|candidate| candidate.strip_prefix(TOKEN_PREFIX.as_bytes()));
    numbers.filter_map(|digits| std::str::from_utf8(digits).ok()?.parse().ok()).collect()
}

/// Never returns.
pub async fn run(world: &SharedWorld) {
    run_all(LOGS.into_iter().map(|log| keep_writing(world, log).boxed_local()).collect()).await;
}

async fn keep_writing(world: &SharedWorld, log: Log) {
    let interval = if log == Log::Metadata { TOPIC_INTERVAL } else { WRITE_INTERVAL };
    let count = if log == Log::Metadata { TOPICS_MAX } else { usize::MAX };
    for _ in 0..count {
        world.sleep(world.with(|world| interval.mul_f64(world.rng.random_range(0.5..1.5)))).await;
        if !world.with(|world| world.is_workload_paused) {
            let _acknowledged_or_not = write(world, log).await;
        }
    }
}

/// Makes one attempt to write to `log`, and records its outcome.
pub async fn write(world: &SharedWorld, log: Log) -> Result<(), String> {
    let group = world.with(|world| log.group(&world.image)).ok_or("the log does not exist")?;
    let host = world.with(|world| gateway_for(world, group)).ok_or("no node is available")?;
    let number = world.with(|world| {
        world.writes.push(Write { group, acknowledged: None, offset: None, may_be_lost: false });
        world.writes.len() - 1
    });

    let token = token(number);
    let result = match log {
        Log::Metadata => world.call(host, WRITE_TIMEOUT, |handles| create_topic(handles, token)).await,
        Log::Offsets => world.call(host, WRITE_TIMEOUT, |handles| commit_offset(handles, token)).await,
        Log::Queue => world.call(host, WRITE_TIMEOUT, |handles| publish(handles, token)).await,
        Log::Topic(topic, _) => {
            // Random bytes cannot be compressed, so a ballast record takes its full size on a disk.
            let mut padding = vec![0_u8; if topic == BALLAST { BALLAST_RECORD_BYTES } else { 0 }];
            world.with(|world| world.rng.fill(padding.as_mut_slice()));
            let value = [token.into_bytes(), padding].concat();
            let appended = world.call(host, WRITE_TIMEOUT, |handles| append(handles, group, value)).await;
            appended.map(|offset| world.with(|world| world.writes[number].offset = Some(offset)))
        }
    };

    if result.is_ok() {
        world.with(|world| {
            world.writes[number].acknowledged = Some(world.now());
            world.history.count("writes acknowledged");
        });
    }
    result
}

/// Only its leader serves a coordinator shard. Any node forwards the requests for other logs.
fn gateway_for(world: &mut World, group: GroupId) -> Option<u32> {
    if Log::Offsets.group(&world.image) == Some(group) {
        return world.leader_of(group);
    }
    let gateways = world.gateways();
    gateways.choose(&mut world.rng).copied()
}

/// Reads every log that the workload has written to.
pub async fn read_all(world: &SharedWorld) -> Result<Contents, String> {
    let mut contents = Contents { as_of: world.now(), writes: BTreeSet::new() };
    let groups: BTreeSet<GroupId> = world.with(|world| world.writes.iter().map(|write| write.group).collect());
    for group in groups {
        let writes = read(world, group).await.map_err(|error| format!("group {group} cannot be read: {error}"))?;
        contents.writes.extend(writes);
    }
    Ok(contents)
}

/// Reads a whole log, as a consumer does.
pub async fn read(world: &SharedWorld, group: GroupId) -> Result<Vec<usize>, String> {
    let image = world.with(|world| world.image.clone());
    if group == GroupId::CONTROLLER {
        return Ok(image.topics.values().flat_map(|topic| writes_in(topic.name.as_bytes())).collect());
    }

    let host = world.with(|world| gateway_for(world, group)).ok_or("no node is available")?;
    if Log::Offsets.group(&image) == Some(group) {
        let count = world.with(|world| world.writes.len());
        return world.call(host, REQUEST_TIMEOUT, |handles| read_offsets(handles, count)).await;
    }
    world.call(host, REQUEST_TIMEOUT, |handles| read_records(handles, group, SeekTo::Start)).await
}

/// Reads a topic's partition as a consumer does that resumes at `offset`.
pub async fn read_from(world: &SharedWorld, group: GroupId, offset: i64) -> Result<Vec<usize>, String> {
    let host = world.with(|world| gateway_for(world, group)).ok_or("no node is available")?;
    world.call(host, REQUEST_TIMEOUT, |handles| read_records(handles, group, SeekTo::Offset(offset))).await
}

fn text(error: impl Display) -> String {
    error.to_string()
}

async fn create_topic(handles: NodeHandles, name: String) -> Result<(), String> {
    let topic = NewTopic { partitions: 1, ..NewTopic::named(name, random_topic_id()) };
    handles.cluster.topics().create(&Caller::owner(), topic, false).await.map_err(text)?;
    Ok(())
}

/// The offset is 0, which no recovery moves back.
async fn commit_offset(handles: NodeHandles, group: String) -> Result<(), String> {
    let topic = handles.image().topic(EVENTS).ok_or("the topic is unknown")?.id;
    let offset = Offset {
        offset: 0,
        leader_epoch: -1,
        metadata: String::new(),
        retention_ms: None,
        committed_ms: 0,
        name: EVENTS.to_owned(),
    };
    let who = Who { group: group.clone(), generation: -1, ..Who::default() };
    let offsets = vec![(TopicPartition { topic, partition: PartitionIndex(0) }, offset)];

    let command = Permit::node(Command::Commit(Commit { who, offsets }));
    match handles.groups.group_command(&group, command).await.map_err(text)? {
        Reply::Done(Ok(())) => Ok(()),
        other => Err(format!("the commit was rejected: {other:?}")),
    }
}

async fn publish(handles: NodeHandles, body: String) -> Result<(), String> {
    let request =
        PublishRequest::new(&Caller::owner(), DEFAULT_VHOST, "", QUEUE, &Default::default(), Bytes::from(body));
    let publication = handles.queues.admit(request.map_err(text)?).map_err(text)?;
    let routing = publication.route().await.map_err(text)?;
    match routing.send().await.map_err(text)? {
        PublishOutcome::Routed => Ok(()),
        PublishOutcome::Unroutable(_) => Err("the queue is unknown".to_owned()),
    }
}

async fn append(handles: NodeHandles, group: GroupId, value: Vec<u8>) -> Result<i64, String> {
    let image = handles.image();
    let (topic, index) = image.partition_of_group(group).ok_or("the partition is unknown")?;
    let writer = Caller::owner();
    let record = NewRecord {
        topic: Permit::node(topic.clone()),
        writer: &writer,
        partition: Some(index.0),
        key: None,
        value: Some(value.as_slice()),
        headers: Vec::new(),
    };

    let admitted = handles.log.admit_record(&record).map_err(text)?;
    admitted.send().await.map_err(text)
}

async fn read_records(handles: NodeHandles, group: GroupId, from: SeekTo) -> Result<Vec<usize>, String> {
    let image = handles.image();
    let (topic, index) = image.partition_of_group(group).ok_or("the partition is unknown")?;
    let topic = Permit::node(topic.clone());
    let search = Search::new(topic, Some(index.0 as usize), StartPosition::At(from), RecordFilter::default(), "");
    let mut search = search.map_err(text)?;

    let mut writes = Vec::new();
    while !search.is_complete() {
        for record in handles.log.search(&mut search, usize::MAX).await.map_err(text)? {
            writes.extend(writes_in(record.view.value.unwrap_or_default().as_bytes()));
        }
    }
    Ok(writes)
}

/// Those of the first `count` writes whose groups exist in the shard, which this node must lead.
async fn read_offsets(handles: NodeHandles, count: usize) -> Result<Vec<usize>, String> {
    let shards = handles.groups.read_shards(move |shard| {
        (0..count).filter(|number| shard.group(&token(*number)).is_some()).collect::<Vec<usize>>()
    });
    shards.await.map_err(text)?.pop().ok_or_else(|| "the node does not lead the shard".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_found_among_other_bytes() {
        let bytes = format!("\0{}1 write-x {}", token(7), token(12_345));
        assert_eq!(writes_in(bytes.as_bytes()), [7, 12_345]);
    }
}
