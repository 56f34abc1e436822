//! Configs as Kafka's tools send them: what reads back, what is rejected with which advice, and what is never shown.
use crate::kafka::admin::{describe, value};
use crate::support::node::{start, try_config};
use node::access::Caller;
use node::cluster::{MetadataChangeError, SettingsChange};
use wire::kafka::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use wire::kafka::messages::{IncrementalAlterConfigsRequest, ListConfigResourcesRequest};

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
async fn a_config_that_is_unsafe_to_ignore_is_rejected_with_advice() {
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
        let rejection = try_config(&mut client, kind, name, &[(key, value)]).await.unwrap_err();
        assert!(rejection.starts_with("40: ") && rejection.contains(advice), "{rejection}");
    }
}

#[tokio::test]
async fn a_client_may_set_any_broker_key_but_an_operators_typo_is_rejected() {
    let node = start().await;
    let mut client = node.client().await;
    for key in ["plugin.token", "ssl.key.password", "listener.name.outer.plain.sasl.jaas.config"] {
        assert_eq!(try_config(&mut client, BROKER, "1", &[(key, "s3cret")]).await, Ok(()));
        assert_eq!(value(&describe(&mut client, BROKER, "1").await, key), (None, 2));
    }
    assert!(!format!("{:?}", node.handles().image().settings).contains("s3cret"), "secrets are not even stored");
    let typo = SettingsChange { set: [("num.partitons".to_owned(), "1".to_owned())].into(), ..Default::default() };
    let Err(MetadataChangeError::Refused(rejection)) =
        node.handles().cluster.settings().change(&Caller::owner(), typo).await
    else {
        panic!("a typo is taken")
    };
    assert!(rejection.message.ends_with("did you mean num.partitions?"), "{rejection}");
    let unset = SettingsChange { node: Some(1), unset: vec!["plugin.token".to_owned()], ..Default::default() };
    assert_eq!(node.handles().cluster.settings().change(&Caller::owner(), unset).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_brokers_numbers_read_as_numbers_although_nobody_has_set_them() {
    let node = start().await;
    let mut client = node.client().await;
    let described = describe(&mut client, BROKER, "1").await;
    for (key, default) in [("log.cleaner.backoff.ms", "15000"), ("num.io.threads", "8"), ("log.retention.hours", "168")]
    {
        assert_eq!(value(&described, key), (Some(default.into()), 5), "{key}");
    }

    for (ms, hours) in [("60000", "1"), ("-1", "-1")] {
        assert_eq!(try_config(&mut client, BROKER, "", &[("log.retention.ms", ms)]).await, Ok(()));
        assert_eq!(value(&describe(&mut client, BROKER, "1").await, "log.retention.hours").0.unwrap(), hours);
    }
}

#[tokio::test]
async fn deleting_an_unknown_key_changes_nothing_and_spoils_no_other_change() {
    let node = start().await;
    node.topic("t", 1).await;
    let mut client = node.client().await;
    for (resource_type, name, set, deleted) in [
        (TOPIC, "t", "retention.ms", "message.format.version"),
        (GROUP, "g", "consumer.session.timeout.ms", "colour"),
        (BROKER, "", "log.retention.ms", "log.retention.hours"),
    ] {
        let configs = vec![
            AlterableConfig {
                name: set.to_owned().into(),
                value: Some("60000".to_owned().into()),
                ..Default::default()
            },
            AlterableConfig { name: deleted.to_owned().into(), config_operation: 1, value: None, ..Default::default() },
        ];
        let resource_name = name.to_owned().into();
        let resources = vec![AlterConfigsResource { resource_type, resource_name, configs, ..Default::default() }];
        let answer = client.call(1, &IncrementalAlterConfigsRequest { resources, ..Default::default() }).await;
        assert_eq!(answer.responses[0].error_code, 0, "{answer:?}");
        assert_eq!(value(&describe(&mut client, resource_type, name).await, set).0.unwrap(), "60000");
    }
}
