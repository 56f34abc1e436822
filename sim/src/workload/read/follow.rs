//! A reader that follows all partitions through incremental fetch sessions (KIP-227), one per node.
//! Checks that a session hides nothing: after healing, repeated fetches return every acknowledged record.
//! `read` checks for duplicates and gaps.

use std::collections::BTreeMap;
use std::time::Duration;

use wire::kafka::ErrorCode;
use wire::kafka::messages::fetch::{FetchPartition, FetchTopic, ForgottenTopic, PartitionData};
use wire::kafka::messages::{FetchRequest, FetchResponse};

use super::{FETCH_VERSION, Fetched, NEWS_LATE, NEWS_WAIT_MS, Reader, WAIT_MS};
use crate::history::{Deleted, Partition, Place, partitions};
use crate::plan::{GRACE, TOPICS, heal_time};
use crate::workload::client::Leader;
use crate::workload::{PAUSE, SharedHistory, now};

/// Responses are small, so that partitions must take turns.
const ANSWER_BYTES: i32 = 12 << 10;
/// The final read has little time, so its responses are larger.
const LAST_ANSWER_BYTES: i32 = 64 << 10;
/// One partition may fill one part in this many of a response.
const PARTITION_PART: i32 = 3;
/// How many responses in a row may skip a partition: others come first, and its batch may exceed its share.
const TURNS: u32 = 16;
/// This reader's number among the readers.
const NUMBER: u32 = 3;

/// The offset to read from and the leader epoch, of each partition.
type Wanted = BTreeMap<Partition, (i64, i32)>;

/// A session as its client sees it.
#[derive(Default)]
struct Session {
    /// 0 before there is one.
    id: i32,
    epoch: i32,
    /// The partitions and positions that the node knows from the last request.
    told: Wanted,
}

impl Session {
    /// Builds the incremental request that changes the session to `wanted`.
    fn request(&mut self, wanted: &Wanted, wait_ms: i32, bytes: i32) -> FetchRequest {
        let (mut topics, mut forgotten) = (Vec::new(), Vec::new());
        for name in TOPICS.map(|topic| topic.name) {
            let of = |map: &Wanted| map.clone().into_iter().filter(move |(partition, _)| partition.topic == name);
            let changed = of(wanted).filter(|(partition, place)| self.told.get(partition) != Some(place));
            let changed: Vec<_> =
                changed.map(|(partition, (offset, epoch))| asked(partition, offset, epoch, bytes)).collect();
            let gone = of(&self.told).filter(|(partition, _)| !wanted.contains_key(partition));
            let gone: Vec<_> = gone.map(|(partition, _)| partition.index).collect();
            if !changed.is_empty() {
                topics.push(FetchTopic::default().with_topic(name.to_owned().into()).with_partitions(changed));
            }
            if !gone.is_empty() {
                forgotten.push(ForgottenTopic::default().with_topic(name.to_owned().into()).with_partitions(gone));
            }
        }
        self.told.clone_from(wanted);
        FetchRequest::default()
            .with_max_wait_ms(wait_ms)
            .with_min_bytes(1)
            .with_max_bytes(bytes)
            .with_session_id(self.id)
            .with_session_epoch(self.epoch)
            .with_topics(topics)
            .with_forgotten_topics_data(forgotten)
    }

    /// Makes the next request open a new session and close the old one.
    fn begin_anew(&mut self) {
        *self = Self { id: self.id, ..Self::default() };
    }
}

fn asked(partition: Partition, offset: i64, leader_epoch: i32, bytes: i32) -> FetchPartition {
    FetchPartition::default()
        .with_partition(partition.index)
        .with_fetch_offset(offset)
        .with_current_leader_epoch(leader_epoch)
        .with_partition_max_bytes(bytes / PARTITION_PART)
}

/// The state of the history when a request was sent.
struct Sent<'a> {
    wanted: &'a Wanted,
    at: Duration,
    ends: BTreeMap<Partition, i64>,
    deleted: BTreeMap<Partition, Deleted>,
}

struct Follower {
    reader: Reader,
    sessions: BTreeMap<u32, Session>,
    /// Bytes of an answer.
    bytes: i32,
    /// For each partition, the responses in a row that left out its available records.
    starved: BTreeMap<Partition, u32>,
}

impl Follower {
    fn new(reader: Reader, bytes: i32) -> Self {
        Self { reader, sessions: BTreeMap::new(), bytes, starved: BTreeMap::new() }
    }

    fn from(&self, partition: Partition) -> i64 {
        self.reader.next.get(&partition).copied().unwrap_or(0)
    }

    /// Fetches once from every node that leads a partition.
    async fn round(&mut self, wait_ms: i32) {
        let mut by_node: BTreeMap<u32, (Leader, Wanted)> = BTreeMap::new();
        for partition in partitions() {
            let Ok(leader) = self.reader.client.leader(partition).await else { continue };
            let (_, wanted) = by_node.entry(leader.node).or_insert_with(|| (leader, Wanted::new()));
            wanted.insert(partition, (self.from(partition), leader.epoch));
        }
        for (leader, wanted) in by_node.into_values() {
            if self.ask(leader, &wanted, wait_ms).await.is_err() {
                self.sessions.entry(leader.node).or_default().begin_anew();
                self.reader.failed();
            }
        }
    }

    async fn ask(&mut self, leader: Leader, wanted: &Wanted, wait_ms: i32) -> anyhow::Result<()> {
        let request = self.sessions.entry(leader.node).or_default().request(wanted, wait_ms, self.bytes);
        let sent = {
            let history = self.reader.history.borrow();
            let end = |partition: &Partition| (*partition, history.acknowledged_end(*partition));
            Sent { wanted, at: now(), ends: wanted.keys().map(end).collect(), deleted: history.deleted.clone() }
        };
        let answer = self.reader.client.call_leader(leader, FETCH_VERSION, &request).await?;
        let answer = self.admit(leader.node, &request, answer)?;
        let mut served = BTreeMap::new();
        for topic in answer.responses {
            for answer in topic.partitions {
                let Some((partition, records)) = self.take(&sent, topic.topic.as_str(), answer).await else { continue };
                served.insert(partition, records);
            }
        }
        for (partition, end) in &sent.ends {
            let nothing = served.get(partition).is_none_or(|records| *records == 0);
            self.look_at_turns(*partition, nothing && sent.wanted[partition].0 < *end);
        }
        Ok(())
    }

    /// Processes one partition of a response, and returns its record count. An error skips only this partition.
    async fn take(&mut self, sent: &Sent<'_>, topic: &str, answer: PartitionData) -> Option<(Partition, usize)> {
        let asked = |partition: &&Partition| partition.topic == topic && partition.index == answer.partition_index;
        let Some(partition) = sent.wanted.keys().find(asked).copied() else {
            let index = answer.partition_index;
            self.reader.violate(format!("L2 OperationsEnd: a session answers {index} of {topic}, which is not in it"));
            return None;
        };
        let (from, epoch) = sent.wanted[&partition];
        let deleted = sent.deleted.get(&partition).copied().unwrap_or_default().known_to(epoch);
        let fetched = self.reader.fetched(partition, from, deleted, answer).ok()?;
        self.look_at_news(partition, sent.at, &fetched);
        Some((partition, self.reader.go_on(partition, from, fetched).await.ok()?))
    }

    /// Checks the session fields of a response, and advances the epoch.
    fn admit(&mut self, node: u32, request: &FetchRequest, answer: FetchResponse) -> anyhow::Result<FetchResponse> {
        let session = self.sessions.entry(node).or_default();
        let mut history = self.reader.history.borrow_mut();
        if answer.error_code == ErrorCode::FetchSessionIdNotFound as i16 {
            history.count("fetch sessions gone");
            anyhow::bail!("the session is gone");
        }
        // Requests come in order and name their topics, so no other session error is valid.
        let same = request.session_epoch == 0 || answer.session_id == request.session_id;
        if answer.error_code != 0 || answer.session_id == 0 || !same {
            let (code, id) = (answer.error_code, answer.session_id);
            let asked = (request.session_id, request.session_epoch);
            history.violate(now(), format!("L2 OperationsEnd: session {asked:?} is answered {code}, session {id}"));
            anyhow::bail!("no session");
        }
        history.count(if request.session_epoch == 0 { "fetch sessions" } else { "incremental fetches" });
        (session.id, session.epoch) = (answer.session_id, session.epoch + 1);
        Ok(answer)
    }

    /// Checks that a waiting session on a healed cluster gets new records promptly.
    fn look_at_news(&self, partition: Partition, begun: Duration, fetched: &Fetched) {
        let Fetched::Records { records, .. } = fetched else { return };
        let Some((offset, _)) = records.first() else { return };
        let acknowledged = self.reader.history.borrow().times.get(&Place { partition, offset: *offset }).copied();
        let late = acknowledged.map_or(Duration::ZERO, |at| now().saturating_sub(at.max(begun)));
        if late > NEWS_LATE && begun >= heal_time() + GRACE {
            self.reader.violate(format!(
                "L2 OperationsEnd: a session served {offset} of {partition:?} {late:?} after its acknowledgement"
            ));
        }
    }

    /// Checks that a healed cluster starves no partition of a session.
    fn look_at_turns(&mut self, partition: Partition, starved: bool) {
        let answers = self.starved.entry(partition).or_default();
        *answers = if starved && now() >= heal_time() + GRACE { *answers + 1 } else { 0 };
        if *answers == TURNS {
            let from = self.from(partition);
            self.reader.violate(format!(
                "L2 OperationsEnd: {from} of {partition:?} is acknowledged, and {TURNS} answers of a session kept it back"
            ));
        }
    }

    /// Whether every acknowledged record has been read.
    fn is_at_the_end(&self) -> bool {
        let history = self.reader.history.borrow();
        partitions().all(|partition| self.from(partition) >= history.acknowledged_end(partition))
    }
}

/// Follows all partitions until `until`.
pub async fn tail(nodes: u32, history: SharedHistory, until: Duration) {
    let mut follower = Follower::new(Reader::new(NUMBER, nodes, history), ANSWER_BYTES);
    while now() < until {
        let wait_ms = if now() < heal_time() + GRACE { WAIT_MS } else { NEWS_WAIT_MS };
        follower.round(wait_ms).await;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Reads everything again through sessions at the end of the run. Stops early if a partition starves.
pub async fn everything(nodes: u32, history: SharedHistory) {
    let mut follower = Follower::new(Reader::new(NUMBER + 1, nodes, history), LAST_ANSWER_BYTES);
    while !follower.is_at_the_end() && follower.starved.values().all(|answers| *answers < TURNS) {
        follower.round(WAIT_MS).await;
    }
}
