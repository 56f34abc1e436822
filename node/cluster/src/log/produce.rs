//! Producing, for every protocol: which topics take records, and which partitions a single record goes to.
//! Invariant: whatever a producer sends passes [`Log::admit`] on the partition's leader before it is appended.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use model::controller::{Image, Topic};
use model::stream::{IdRejection, UnmetCondition};
use model::{GroupId, PartitionIndex};
use node_base::message::{BATCH_BYTES_MAX, unmarked};
use node_peer::rpc::requests::{Append, Request};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder, BatchHeader};
use wire::kafka::partitioner::{partition_of_key, partitions_of_record};

use super::admission::{BatchValidator, InvalidBatch};
use super::rules::Rules;
use super::{AppendRequest, Log};
use crate::access::{Caller, Permit, Write};
use crate::{Error, PartitionRef, PeerCallError};

/// A single record travels to its leader in a request between nodes, which release 0.5.0 limits to 64 KiB.
const RECORD_BYTES_MAX: usize = 60 << 10;
/// The partitions to which a tombstone is sent at the same time.
const COPIES_AT_ONCE: usize = 32;

/// A producer's batch for a partition that this node leads.
pub struct ProduceRequest<'a> {
    /// The image that `topic` is from.
    pub image: &'a Image,
    pub topic: Permit<Write, &'a Topic>,
    pub writer: &'a Caller,
    pub partition: i32,
    /// The bytes as the producer sent them.
    pub records: Bytes,
    /// How long the producer waits for the commit.
    pub timeout: Duration,
}

/// A single record for a partition that any node may lead.
pub struct NewRecord<'a> {
    pub topic: Permit<Write, Arc<Topic>>,
    pub writer: &'a Caller,
    /// `None` stands for the key's partition, or for partition 0 if the record has no key. A tombstone of a
    /// compacted topic then also goes to all other partitions.
    pub partition: Option<i32>,
    pub key: Option<&'a [u8]>,
    /// `None` makes a tombstone.
    pub value: Option<&'a [u8]>,
    pub headers: Vec<(&'a str, &'a str)>,
}

/// A checked record that is not sent yet.
#[must_use]
pub struct AdmittedRecord {
    log: Log,
    partition: i32,
    group: GroupId,
    /// The other partitions that receive the record, by number.
    copies: BTreeMap<i32, GroupId>,
    batch: Bytes,
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ProduceError {
    #[error("there is no partition {partition} in topic {topic}")]
    NoPartition { topic: String, partition: i32 },
    #[error("cannot produce to topic {0}, which is internal")]
    InternalTopic(String),
    #[error(transparent)]
    Invalid(#[from] InvalidBatch),
    /// This node does not lead the partition, or the append failed.
    #[error(transparent)]
    Log(#[from] Error),
}

impl Log {
    /// The entry for producing: checks the topic, the leadership and the batch. The result goes to [`Log::append`].
    /// `admission` is shared by all batches of the producer's request.
    pub fn admit(
        &self,
        request: ProduceRequest<'_>,
        admission: &BatchValidator,
    ) -> Result<AppendRequest, ProduceError> {
        let ProduceRequest { image, topic, writer, records, timeout, .. } = request;
        writable_group(&topic, request.partition)?;

        // Leadership comes before the batch, whose check may have to decompress it.
        let partition = PartitionRef { topic: topic.id, index: PartitionIndex(request.partition) };
        self.appendable(partition)?;

        let rules = self.0.rules.rules(image, &topic, self.node_id());
        let batch = admission.check(records, rules, self.0.access.only_user_id(writer))?;
        let batch = unmarked(batch).map_err(InvalidBatch::Format)?;
        if BatchHeader::parse(&batch).is_ok_and(|header| header.is_transactional()) {
            image.check_transactional(&topic).map_err(InvalidBatch::Kind)?;
        }
        if admission.checks_disk_quota {
            check_quota(self, &topic, rules, &batch)?;
        }
        Ok(AppendRequest { partition, batches: vec![batch], begin: None, timeout })
    }

    /// Chooses the partitions of a single record, and checks the record as a partition's leader will.
    pub fn admit_record(&self, record: &NewRecord<'_>) -> Result<AdmittedRecord, ProduceError> {
        let image = self.image();
        let topic = &record.topic;
        let partition = match (record.partition, record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_of_key(key, topic.partitions.len()) as i32,
            (None, None) => 0,
        };
        let group = writable_group(topic, partition)?;
        check_stream(&image, topic).map_err(|unmet| Error::Rejected(IdRejection::Unmet(unmet).into()))?;

        let now_ms = self.clock.stamp_ms();
        let headers = record.headers.iter().map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push_with_headers(now_ms, record.key, record.value, &Vec::from_iter(headers));
        let batch = batch.build().map_err(InvalidBatch::Format)?;

        let mut rules = Rules::of(&image, topic, self.leader(group).node);
        rules.bytes_max = rules.bytes_max.min(RECORD_BYTES_MAX);
        let only_user_id = self.0.access.only_user_id(record.writer);
        let batch = BatchValidator::new(now_ms, batch.len()).check(batch, rules, only_user_id)?;
        check_quota(self, topic, rules, &batch)?;

        let mut copies = BTreeMap::new();
        if let (None, Some(key)) = (record.partition, record.key) {
            for index in partitions_of_record(key, record.value, rules.keyed, topic.partitions.len()) {
                copies.insert(index as i32, writable_group(topic, index as i32)?);
            }
            copies.remove(&partition);
        }
        Ok(AdmittedRecord { log: self.clone(), partition, group, copies, batch })
    }

    /// Checks a batch against the configs of its topic, on any node.
    pub fn check_batch(&self, group: GroupId, batch: Bytes) -> Result<Bytes, InvalidBatch> {
        let image = self.image();
        let Some((topic, _)) = image.partition_of_group(group) else { return Ok(batch) };
        let rules = self.0.rules.rules(&image, topic, self.node_id());
        BatchValidator::new(self.clock.stamp_ms(), batch.len()).check(batch, rules, None)
    }

    /// Appends the batch that [`AdmittedRecord::send`] sent to this node, and returns its offset.
    #[doc(hidden)]
    pub async fn append_here(&self, group: GroupId, batch: Vec<u8>) -> Result<i64, ProduceError> {
        let image = self.image();
        let (topic, index) = image.partition_of_group(group).ok_or(Error::UnknownPartition)?;
        let records = Bytes::from(batch);
        let admission = BatchValidator::new(self.clock.stamp_ms(), records.len());
        // The node that the record came through has asked, and has judged its `user_id`.
        let writer = &Caller::owner();
        let topic = Permit::node(&**topic);
        let request =
            ProduceRequest { image: &image, topic, writer, partition: index.0, records, timeout: Append::WITHIN };

        let admitted = self.admit(request, &admission)?;
        Ok(self.append(admitted).await?.base_offset)
    }
}

impl AdmittedRecord {
    pub fn partition(&self) -> i32 {
        self.partition
    }

    /// The partitions that receive the record besides [`Self::partition`].
    pub fn other_partitions(&self) -> Vec<i32> {
        self.copies.keys().copied().collect()
    }

    /// Sends the record to the leader of each of its partitions. Returns its offset in [`Self::partition`] once a
    /// majority of every partition has it. After an error, some partitions may have the record.
    pub async fn send(self) -> Result<i64, PeerCallError> {
        let groups: Vec<GroupId> = self.copies.values().copied().collect();
        for chunk in groups.chunks(COPIES_AT_ONCE) {
            let mut appends = Vec::new();
            for group in chunk {
                appends.push(self.append_to(*group));
            }
            for result in join_all(appends).await {
                result?;
            }
        }
        self.append_to(self.group).await
    }

    async fn append_to(&self, group: GroupId) -> Result<i64, PeerCallError> {
        self.log.call_leader(group, Append { log: group, batch: self.batch.to_vec() }).await
    }
}

/// Rejects a topic whose stream takes no produced record. The state machine decides this too, but not for a dry run.
fn check_stream(image: &Image, topic: &Topic) -> Result<(), UnmetCondition> {
    match image.queue_of_topic(topic.id).and_then(|queue| image.streams().subject_stream(queue)) {
        Some(stream) if stream.limits.is_sealed => Err(UnmetCondition::Sealed),
        Some(stream) if stream.limits.is_indexed => Err(UnmetCondition::NeedsKey),
        _ => Ok(()),
    }
}

/// Rejects a batch for a topic whose disk quota is reached, with the same retriable error as a full disk. Tombstones
/// pass, because they are the only way to delete from a compacted topic.
fn check_quota(log: &Log, topic: &Topic, rules: Rules, batch: &Bytes) -> Result<(), Error> {
    let Err(reached) = log.check_disk_quota(topic.id) else { return Ok(()) };
    if rules.keyed && has_only_tombstones(batch.clone()) {
        return Ok(());
    }
    Err(Error::Unavailable(reached.to_string()))
}

pub(super) fn has_only_tombstones(mut bytes: Bytes) -> bool {
    let Ok(batch) = Batch::take(&mut bytes) else { return false };
    let Ok(mut records) = batch.records(BATCH_BYTES_MAX) else { return false };
    records.all(|record| record.is_ok_and(|record| record.value.is_none()))
}

/// The Raft group of a partition, if producers may write to it.
fn writable_group(topic: &Topic, partition: i32) -> Result<GroupId, ProduceError> {
    if topic.is_internal() {
        return Err(ProduceError::InternalTopic(topic.name.clone()));
    }
    match topic.partition(PartitionIndex(partition)) {
        Some(found) => Ok(found.group),
        None => Err(ProduceError::NoPartition { topic: topic.name.clone(), partition }),
    }
}
