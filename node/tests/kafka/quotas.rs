//! Quotas: the answers of their two APIs against Kafka's, and how each rate holds a client back.
//! A rate of 1 turns any request into a debt of minutes, which only removing the quota ends.
use std::time::Duration;

use futures::future::join_all;
use model::controller::quotas::{QuotaChange, QuotaEntity};
use node::access::Caller;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use wire::kafka::Str;
use wire::kafka::messages::alter_client_quotas::request::{EntityData, EntryData, OpData};
use wire::kafka::messages::create_topics::CreatableTopic;
use wire::kafka::messages::describe_client_quotas::{self, ComponentData};
use wire::kafka::messages::{
    self, AlterClientQuotasRequest, CreateTopicsRequest, DescribeClientQuotasRequest, FetchRequest, MetadataRequest,
    ProduceRequest, ProduceResponse,
};

use crate::kafka::acls::client_of;
use crate::kafka::fetch::{TOPIC, fetch, only, records};
use crate::support::client::Client;
use crate::support::node::{batch, produce, produced, start, until};

fn text(text: &str) -> Str {
    text.to_owned().into()
}

/// Splits `name=value`.
fn pair(word: &str) -> (Str, Option<Str>) {
    word.split_once('=').map_or((text(word), None), |(name, value)| (text(name), Some(text(value))))
}

/// The request for entries in the notation of `quotas.txt`.
pub fn alteration(entries: &str) -> AlterClientQuotasRequest {
    let entry = |entry: &str| {
        let mut words = entry.split_whitespace();
        let parts = words.next().unwrap().split(',').filter(|part| !part.is_empty()).map(pair);
        let entity = parts.map(|part| EntityData { entity_type: part.0, entity_name: part.1, ..Default::default() });
        let ops = words.map(pair).map(|(key, value)| OpData {
            key,
            remove: value.is_none(),
            value: value.map_or(0.0, |value| value.as_str().parse().unwrap()),
            ..Default::default()
        });
        EntryData { entity: entity.collect(), ops: ops.collect(), ..Default::default() }
    };
    AlterClientQuotasRequest { entries: entries.split(';').map(entry).collect(), ..Default::default() }
}

pub async fn alter(client: &mut Client, entries: &str) {
    let response = client.call(1, &alteration(entries)).await;
    assert!(response.entries.iter().all(|entry| entry.error_code == 0), "{response:?}");
}

async fn describe(client: &mut Client, filter: &str) -> String {
    let components = filter.split(' ').filter_map(|word| word.split_once(':')).map(|(how, rest)| {
        let (entity_type, r#match) = pair(rest);
        let match_type = ["exact", "default", "any", "other"].iter().position(|known| *known == how).unwrap() as i8;
        ComponentData { entity_type, match_type, r#match, ..Default::default() }
    });
    let strict = filter.starts_with("strict");
    let request = DescribeClientQuotasRequest { components: components.collect(), strict, ..Default::default() };
    let response = client.call(1, &request).await;

    let mut entries = Vec::from_iter(response.entries.iter().flatten().map(shown));
    entries.sort();
    match response.error_code {
        0 if entries.is_empty() => "nothing".to_owned(),
        0 => entries.join("; "),
        code => code.to_string(),
    }
}

fn shown(entry: &describe_client_quotas::EntryData) -> String {
    let mut parts = Vec::from_iter(entry.entity.iter().map(|part| match &part.entity_name {
        Some(name) => format!("{}={name}", part.entity_type),
        None => part.entity_type.to_string(),
    }));
    parts.sort_by_key(|part| !part.starts_with("user"));
    let mut values = Vec::from_iter(entry.values.iter().map(|value| format!("{}={}", value.key, value.value)));
    values.sort();
    format!("{} {}", parts.join(","), values.join(" "))
}

#[tokio::test]
async fn quotas_are_set_listed_and_rejected_as_in_kafka() {
    let node = start().await;
    let mut client = node.client().await;
    for line in include_str!("quotas.txt").lines().filter(|line| !line.starts_with('#')) {
        let (request, expected) = line.split_once(" => ").unwrap();
        let (verb, rest) = request.split_once(' ').unwrap_or((request, ""));
        let answer = if verb == "describe" {
            describe(&mut client, rest).await
        } else {
            let request = AlterClientQuotasRequest { validate_only: verb == "validate", ..alteration(rest) };
            let entries = client.call(1, &request).await.entries;
            Vec::from_iter(entries.iter().map(|entry| entry.error_code.to_string())).join("; ")
        };
        assert_eq!(answer, expected, "{request}");
    }
}

#[tokio::test]
async fn a_produce_stays_unread_on_a_new_connection_until_its_timeout_and_longer_without_acks() {
    let node = start().await;
    node.topic(TOPIC, 1).await;
    let mut admin = node.client().await;
    alter(&mut admin, "client-id=test producer_byte_rate=1").await;
    let one = |value| produce(TOPIC, 0, batch(&[value]));
    let first = admin.call(9, &one("a")).await;
    assert_eq!((produced(&first).error_code, first.throttle_time_ms), (0, 30_000));

    let mut late = node.client().await;
    late.send(9, &ProduceRequest { acks: 0, timeout_ms: 1, ..one("b") }).await;
    late.send(9, &one("c")).await;
    let mut hasty = node.client().await;
    hasty.send(9, &ProduceRequest { timeout_ms: 1, ..one("never") }).await;
    assert!(hasty.is_closed().await);
    assert_eq!(only(&admin.call(12, &fetch(0)).await).high_watermark, 1);

    alter(&mut admin, "client-id=test producer_byte_rate").await;
    let (_, last) = late.receive::<ProduceResponse>(9).await;
    assert_eq!((produced(&last).base_offset, last.throttle_time_ms), (2, 0));
}

#[tokio::test]
async fn a_throttled_fetch_is_empty_and_leaves_its_session_where_it_was() {
    let node = start().await;
    node.topic(TOPIC, 1).await;
    let mut client = node.client().await;
    for value in ["a", "b"] {
        client.call(9, &produce(TOPIC, 0, batch(&[value]))).await;
    }
    alter(&mut client, "client-id=test consumer_byte_rate=1").await;
    let full = FetchRequest { session_epoch: 0, ..fetch(0) };
    let begun = client.call(12, &full).await;
    assert_eq!(records(&begun.responses[0].partitions[0]), [(0, "a".to_owned())], "more than the rate: one batch");

    let session_id = begun.session_id;
    let throttled = client.call(12, &FetchRequest { session_id, session_epoch: 1, ..fetch(1) }).await;
    assert_eq!((throttled.session_id, throttled.throttle_time_ms, throttled.responses.len()), (session_id, 1_000, 0));
    let anew = node.client().await.call(12, &full).await;
    assert_eq!((anew.session_id, anew.throttle_time_ms, anew.responses.len()), (0, 1_000, 0));

    let next = FetchRequest { session_id, session_epoch: 2, topics: Vec::new(), max_wait_ms: 60_000, ..fetch(1) };
    let mut admin = node.client().await;
    let (woken, ()) = tokio::join!(client.call(12, &next), alter(&mut admin, "client-id=test consumer_byte_rate"));
    assert_eq!(records(&woken.responses[0].partitions[0]), [(1, "b".to_owned())]);
}

#[tokio::test]
async fn a_topic_over_the_rate_of_mutations_waits() {
    let node = start().await;
    let mut client = node.client().await;
    alter(&mut client, "user controller_mutation_rate=0.01").await;
    let create = |name| {
        let topic = CreatableTopic { name: text(name), num_partitions: 2, replication_factor: 1, ..Default::default() };
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 20_000, ..Default::default() }
    };
    let first = client.call(7, &create("a")).await;
    assert_eq!((first.topics[0].error_code, first.throttle_time_ms), (0, 30_000));

    let request = create("b");
    let mut second = std::pin::pin!(client.call(7, &request));
    assert!(timeout(Duration::from_millis(300), &mut second).await.is_err());
    alter(&mut node.client().await, "user controller_mutation_rate").await;
    assert_eq!(second.await.topics[0].error_code, 0);
}

#[tokio::test]
async fn a_connection_beyond_its_users_limit_is_closed() {
    let node = start().await;
    let first = client_of(&node, "ann", None).await;
    for user in ["ann", "ANONYMOUS"] {
        let change = QuotaChange::new(QuotaEntity::of_user(user), [("max-connections", Some(1.0))]).unwrap();
        node.handles().cluster.settings().change_quota(&Caller::owner(), change).await.unwrap();
    }
    let mut stranger = node.client().await;
    alter(&mut stranger, "user=ann max-connections").await;
    assert_eq!(describe(&mut stranger, "").await, "nothing", "Kafka's APIs neither show nor remove a limit");

    let mut second = node.client().await;
    second.send(1, &MetadataRequest::default()).await;
    assert!(second.is_closed().await);

    let logs_in = || async { node.client().await.try_log_in("ann").await.then_some(()) };
    assert_eq!(logs_in().await, None);
    drop(first);
    until("the place of a closed connection", logs_in).await;
}

#[tokio::test]
async fn connections_beyond_the_rate_of_their_address_wait_or_are_reset() {
    let node = start().await;
    let mut admin = node.client().await;
    let request = messages::encode_request(1, 7, None, &MetadataRequest::default()).unwrap();
    let ask = || async {
        let mut stream = TcpStream::connect(node.kafka).await?;
        stream.write_all(&request).await?;
        stream.read_u8().await
    };

    alter(&mut admin, "ip=127.0.0.1 connection_creation_rate=1").await;
    let began = Instant::now();
    let answers = join_all((0..20).map(|_| ask())).await;
    let errors = Vec::from_iter(answers.into_iter().filter_map(Result::err).map(|error| error.kind()));
    assert!((1..=17).contains(&errors.len()) && !errors.contains(&std::io::ErrorKind::UnexpectedEof), "{errors:?}");
    assert!(began.elapsed() >= Duration::from_millis(900), "two are served at once, and the third waits");

    alter(&mut admin, "ip=127.0.0.1 connection_creation_rate").await;
    assert!(join_all((0..20).map(|_| ask())).await.iter().all(Result::is_ok));
}
