//! One share session on the wire, with a connection of its own. Notes every request and its answer in the history.
//! Never repeats a request: after any failure the session is over.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use tokio::time::Instant;
use wire::kafka::batch::read_batches;
use wire::kafka::messages::share_acknowledge::{self, AcknowledgePartition, AcknowledgeTopic};
use wire::kafka::messages::share_fetch::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic, PartitionData,
};
use wire::kafka::messages::{MetadataRequest, RequestBody, ShareAcknowledgeRequest, ShareFetchRequest};
use wire::kafka::{ApiKey, ErrorCode, Str, Uuid};

use super::membership::Membership;
use super::topics::photos;
use crate::history::Place;
use crate::history::shares::{self, Acknowledgement, Delivery, Log, Outcome, Verdict, Verdicts};
use crate::plan::NODES;
use crate::workload::client::{Client, METADATA_VERSION};
use crate::workload::{SharedHistory, now};

/// Shorter than a lock, so that the member has given up a fetch before the locks of a lost response run out.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
const WAIT_MS: i32 = 300;
const FETCH_BYTES: i32 = 64 << 10;
const OPEN_EPOCH: i32 = 0;
const CLOSE_EPOCH: i32 = -1;

/// What has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    Session,
    /// The member goes on with a new id. A request that opens or closes a session may still arrive, and would rightly
    /// end the next session of the same id.
    Member,
}

#[derive(Default)]
pub struct Fetched {
    pub deliveries: Vec<Delivery>,
    pub has_error: bool,
}

pub struct Session {
    /// In its group's log.
    pub number: usize,
    /// The next request carries these.
    pub verdicts: Verdicts,
    /// The second can renew, and ask for an exact number of records.
    pub version: i16,
    group: &'static str,
    member: Str,
    topic: Uuid,
    node: u32,
    epoch: i32,
    partitions: BTreeSet<i32>,
    client: Client,
    history: SharedHistory,
}

impl Session {
    /// Connects first, so that a node that is down leaves no fetch unknown.
    pub async fn connect(membership: &Membership, node: u32, version: i16) -> Option<Self> {
        let mut client = Client::with_deadline(NODES, 0, REQUEST_TIMEOUT);
        let greeting = MetadataRequest::default().with_topics(Some(Vec::new()));
        client.call_node(node, METADATA_VERSION, &greeting).await.ok()?;

        let mut session = Self {
            number: 0,
            verdicts: Verdicts::new(),
            version,
            group: membership.coordinator.group,
            member: membership.id.clone().into(),
            topic: membership.assigned.topic_id,
            node,
            epoch: OPEN_EPOCH,
            partitions: BTreeSet::new(),
            client,
            history: membership.coordinator.history.clone(),
        };
        session.number = session.log(|log| {
            log.sessions.push(shares::Session {
                member: membership.id.clone(),
                node,
                alive: now(),
                ..Default::default()
            });
            log.sessions.len() - 1
        });
        Some(session)
    }

    pub async fn fetch(&mut self, mut partitions: BTreeSet<i32>, max_records: i32) -> Result<Fetched, Ended> {
        let sent = self.note_verdicts();
        partitions.extend(sent.keys());
        let request = self.fetch_request(&partitions, max_records);
        self.verdicts.clear();
        self.partitions = partitions;

        let asked = now();
        let response = self.call(&request, |response| response.error_code).await?;
        let mut fetched = Fetched::default();
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            self.note_outcome(sent.get(&data.partition_index), data.acknowledge_error_code);
            fetched.has_error |= data.error_code != 0;
            match self.deliveries(data, asked) {
                Ok(deliveries) => fetched.deliveries.extend(deliveries),
                Err(error) => self.history.borrow_mut().violate(now(), format!("S4 RecordsIntact: {error}")),
            }
        }
        self.log(|log| log.deliveries.extend_from_slice(&fetched.deliveries));
        Ok(fetched)
    }

    fn fetch_request(&self, partitions: &BTreeSet<i32>, max_records: i32) -> ShareFetchRequest {
        let topic_id = self.topic;
        let wanted = partitions.iter().map(|&partition_index| FetchPartition {
            partition_index,
            acknowledgement_batches: self.batches(partition_index),
            ..Default::default()
        });
        let forgotten = self.partitions.difference(partitions).map(|index| ForgottenTopic {
            topic_id,
            partitions: vec![*index],
            ..Default::default()
        });
        ShareFetchRequest {
            group_id: Some(Str::from_static(self.group)),
            member_id: Some(self.member.clone()),
            share_session_epoch: self.epoch,
            max_wait_ms: WAIT_MS,
            min_bytes: 1,
            max_bytes: FETCH_BYTES,
            max_records,
            batch_size: max_records,
            share_acquire_mode: i8::from(self.version == 2 && self.number.is_multiple_of(2)),
            topics: vec![FetchTopic { topic_id, partitions: wanted.collect(), ..Default::default() }],
            forgotten_topics_data: forgotten.collect(),
            ..Default::default()
        }
    }

    fn deliveries(&self, data: PartitionData, asked: Duration) -> anyhow::Result<Vec<Delivery>> {
        let mut values = BTreeMap::new();
        for batch in read_batches(data.records.unwrap_or_default()) {
            let batch = batch?;
            if batch.header().is_control() {
                continue;
            }
            for record in batch.records(1 << 20)? {
                let record = record?;
                values.insert(record.offset, String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned());
            }
        }

        let mut deliveries = Vec::new();
        for range in &data.acquired_records {
            let count = usize::try_from(range.delivery_count)?;
            for offset in range.first_offset..=range.last_offset {
                let place = Place { partition: photos(data.partition_index), offset };
                let value = values.remove(&offset);
                deliveries.push(Delivery { session: self.number, place, value, count, asked, at: now() });
            }
        }
        Ok(deliveries)
    }

    /// Sends the verdicts in a request of their own.
    pub async fn acknowledge(&mut self) -> Result<(), Ended> {
        let sent = self.note_verdicts();
        let converted = |batch: AcknowledgementBatch| share_acknowledge::AcknowledgementBatch {
            first_offset: batch.first_offset,
            last_offset: batch.last_offset,
            acknowledge_types: batch.acknowledge_types,
            ..Default::default()
        };
        let partitions = sent.keys().map(|&partition_index| AcknowledgePartition {
            partition_index,
            acknowledgement_batches: self.batches(partition_index).into_iter().map(converted).collect(),
            ..Default::default()
        });
        let topic = AcknowledgeTopic { topic_id: self.topic, partitions: partitions.collect(), ..Default::default() };
        let request = ShareAcknowledgeRequest {
            group_id: Some(Str::from_static(self.group)),
            member_id: Some(self.member.clone()),
            share_session_epoch: self.epoch,
            is_renew_ack: mem::take(&mut self.verdicts).into_values().any(|verdict| verdict == Verdict::Renew),
            topics: vec![topic],
            ..Default::default()
        };

        let response = self.call(&request, |response| response.error_code).await?;
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            self.note_outcome(sent.get(&data.partition_index), data.error_code);
        }
        Ok(())
    }

    /// Sends the verdicts, and releases the other records.
    pub async fn close(&mut self) -> Ended {
        self.abandon();
        self.epoch = CLOSE_EPOCH;
        self.acknowledge().await.err().unwrap_or(Ended::Session)
    }

    /// Notes that the member is about to drop the connection.
    pub fn abandon(&self) {
        self.log(|log| {
            log.sessions[self.number].abandoned.get_or_insert(now());
        });
    }

    async fn call<T: RequestBody>(&mut self, request: &T, code: fn(&T::Response) -> i16) -> Result<T::Response, Ended> {
        let sent = now();
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        match Box::pin(self.client.call_node(self.node, self.version, request)).await {
            Ok(response) if code(&response) == 0 => {
                self.log(|log| log.sessions[self.number].alive = sent);
                self.epoch += 1;
                Ok(response)
            }
            // The node has closed the connection, which is no failure of the client.
            Err(_) if Instant::now() < deadline => Err(Ended::Session),
            Ok(_) => {
                self.abandon();
                Err(Ended::Session)
            }
            Err(_) => {
                self.abandon();
                if T::API == ApiKey::ShareFetch {
                    self.log(|log| log.sessions[self.number].lost_fetch.clone_from(&self.partitions));
                }
                Err(if self.epoch <= OPEN_EPOCH { Ended::Member } else { Ended::Session })
            }
        }
    }

    /// Neighbours share a batch, with one type if they agree.
    fn batches(&self, index: i32) -> Vec<AcknowledgementBatch> {
        let own: Vec<(&Place, &Verdict)> = self.verdicts.iter().filter(|(at, _)| at.partition.index == index).collect();
        let mut batches = Vec::new();
        for run in own.chunk_by(|(one, _), (next, _)| one.offset + 1 == next.offset) {
            let first_offset = run[0].0.offset;
            let last_offset = first_offset + run.len() as i64 - 1;
            let mut acknowledge_types: Vec<i8> = run.iter().map(|(_, verdict)| **verdict as i8).collect();
            if acknowledge_types.windows(2).all(|pair| pair[0] == pair[1]) {
                acknowledge_types.truncate(1);
            }
            batches.push(AcknowledgementBatch { first_offset, last_offset, acknowledge_types, ..Default::default() });
        }
        batches
    }

    /// Notes the verdicts as sent. Returns the number of each partition's acknowledgement.
    fn note_verdicts(&self) -> BTreeMap<i32, usize> {
        let mut numbers = BTreeMap::new();
        self.log(|log| {
            for (place, verdict) in &self.verdicts {
                let number = *numbers.entry(place.partition.index).or_insert_with(|| {
                    let verdicts = Verdicts::new();
                    let outcome = Outcome::Unknown;
                    log.acknowledgements.push(Acknowledgement { session: self.number, verdicts, sent: now(), outcome });
                    log.acknowledgements.len() - 1
                });
                log.acknowledgements[number].verdicts.insert(*place, *verdict);
            }
        });
        numbers
    }

    fn note_outcome(&self, number: Option<&usize>, code: i16) {
        let Some(&number) = number else { return };
        let (outcome, name) = match ErrorCode::from_i16(code) {
            Some(ErrorCode::None) => (Outcome::Confirmed(now()), "share acknowledgement confirmed"),
            Some(ErrorCode::InvalidRecordState) => (Outcome::NotHeld(now()), "share acknowledgement refused"),
            _ => (Outcome::Unknown, "share acknowledgement lost its leader"),
        };
        self.log(|log| log.acknowledgements[number].outcome = outcome);
        self.history.borrow_mut().count(name);
    }

    pub fn log<R>(&self, with: impl FnOnce(&mut Log) -> R) -> R {
        with(self.history.borrow_mut().groups.share_groups.log(self.group))
    }
}
