//! Reads logs without a Kafka client: their states, searches, the newest records, and single records.

use axum::extract::State;
use axum::{Extension, Json};
use model::GroupId;
use node_base::config::units::{SeekTo, StartPosition};
use node_cluster::access::{Caller, Read};
use node_cluster::log::{LabelledRecord, LogState, RecordFilter, ReplicaState, Search, SearchError, Tail};
use node_services::handles::NodeHandles;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::problem::{InPath, InQuery, Problem};
use super::topics;

const LIMIT_DEFAULT: usize = 50;
const LIMIT_MAX: usize = 1_000;

/// Which logs to report.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct WhichLogs {
    /// Report only the partitions of this topic. The default is the controller's log and all partitions.
    topic: Option<String>,
    /// The position whose offset to report, such as `2h`, `-5` or `2026-01-31T12:00Z`. The default is `latest`.
    position: Option<String>,
}

/// The log of a partition or of the controller.
#[derive(Debug, Serialize, ToSchema)]
pub struct LogReport {
    /// The name of the topic; null for the controller.
    topic: Option<String>,
    /// The number of the partition; null for the controller.
    partition: Option<i32>,
    /// The id of the leader node, if known.
    leader: Option<u32>,
    /// Whether a replica of the partition is down or out of sync; null for the controller.
    under_replicated: Option<bool>,
    /// The state of the log; null if no leader responds.
    state: Option<LeaderReport>,
}

/// A log and its Raft group, as the leader sees them. The controller's log has no records, so its offsets are 0.
#[derive(Debug, Serialize, ToSchema)]
struct LeaderReport {
    /// The offset of the first record.
    start: i64,
    /// The offset after the last committed record.
    end: i64,
    /// The offset of the requested position. `latest` and times stop before the oldest open transaction.
    offset: i64,
    /// The size of the leader's log in bytes.
    bytes: u64,
    /// The leader's Raft term.
    term: u64,
    /// The committed Raft index.
    committed: u64,
    /// Whether the group is idle, and has stopped its timers.
    asleep: bool,
    /// The voters, then the learners.
    replicas: Vec<ReplicaState>,
}

/// What to search for.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct RecordSearch {
    /// Search only this partition. By default, all partitions are searched in turn.
    partition: Option<usize>,
    /// Where to begin in each partition, such as `1500`, `2h` or `-5`. The default is `earliest`.
    from: Option<String>,
    /// A text that the key must contain.
    key: String,
    /// A header that the record must have: its name, or `name=text` for a value that contains the text.
    header: String,
    /// A text that the value must contain.
    value: String,
    /// The maximum number of records to return, up to 1,000. The default is 50.
    limit: Option<usize>,
    /// To continue a search, the value of `resume` from the previous response.
    resume: String,
}

/// One page of search results.
#[derive(Debug, Serialize, ToSchema)]
pub struct FoundRecords {
    /// The matching records, sorted by partition and offset. Each request searches for a limited time, so a page can be
    /// empty before the search is complete.
    records: Vec<LabelledRecord>,
    /// The value of the parameter `resume` for the next request; null when the search is complete.
    resume: Option<String>,
}

/// Which records to follow.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub struct Following {
    /// Read only this partition. The default is the first 64 partitions.
    partition: Option<usize>,
    /// To get only newer records, the value of `resume` from the previous response.
    resume: String,
}

/// The newest records of a topic.
#[derive(Debug, Serialize, ToSchema)]
pub struct NewestRecords {
    /// At most 50 records, newest first. A partition whose leader does not respond is tried again in the next request.
    records: Vec<LabelledRecord>,
    /// The parameter `resume` for the next request.
    resume: String,
}

/// Lists the offsets, size and Raft state of each log, as reported by its leader
#[utoipa::path(get, path = "/v1/logs", tag = "topics", params(WhichLogs),
    responses((status = 200, description = "The logs by topic and partition, the controller's first", body = Vec<LogReport>),
        (status = "default", description = "The topic does not exist, or the position is invalid", body = Problem,
            content_type = "application/problem+json")))]
pub async fn logs(
    State(handles): State<NodeHandles>,
    InQuery(which): InQuery<WhichLogs>,
) -> Result<Json<Vec<LogReport>>, Problem> {
    let position = position(&handles, which.position.as_deref(), SeekTo::End)?;
    let leader = |log| handles.leader(log).node.map(|node| node.0);
    let mut logs = Vec::new();
    let mut reports = Vec::new();

    let topics = if let Some(name) = &which.topic {
        vec![topics::find(&handles, name)?]
    } else {
        let leader = leader(GroupId::CONTROLLER);
        logs.push(GroupId::CONTROLLER);
        reports.push(LogReport { topic: None, partition: None, leader, under_replicated: None, state: None });
        handles.image().topics.values().cloned().collect()
    };
    for topic in topics {
        for (number, partition) in (0..).zip(&topic.partitions) {
            logs.push(partition.group);
            reports.push(LogReport {
                topic: Some(topic.name.clone()),
                partition: Some(number),
                leader: leader(partition.group),
                under_replicated: Some(handles.monitor.is_under_replicated(partition)),
                state: None,
            });
        }
    }

    let mut states = handles.log.states(logs.clone(), position).await;
    for (report, log) in reports.iter_mut().zip(logs) {
        report.state = states.remove(&log).map(LeaderReport::from);
    }
    Ok(Json(reports))
}

/// Lists or searches the records of a topic, one page at a time
#[utoipa::path(get, path = "/v1/topics/{topic}/records", tag = "topics", params(("topic" = String, Path, description = "The topic's name"), RecordSearch),
    responses((status = 200, description = "The records that this request found", body = FoundRecords),
        (status = "default",
            description = "The topic or partition does not exist, a parameter is invalid, or a leader does not respond",
            body = Problem, content_type = "application/problem+json")))]
pub async fn search_records(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(topic): InPath<String>,
    InQuery(wanted): InQuery<RecordSearch>,
) -> Result<Json<FoundRecords>, Problem> {
    let topic = handles.access.authorize(&caller, Read, topics::find(&handles, &topic)?)?;
    let from = position(&handles, wanted.from.as_deref(), SeekTo::Start)?;
    let filter = RecordFilter { key: wanted.key, header: wanted.header, value: wanted.value };
    let mut search = Search::new(topic, wanted.partition, from, filter, &wanted.resume)?;

    let limit = wanted.limit.unwrap_or(LIMIT_DEFAULT).min(LIMIT_MAX);
    let records = handles.log.search(&mut search, limit).await?;
    Ok(Json(FoundRecords { records, resume: search.resume_token() }))
}

/// Returns the newest records of a topic, or a sample of them if the topic is busy
#[utoipa::path(get, path = "/v1/topics/{topic}/tail", tag = "topics", params(("topic" = String, Path, description = "The topic's name"), Following),
    responses((status = 200, description = "The newest records", body = NewestRecords),
        (status = "default", description = "The topic or partition does not exist, or `resume` is not from a response", body = Problem, content_type = "application/problem+json")))]
pub async fn tail(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath(topic): InPath<String>,
    InQuery(wanted): InQuery<Following>,
) -> Result<Json<NewestRecords>, Problem> {
    let topic = handles.access.authorize(&caller, Read, topics::find(&handles, &topic)?)?;
    let mut tail = Tail::new(&topic, wanted.partition, &wanted.resume)?;
    let records = handles.log.newest(&mut tail).await;
    Ok(Json(NewestRecords { records, resume: tail.resume_token() }))
}

/// Returns one record, as Kafka and AMQP clients see it
#[utoipa::path(get, path = "/v1/topics/{topic}/partitions/{partition}/records/{offset}", tag = "topics",
    params(("topic" = String, Path, description = "The topic's name"), ("partition" = u32, Path, description = "The partition's index, from 0"), ("offset" = i64, Path, description = "The record's offset")),
    responses((status = 200, description = "The record", body = LabelledRecord),
        (status = "default", description = "The record does not exist, or its leader does not respond", body = Problem,
            content_type = "application/problem+json")))]
pub async fn record(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath((topic, partition, offset)): InPath<(String, usize, i64)>,
) -> Result<Json<LabelledRecord>, Problem> {
    let topic = handles.access.authorize(&caller, Read, topics::find(&handles, &topic)?)?;
    Ok(Json(handles.log.record(&topic, partition, offset).await?))
}

fn position(handles: &NodeHandles, text: Option<&str>, default: SeekTo) -> Result<StartPosition, Problem> {
    let Some(text) = text else { return Ok(StartPosition::At(default)) };
    StartPosition::parse(text, handles.clock().wall_ms()).map_err(|error| Problem::bad_request(error.to_string()))
}

impl From<LogState> for LeaderReport {
    fn from(state: LogState) -> Self {
        let LogState { start, end, offset, bytes, term, committed, asleep, replicas, .. } = state;
        Self { start, end, offset, bytes, term, committed, asleep, replicas }
    }
}

impl From<SearchError> for Problem {
    fn from(error: SearchError) -> Self {
        match error {
            SearchError::NoPartition(_) | SearchError::NoRecord(_) => Self::not_found(error.to_string()),
            SearchError::LongFilter | SearchError::BadToken(_) => Self::bad_request(error.to_string()),
            SearchError::Leader(error) => error.into(),
        }
    }
}
