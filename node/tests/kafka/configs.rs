//! Configs as Kafka's tools send them: what reads back, what is refused with which advice, and what is never shown.
use crate::admin::{describe, value};
use crate::node::{start, try_config};
use node::cluster::{NotSet, SettingsChange};
use wire::kafka::messages::ListConfigResourcesRequest;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

#[tokio::test]
async fn a_config_reads_back_with_its_value_and_source() {
    let node = start().await;
    node.topic("t", 1).await;
    let mut client = node.client().await;
    for (kind, name, key, set, read, source) in [
        (TOPIC, "t", "compression.type", "lz4", "lz4", 1),
        (TOPIC, "t", "unclean.leader.election.enable", " True ", "true", 1),
        (TOPIC, "t", "retention.bytes", "-2", "-1", 1),
        (BROKER, "", "num.io.threads", "16", "16", 3),
        (BROKER, "", "offset.metadata.max.bytes", "8", "8", 3),
        (BROKER, "1", "listener.name.outer.max.connections", "9", "9", 2),
        (GROUP, "g", "consumer.session.timeout.ms", "50000", "50000", 8),
        (CLIENT_METRICS, "all", "metrics", "org.apache", "org.apache", 7),
    ] {
        assert_eq!(try_config(&mut client, kind, name, &[(key, set)]).await, Ok(()));
        assert_eq!(value(&describe(&mut client, kind, name).await, key), (Some(read.into()), source), "{key}");
    }
    let request = ListConfigResourcesRequest { resource_types: vec![CLIENT_METRICS, GROUP], ..Default::default() };
    let listed = client.call(1, &request).await.config_resources;
    let listed: Vec<_> = listed.iter().map(|one| (one.resource_type, one.resource_name.as_str())).collect();
    assert_eq!(listed, [(CLIENT_METRICS, "all"), (GROUP, "g")]);
}

#[tokio::test]
async fn a_config_that_is_unsafe_to_ignore_is_refused_with_advice() {
    let node = start().await;
    node.topic("t", 1).await;
    let mut client = node.client().await;
    for (kind, name, key, value, advice) in [
        (BROKER, "", "log.retention.hours", "72", "use log.retention.ms=259200000"),
        (BROKER, "1", "log.retention.minutes", "-1", "use log.retention.ms=-1"),
        (BROKER, "", "cleanup.policy", "compact", "use log.cleanup.policy"),
        (BROKER, "", "log.cleaner.enable", "false", "cleanup.policy"),
        (BROKER, "", "producer.id.expiration.ms", "86400001", "written twice"),
        (BROKER, "", "message.max.bytes", "2147483647", "limits.request_bytes_max"),
        (TOPIC, "t", "max.message.bytes", "2147483647", "limits.request_bytes_max"),
        (TOPIC, "t", "log.roll.hours", "1", "use segment.ms=3600000"),
        (GROUP, "g", "group.consumer.session.timeout.ms", "50000", "use consumer.session.timeout.ms=50000"),
    ] {
        let refusal = try_config(&mut client, kind, name, &[(key, value)]).await.unwrap_err();
        assert!(refusal.starts_with("40: ") && refusal.contains(advice), "{refusal}");
    }
}

#[tokio::test]
async fn a_client_may_set_any_broker_key_but_an_operators_typo_is_refused() {
    let node = start().await;
    let mut client = node.client().await;
    for key in ["plugin.token", "ssl.key.password", "listener.name.outer.plain.sasl.jaas.config"] {
        assert_eq!(try_config(&mut client, BROKER, "1", &[(key, "s3cret")]).await, Ok(()));
        assert_eq!(value(&describe(&mut client, BROKER, "1").await, key), (None, 2));
    }
    assert!(!format!("{:?}", node.rooms().image().settings).contains("s3cret"), "secrets are not even stored");
    let typo = SettingsChange { set: [("num.partitons".to_owned(), "1".to_owned())].into(), ..Default::default() };
    let Err(NotSet::Refused(refusal)) = node.rooms().cluster.change_settings(typo).await else {
        panic!("a typo is taken")
    };
    assert!(refusal.message.ends_with("did you mean num.partitions?"), "{refusal}");
    let unset = SettingsChange { node: Some(1), unset: vec!["plugin.token".to_owned()], ..Default::default() };
    assert_eq!(node.rooms().cluster.change_settings(unset).await.unwrap().len(), 1);
}
