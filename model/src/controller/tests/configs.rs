//! The configs that storage level 3 adds: hints, unknown broker names, groups and client metrics.

use super::*;

fn upgraded() -> ControllerMachine {
    let mut machine = cluster(1);
    let update = FeatureUpdate { name: STORAGE_VERSION.name.into(), level: 3, may_lower: false };
    apply(&mut machine, Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false }));
    machine
}

fn group(name: &str) -> ConfigResource {
    ConfigResource::Group(name.to_owned())
}

/// Sets a key, or deletes it without a value; gives the code of the rejection.
fn change(machine: &mut ControllerMachine, resource: &ConfigResource, key: &str, value: Option<&str>) -> Option<Code> {
    let kind = if value.is_some() { OpKind::Set } else { OpKind::Delete };
    let ops = vec![ConfigOp { key: key.to_owned(), kind, value: value.map(str::to_owned) }];
    let changes = vec![IncrementalChange { resource: resource.clone(), ops }];
    let command = Command::IncrementalAlterConfigs(IncrementalAlterConfigs { changes, validate_only: false });
    match counted(machine, At { index: 1, term: 1, leader_ts: 0 }, command, &mut Out::default()).outcome {
        Outcome::Each(results) => codes(&results)[0],
        other => panic!("{other:?}"),
    }
}

#[test]
fn configs_that_older_builds_reject_need_level_3() {
    let cases = [
        (ConfigResource::Topic("t".into()), "compression.type", Some("lz4")),
        (ConfigResource::Topic("t".into()), "unclean.leader.election.enable", Some("true")),
        (ConfigResource::Cluster, "producer.id.expiration.ms", Some("1000")),
        (ConfigResource::Cluster, "num.io.threads", Some("8")),
        (ConfigResource::Cluster, "plugin.never.set", None),
        (ConfigResource::Node(NodeId(1)), "plugin.token", Some("secret")),
        (group("g"), "consumer.session.timeout.ms", Some("50000")),
        (ConfigResource::ClientMetrics("all".into()), "interval.ms", Some("1000")),
    ];
    for (mut machine, expected) in [(cluster(1), Some(Code::InvalidConfig)), (upgraded(), None)] {
        let configs = Configs::from([("compression.type".to_owned(), "zstd".to_owned())]);
        let reply = apply(&mut machine, create(vec![topic("t", 1), NewTopic { configs, ..topic("u", 2) }]));
        assert_eq!(created(&reply), [None, expected]);
        for (resource, key, value) in &cases {
            assert_eq!(change(&mut machine, resource, key, *value), expected, "{key}");
        }
        assert_eq!(ControllerMachine::restore(machine.snapshot()), machine);
    }
}

#[test]
fn a_group_inherits_what_it_does_not_set_and_its_session_outlasts_a_heartbeat() {
    let mut machine = upgraded();
    let session = "consumer.session.timeout.ms";
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, "group.consumer.session.timeout.ms", Some("9000")), None);
    for (key, value) in [(session, "5000"), ("consumer.heartbeat.interval.ms", "9000"), ("session", "1")] {
        assert_eq!(change(&mut machine, &group("g"), key, Some(value)), Some(Code::InvalidConfig), "{key}");
    }
    assert_eq!(change(&mut machine, &group("g"), session, Some("5001")), None);
    let image = machine.image();
    assert_eq!(["g", "h"].map(|name| image.configs().group_value(name, session, None)), ["5001", "9000"]);
    assert_eq!(change(&mut machine, &group("g"), session, None), None);
    assert!(machine.image().settings.named.is_empty());
}

#[test]
fn names_that_clients_choose_are_bounded() {
    let mut machine = upgraded();
    let long = "x".repeat(limits::GROUP_ID_BYTES_MAX + 1);
    let key = "streams.num.standby.replicas";
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, &long, Some("1")), Some(Code::InvalidConfig));
    assert_eq!(change(&mut machine, &group(&long), key, Some("1")), Some(Code::InvalidRequest));
    let keys = (0..limits::CONFIG_KEYS_MAX).map(|number| (format!("plugin.{number}"), String::new()));
    let mut changes = vec![(ConfigResource::Cluster, keys.collect())];
    for number in 0..limits::CONFIGURED_NAMES_MAX {
        changes.push((group(&number.to_string()), Configs::from([(key.to_owned(), "1".to_owned())])));
    }
    let fill = Command::AlterConfigs(AlterConfigs { changes, validate_only: false });
    apply(&mut machine, fill);
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, "one.more", Some("1")), Some(Code::PolicyViolation));
    assert_eq!(change(&mut machine, &group("one more"), key, Some("1")), Some(Code::PolicyViolation));
    assert_eq!(change(&mut machine, &group("7"), key, Some("2")), None);
}

#[test]
fn flotillas_own_keys_are_unknown_names_to_apply_below_level_4() {
    let last_change = |machine: &ControllerMachine| machine.image().settings.changes.back().unwrap().after.clone();
    let key = crate::config::THREE_FOR_TWO;

    let mut machine = upgraded();
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, key, Some("perhaps")), None);
    assert_eq!(last_change(&machine).unwrap(), crate::config::HIDDEN);

    let mut machine = begun(cluster(1));
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, key, Some("perhaps")), Some(Code::InvalidConfig));
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, key, Some("true")), None);
    assert_eq!(last_change(&machine).unwrap(), "true");
}

#[test]
fn the_expiration_of_ids_is_checked_from_level_5_and_an_unchecked_value_has_no_effect() {
    let key = crate::config::TRANSACTIONAL_ID_EXPIRATION;
    let mut machine = begun(cluster(1));
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, key, Some(crate::config::HIDDEN)), None);

    let update = FeatureUpdate { name: STORAGE_VERSION.name.into(), level: 5, may_lower: false };
    apply(&mut machine, Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false }));
    assert_eq!(machine.image().configs().broker_value(key, None), "604800000");
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, key, Some("0")), Some(Code::InvalidConfig));
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, key, Some("1000")), None);
    assert_eq!(machine.image().configs().broker_value(key, None), "1000");
}

#[test]
fn the_field_that_is_the_value_needs_level_4() {
    let key = crate::config::REDIS_VALUE;
    let topic = ConfigResource::Topic("t".to_owned());
    assert!(crate::controller::configs::rules::config_key(&upgraded().image(), &topic, key).is_err());
    assert!(crate::controller::configs::rules::config_key(&begun(cluster(1)).image(), &topic, key).is_ok());
}

#[test]
fn share_groups_get_their_keys_and_their_feature_at_level_5() {
    use crate::config::share::*;
    let refused = Some(Code::InvalidConfig);
    let (workers, letters) = (group("g"), ConfigResource::Topic("dlq.t".into()));
    let new = [
        (&letters, TAKES_DEAD_LETTERS, "true"),
        (&workers, DEAD_LETTER_TOPIC, "dlq.t"),
        (&workers, DEAD_LETTER_VALUES, "true"),
        (&workers, ORDERED_BY, "key"),
        (&workers, PINS, "true"),
    ];
    let mut machine = begun(cluster(1));
    apply(&mut machine, create(vec![topic("dlq.t", 1), topic("dlq.u", 2)]));
    for (resource, key, value) in new {
        assert_eq!(change(&mut machine, resource, key, Some(value)), refused, "{key}");
    }
    assert_eq!(change(&mut machine, &workers, OFFSET_RESET, Some("soon")), None);
    assert_eq!(change(&mut machine, &workers, "share.session.timeout.ms", Some("1")), None);
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, DEAD_LETTER_PREFIX, Some(crate::config::HIDDEN)), None);
    assert_eq!(machine.image().feature(crate::controller::features::SHARE_VERSION), 0);

    let update = FeatureUpdate { name: STORAGE_VERSION.name.into(), level: 5, may_lower: false };
    apply(&mut machine, Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false }));
    for (resource, key, value) in new {
        assert_eq!(change(&mut machine, resource, key, Some(value)), None, "{key}");
    }
    let wrong = [
        (OFFSET_RESET, "later"),
        (ORDERED_BY, "value"),
        (DEAD_LETTER_TOPIC, "t"),
        (DEAD_LETTER_TOPIC, "dlq. t"),
        ("share.session.timeout.ms", "5000"),
    ];
    for (key, value) in wrong {
        assert_eq!(change(&mut machine, &workers, key, Some(value)), refused, "{key}={value}");
    }
    assert_eq!(change(&mut machine, &ConfigResource::Cluster, "group.share.delivery.count.limit", Some("3")), None);

    let image = machine.image();
    let expected = ShareSettings {
        reset: OffsetReset::Earliest,
        lock_ms: 30_000,
        delivery_limit: 3,
        locks_max: 2_000,
        reads_uncommitted: true,
        can_renew: true,
        dead_letter_topic: Some("dlq.t".to_owned()),
        letters_have_value: true,
        ordered_by: Some(crate::stream::OrderedBy::Key),
        pins: true,
        backoff: None,
    };
    assert_eq!(image.configs().share_settings("g"), expected);
    assert_eq!(["g", "other"].map(|group| image.configs().share_session_ms(group, NodeId(1))), [10_000, 45_000]);
    assert_eq!(image.configs().share_settings("other").reset, OffsetReset::Latest);
    assert_eq!(["dlq.t", "dlq.u", "dlq.v"].map(|name| image.configs().takes_share_letters(name)), [true, false, false]);
}

#[test]
fn the_backoff_of_a_share_group_needs_level_6() {
    use crate::config::share::RETRY_BACKOFF;
    let mut machine = begun(cluster(1));
    for (level, rejection) in [(5, Some(Code::InvalidConfig)), (6, None)] {
        let update = FeatureUpdate { name: STORAGE_VERSION.name.into(), level, may_lower: false };
        apply(&mut machine, Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false }));
        assert_eq!(change(&mut machine, &group("g"), RETRY_BACKOFF, Some("1000")), rejection);
    }
    let backoff = machine.image().configs().share_settings("g").backoff.unwrap();
    assert_eq!([1, 2, 3, u32::MAX].map(|deliveries| backoff.delay_ms(deliveries)), [1_000, 2_000, 4_000, 3_600_000]);
}

fn begun(mut machine: ControllerMachine) -> ControllerMachine {
    let at = At { index: 1, term: 1, leader_ts: 0 };
    let first = FirstLevel { level: 4, security: Vec::new(), streams: false, configs: Default::default() };
    machine.apply(at, Command::Begin(Named(first)), &mut Out::default());
    machine
}

#[test]
fn only_the_first_begin_enables_streams() {
    for (mut machine, is_first) in [(cluster(1), true), (begun(cluster(1)), false)] {
        let first = FirstLevel { level: 6, security: Vec::new(), streams: true, configs: Default::default() };
        machine.apply(At { index: 2, term: 1, leader_ts: 0 }, Command::Begin(Named(first)), &mut Out::default());
        assert_eq!(machine.image().settings.sections.streams_enabled, is_first);
    }
}

#[test]
fn only_the_first_begin_stores_its_configs_and_keeps_those_that_are_set() {
    let mut configured = cluster(1);
    assert_eq!(change(&mut configured, &ConfigResource::Cluster, "num.partitions", Some("6")), None);

    for (mut machine, partitions) in [(cluster(1), 1), (configured, 6), (begun(cluster(1)), 4)] {
        let configs = [("num.partitions".to_owned(), "1".to_owned())].into();
        let first = FirstLevel { level: 8, security: Vec::new(), streams: false, configs };
        machine.apply(At { index: 2, term: 1, leader_ts: 0 }, Command::Begin(Named(first)), &mut Out::default());
        assert_eq!(ControllerMachine::restore(machine.snapshot()).image().default_partitions(), partitions);
    }
}

#[test]
fn history_is_reclaimed_by_default_in_a_new_cluster_but_not_in_an_upgraded_one() {
    let mut finalized = upgraded();
    let update = FeatureUpdate { name: STORAGE_VERSION.name.into(), level: 4, may_lower: false };
    apply(&mut finalized, Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false }));

    for (machine, expected) in [(begun(cluster(1)), "true"), (upgraded(), "false"), (begun(finalized), "false")] {
        let restored = ControllerMachine::restore(machine.snapshot());
        assert_eq!(restored.image().configs().broker_value(crate::config::RECLAIM_HISTORY, None), expected);
    }
}

#[test]
fn classic_queues_count_deliveries_by_default_only_in_a_cluster_that_was_created_below_level_7() {
    let key = crate::config::CLASSIC_DELIVERY_COUNT;
    for (level, expected) in [(6, "true"), (7, "false")] {
        let mut machine = cluster(1);
        let first = FirstLevel { level, security: Vec::new(), streams: false, configs: Default::default() };
        machine.apply(At { index: 1, term: 1, leader_ts: 0 }, Command::Begin(Named(first)), &mut Out::default());
        let update = FeatureUpdate { name: STORAGE_VERSION.name.into(), level: 7, may_lower: false };
        apply(&mut machine, Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false }));

        assert_eq!(machine.image().configs().broker_value(key, None), expected);
        assert_eq!(change(&mut machine, &ConfigResource::Cluster, key, Some("maybe")), Some(Code::InvalidConfig));
    }
}

/// A node of 0.4.0 does not know the key, and proposes a placeholder for its value.
#[test]
fn below_level_7_the_key_for_delivery_counts_is_not_checked_and_a_placeholder_has_no_effect() {
    let key = crate::config::CLASSIC_DELIVERY_COUNT;
    let mut machine = begun(cluster(1));
    for (stored, expected) in [(crate::config::HIDDEN, "true"), ("false", "false")] {
        assert_eq!(change(&mut machine, &ConfigResource::Cluster, key, Some(stored)), None);
        assert_eq!(machine.image().configs().broker_value(key, None), expected);
    }
}
