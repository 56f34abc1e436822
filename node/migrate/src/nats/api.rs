//! The JetStream API, as far as a migration needs it. Invariant: a list names everything, or the request fails.
//! Arguments and results have the names that the streams have at the source.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use async_nats::Request;
use model::stream::{RetentionPolicy, StreamLimits};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::client::Client;
use crate::source::Log;

pub const NO_MESSAGE: u32 = 10037;
/// Flotilla rejects these fields of a stream, and a copy needs neither: it keeps the sequences, and each consumer has
/// already inherited its limits.
pub const DROPPED_FIELDS: [&str; 2] = ["first_seq", "consumer_limits"];

/// An error response of JetStream.
#[derive(Debug, Deserialize, thiserror::Error)]
#[error("{description}")]
pub struct Rejection {
    pub code: u16,
    #[serde(default)]
    pub err_code: u32,
    #[serde(default)]
    description: String,
}

pub struct Listing<T> {
    pub online: Vec<T>,
    /// The names of those whose servers do not respond.
    pub offline: Vec<String>,
}

#[derive(Deserialize)]
pub struct Stream {
    pub config: Value,
    pub created: String,
    pub state: State,
}

#[derive(Deserialize)]
pub struct State {
    pub messages: u64,
    pub bytes: u64,
    first_seq: i64,
    /// The last sequence, which is the offset after the last message.
    #[serde(rename = "last_seq")]
    pub end: i64,
    #[serde(default)]
    pub num_deleted: u64,
    /// Sequences. Only listed on request.
    #[serde(default)]
    pub deleted: Vec<i64>,
}

#[derive(Deserialize)]
pub struct Consumer {
    pub name: String,
    pub config: Value,
    pub delivered: Progress,
    pub ack_floor: Progress,
    pub num_ack_pending: u64,
    pub num_pending: u64,
    num_waiting: u64,
    #[serde(default)]
    push_bound: bool,
}

#[derive(Deserialize)]
pub struct Progress {
    pub consumer_seq: u64,
    pub stream_seq: i64,
}

impl State {
    /// The offset of the first message.
    pub fn start(&self) -> i64 {
        (self.first_seq.max(1) - 1).min(self.end)
    }
}

impl Stream {
    pub fn name(&self) -> &str {
        self.config["name"].as_str().unwrap_or_default()
    }

    pub fn to_log(&self) -> Log {
        let subjects = self.config["subjects"].as_array().into_iter().flatten().filter_map(Value::as_str);
        Log {
            name: self.name().to_owned(),
            identity: self.created.clone(),
            partitions: 1,
            is_sparse: true,
            tombstone_retention: None,
            subjects: subjects.map(str::to_owned).collect(),
        }
    }

    fn with_name(mut self, name: &str) -> Self {
        self.config["name"] = name.into();
        self
    }

    pub fn limit(&self, field: &str) -> Option<u64> {
        self.config[field].as_u64().filter(|limit| *limit > 0)
    }

    /// Whether a message can replace earlier ones of its subject, as in a bucket.
    pub fn is_indexed(&self) -> bool {
        self.limit("max_msgs_per_subject").is_some() || self.config["allow_rollup_hdrs"] == true
    }

    /// The rules that affect how a message is copied.
    pub fn rules(&self) -> StreamLimits {
        StreamLimits {
            per_key: self.limit("max_msgs_per_subject"),
            retention: match self.config["retention"].as_str() {
                Some("workqueue") => RetentionPolicy::WorkQueue,
                Some("interest") => RetentionPolicy::Interest,
                _ => RetentionPolicy::Limits,
            },
            is_indexed: self.is_indexed(),
            allows_ttl: self.config["allow_msg_ttl"] == true,
            ..StreamLimits::default()
        }
    }

    /// The configuration with which Flotilla creates the stream.
    pub fn portable_config(&self) -> Value {
        let mut config = without_server_metadata(&self.config);
        if let Some(fields) = config.as_object_mut() {
            fields.retain(|name, _| name != "sealed" && !DROPPED_FIELDS.contains(&name.as_str()));
        }
        config
    }
}

impl Consumer {
    /// False for a watcher or an ordered consumer, which its client creates again.
    pub fn is_copied(&self) -> bool {
        self.config["durable_name"].is_string() || self.config["ack_policy"] != "none"
    }

    pub fn has_clients(&self) -> bool {
        self.num_waiting > 0 || self.push_bound
    }

    /// The offset from which the consumer continues. NATS does not tell which messages above the floor are pending.
    pub fn position(&self) -> i64 {
        let finished = if self.num_ack_pending == 0 { &self.delivered } else { &self.ack_floor };
        // The floor is 0 until the first acknowledgement.
        let start = self.config["opt_start_seq"].as_i64().unwrap_or(0).saturating_sub(1);
        finished.stream_seq.max(start.min(self.delivered.stream_seq))
    }
}

/// An application that declares its stream or consumer again does not send the metadata that nats-server has added.
fn without_server_metadata(config: &Value) -> Value {
    let mut config = config.clone();
    if let Some(Value::Object(metadata)) = config.get_mut("metadata") {
        metadata.retain(|key, _| !key.starts_with("_nats."));
    }
    config
}

/// Decodes a response. An error response becomes a [`Rejection`].
pub fn decode<T: DeserializeOwned>(response: &[u8]) -> Result<T> {
    let response: Value = serde_json::from_slice(response).context("the response of JetStream is not JSON")?;
    if let Some(error) = response.get("error") {
        return Err(Rejection::deserialize(error)?.into());
    }
    serde_json::from_value(response).context("the response of JetStream has an unexpected form")
}

/// Turns the rejection with the code `absent` into `None`.
pub fn optional<T>(result: Result<T>, absent: u32) -> Result<Option<T>> {
    match result {
        Err(error) if error.downcast_ref::<Rejection>().is_some_and(|rejection| rejection.err_code == absent) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

impl Client {
    pub async fn call<T: DeserializeOwned>(&self, operation: &str, body: &Value) -> Result<T> {
        let subject = format!("$JS.API.{operation}");
        decode(&self.request(&subject, Request::new().payload(body.to_string().into())).await?).context(subject)
    }

    pub async fn stream(&self, name: &str) -> Result<Stream> {
        let stream: Stream = self.call(&format!("STREAM.INFO.{}", self.name_of(name)), &json!({})).await?;
        Ok(stream.with_name(name))
    }

    pub async fn streams(&self) -> Result<Listing<Stream>> {
        let Listing { online, offline } = self.list::<Stream>("STREAM.LIST", "streams").await?;
        let log_of = |name: &str| self.renames.log_on(self.side, name).map(str::to_owned);
        let online = online.into_iter().filter_map(|stream| {
            let log = log_of(stream.name())?;
            Some(stream.with_name(&log))
        });
        Ok(Listing { online: online.collect(), offline: offline.iter().filter_map(|name| log_of(name)).collect() })
    }

    pub async fn consumers(&self, stream: &str) -> Result<Vec<Consumer>> {
        let stream = self.name_of(stream);
        let Listing { online, offline } = self.list(&format!("CONSUMER.LIST.{stream}"), "consumers").await?;
        ensure!(offline.is_empty(), "these consumers of {stream} do not respond: {}", offline.join(", "));
        Ok(online)
    }

    pub async fn create_stream(&self, original: &Stream) -> Result<Stream> {
        self.put_stream("CREATE", original.name(), original.portable_config()).await
    }

    /// `verb` is `CREATE` or `UPDATE`.
    pub async fn put_stream(&self, verb: &str, name: &str, mut config: Value) -> Result<Stream> {
        config["name"] = self.name_of(name).into();
        let stream: Stream = self.call(&format!("STREAM.{verb}.{}", self.name_of(name)), &config).await?;
        Ok(stream.with_name(name))
    }

    /// Creates or updates the consumer. It keeps its deliver policy, which its application states at each start.
    pub async fn put_consumer(&self, stream: &str, original: &Consumer) -> Result<Consumer> {
        let stream = self.name_of(stream);
        let request = json!({"stream_name": stream, "config": without_server_metadata(&original.config)});
        self.call(&format!("CONSUMER.CREATE.{stream}.{}", original.name), &request).await
    }

    async fn list<T: DeserializeOwned>(&self, operation: &str, field: &str) -> Result<Listing<T>> {
        read_pages(field, async |offset| self.call(operation, &json!({"offset": offset})).await).await
    }
}

/// Reads a list until it has as many distinct names as the server reports.
///
/// Each page begins with the last name of the previous page. Without that overlap, a deletion and a creation between
/// two requests could shift a name out of both pages, and leave the total unchanged.
async fn read_pages<T: DeserializeOwned>(
    field: &str,
    request: impl AsyncFn(usize) -> Result<Value>,
) -> Result<Listing<T>> {
    let mut all = BTreeMap::<String, Option<Value>>::new();
    let mut first_total = None;
    while first_total != Some(all.len()) {
        let listed = all.len();
        let response = Box::pin(request(listed.saturating_sub(1))).await?;
        let total = usize::deserialize(&response["total"]).context("a list of JetStream has no total")?;
        let page = names_in(&response, field)?;
        let overlaps = listed == 0 || page.keys().any(|name| all.contains_key(name));
        all.extend(page);

        let is_unchanged = *first_total.get_or_insert(total) == total && all.len() <= total;
        ensure!(is_unchanged && overlaps, "the {field} changed while they were listed");
        ensure!(all.len() > listed || total == 0, "only {listed} of {total} {field} were listed");
    }

    let mut listing = Listing { online: Vec::new(), offline: Vec::new() };
    for (name, description) in all {
        match description {
            Some(description) => listing.online.push(serde_json::from_value(description)?),
            None => listing.offline.push(name),
        }
    }
    Ok(listing)
}

/// The names on one page, each with its description unless it is offline. A clustered nats-server lists an offline
/// stream or consumer twice: in `missing`, and with a description whose state is empty and that may lack the name.
fn names_in(response: &Value, field: &str) -> Result<BTreeMap<String, Option<Value>>> {
    let mut page = BTreeMap::new();
    for description in Option::<Vec<Value>>::deserialize(&response[field])?.unwrap_or_default() {
        let names = [&description["name"], &description["config"]["name"]];
        let name = names.into_iter().filter_map(Value::as_str).find(|name| !name.is_empty()).map(str::to_owned);
        if let Some(name) = name {
            page.insert(name, Some(description));
        }
    }
    for name in Option::<Vec<String>>::deserialize(&response["missing"])?.unwrap_or_default() {
        page.insert(name, None);
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a stream, and a page has three. A capital letter is offline. `later` serves all further pages.
    async fn list(first: &str, later: &str) -> Result<(String, String)> {
        let request = async |offset: usize| {
            let names = if offset == 0 { first } else { later };
            let page = names.chars().skip(offset).take(3);
            let streams = Vec::from_iter(page.clone().map(|name| json!({"config": {"name": name}})));
            let missing = Vec::from_iter(page.filter(char::is_ascii_uppercase));
            anyhow::Ok(json!({"total": names.len(), "streams": streams, "missing": missing}))
        };
        let Listing { online, offline } = read_pages::<Value>("streams", request).await?;
        Ok((online.iter().filter_map(|stream| stream["config"]["name"].as_str()).collect(), offline.concat()))
    }

    #[tokio::test]
    async fn a_paged_list_names_each_stream_once_although_some_are_offline() {
        for (names, online, offline) in
            [("", "", ""), ("abc", "abc", ""), ("Abcd", "bcd", "A"), ("ABCdEfg", "dfg", "ABCE")]
        {
            assert_eq!(list(names, names).await.unwrap(), (online.to_owned(), offline.to_owned()));
        }
    }

    #[tokio::test]
    async fn a_paged_list_fails_if_a_change_could_hide_a_stream() {
        for later in ["acdef", "acdefg", "0abcde", "abcdef+"] {
            assert!(list("abcdef", later).await.is_err(), "{later}");
        }
    }

    #[test]
    fn an_offline_consumer_without_a_name_counts_once() {
        let response = json!({"consumers": [{"name": "", "config": {}}, {"name": "b"}], "missing": ["a"]});
        let page = names_in(&response, "consumers").unwrap();
        assert_eq!(page, BTreeMap::from([("a".to_owned(), None), ("b".to_owned(), Some(json!({"name": "b"})))]));
    }

    #[test]
    fn a_consumer_continues_before_its_first_pending_message() {
        for (pending, floor, start, position) in [(0, 3, 0, 9), (2, 3, 0, 3), (2, 0, 8, 7), (0, 0, 50, 9)] {
            let consumer = json!({
                "name": "c", "config": {"opt_start_seq": start},
                "delivered": {"consumer_seq": 5, "stream_seq": 9},
                "ack_floor": {"consumer_seq": 0, "stream_seq": floor},
                "num_ack_pending": pending, "num_pending": 0, "num_waiting": 0,
            });
            assert_eq!(serde_json::from_value::<Consumer>(consumer).unwrap().position(), position);
        }
    }
}
