//! Names and labels of the metrics; alerts and dashboards name none that does not exist.

use std::collections::BTreeSet;

use super::*;

#[test]
fn topic_labels_are_bounded_and_freed_with_the_last_replica() {
    let metrics = Metrics::new();
    let mut replicas = Vec::new();
    for topic in 0..TOPICS_LABELLED_MAX {
        replicas.push(metrics.traffic_of(&format!("t{topic}")));
        assert_ne!(metrics.topic(&format!("t{topic}")).topic, "other");
    }
    let _unlabelled = metrics.traffic_of("one-more");
    assert_eq!(metrics.topic("one-more").topic, "other");
    assert_eq!(metrics.topic("t7").topic, "t7");

    let _second_replica = metrics.traffic_of("t7");
    drop(replicas);
    let _new = metrics.traffic_of("new");
    let page = metrics.encode();
    let shown = ["t6", "t7", "new", "other"].map(|topic| page.contains(&format!("{{topic=\"{topic}\"}}")));
    assert_eq!(shown, [false, true, true, true]);
}

#[test]
fn the_users_beyond_the_labels_share_one() {
    let metrics = Metrics::new();
    for user in (0..labels::LABELLED_MAX + 3).chain([7]) {
        metrics.traffic.users.of(&format!("u{user}")).sent_bytes.inc_by(2);
    }
    let page = metrics.encode();
    for line in ["{user=\"u7\"} 4", "{user=\"other\"} 6"] {
        assert!(page.contains(&format!("\nflotilla_user_sent_bytes_total{line}\n")), "{line} is not in {page}");
    }
}

#[test]
fn encodes_what_was_observed() {
    let metrics = Metrics::new();
    metrics.requests.get_or_create(&ApiLabel { protocol: "kafka", api: "Produce".into() }).observe(0.002);
    let orders = metrics.traffic_of("orders");
    orders.produced_bytes.inc_by(42);
    let text = metrics.encode();
    assert!(text.contains("flotilla_request_seconds_count{protocol=\"kafka\",api=\"Produce\"} 1"), "{text}");
    assert!(text.contains("flotilla_produced_bytes_total{topic=\"orders\"} 42"), "{text}");
}

#[test]
fn queues_are_written_by_name_and_reason() {
    let metrics = Metrics::new();
    let dead = ["rejected", "expired", "delivery_limit", "maxlen"].map(|reason| (reason, 2));
    let row = QueueRow { ready: 3, oldest_unacked_seconds: 1.5, redelivered: 4, dead, ..QueueRow::default() };
    metrics.queues.show([(("/".to_owned(), "orders".to_owned()), row)].into());
    metrics.queues.unroutable.inc();
    let page = metrics.encode();
    for line in [
        "queue_messages_ready{queue=\"orders\",vhost=\"/\"} 3",
        "queue_oldest_unacked_seconds{queue=\"orders\",vhost=\"/\"} 1.5",
        "queue_redelivered_total{queue=\"orders\",vhost=\"/\"} 4",
        "queue_dead_total{queue=\"orders\",vhost=\"/\",reason=\"expired\"} 2",
        "unroutable_total 1",
    ] {
        assert!(page.contains(&format!("\nflotilla_{line}\n")), "{line} is not in {page}");
    }
}

#[test]
fn the_cursors_beyond_the_labels_share_their_greatest_lag() {
    let metrics = Metrics::new();
    let row = |number: usize| {
        let label = CursorLabel { cursor: format!("c{number:03}"), topic: "t".to_owned(), partition: 1 };
        (label, CursorRow { lost: 2, lag_seconds: (number > 0).then_some(number as f64), ..CursorRow::default() })
    };
    metrics.lags.cursors.show(&(0..labels::LABELLED_MAX + 3).map(row).collect());

    let page = metrics.encode();
    let others = "{cursor=\"other\",topic=\"\",partition=\"0\"}";
    assert!(page.contains(&format!("\nflotilla_cursor_lost_total{others} 6\n")), "{page}");
    assert!(page.contains(&format!("\nflotilla_cursor_lag_seconds{others} 202.0\n")), "{page}");
    assert!(!page.contains("flotilla_cursor_lag_seconds{cursor=\"c000\""), "an unknown lag is not zero");
}

#[test]
fn a_slow_consumer_keeps_its_name_among_many() {
    let metrics = Metrics::new();
    let row = |number: usize| {
        let label = ConsumerLabel { kind: "cursor", consumer: format!("c{number:03}"), topic: "t".to_owned() };
        let lag_seconds = (number > 0).then_some(if number == 299 { 90.0 } else { 1.0 });
        (label, ConsumerRow { backlog: Some(2), members: None, lag_seconds })
    };
    metrics.lags.consumers.show((0..300).map(row).collect(), 0, 60.0);

    let page = metrics.encode();
    for line in [
        "lag_seconds{kind=\"cursor\",consumer=\"c299\",topic=\"t\"} 90.0",
        "backlog_messages{kind=\"cursor\",consumer=\"other\",topic=\"\"} 200.0",
    ] {
        assert!(page.contains(&format!("\nflotilla_consumer_{line}\n")), "{line} is not in {page}");
    }
    assert!(!page.contains("lag_seconds{kind=\"cursor\",consumer=\"c000\""), "an unknown lag is not zero");
}

#[test]
fn an_unknown_age_of_the_archive_is_not_zero_nor_the_last_one() {
    let metrics = Metrics::new();
    metrics.health.archive_age.show(Some(1_500));
    assert!(metrics.encode().contains("\nflotilla_archive_age_seconds 1.5\n"));
    metrics.health.archive_age.show(None);
    assert!(!metrics.encode().contains("\nflotilla_archive_age_seconds"));
}

/// The word at the beginning of `text`.
fn word(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default()
}

#[test]
fn alerts_and_dashboards_name_metrics_that_exist() {
    // A family without a label is not written.
    let metrics = Metrics::with_store(Arc::default());
    let (group, topic) = ("g".to_owned(), "t".to_owned());
    let api = ApiLabel { protocol: "kafka", api: "Produce".into() };
    drop((metrics.requests.get_or_create(&api), metrics.request_errors.get_or_create(&api)));
    let _replica = metrics.traffic_of("t");
    drop(metrics.lags.lost.get_or_create(&GroupTopicLabel { group: group.clone(), topic: topic.clone() }));
    let label = LagLabel { group: group.clone(), topic, partition: 0 };
    drop((metrics.lags.records.get_or_create(&label), metrics.lags.seconds.get_or_create(&label)));
    drop(metrics.lags.members.get_or_create(&ConsumerGroupLabel { group }));
    let raft = &metrics.raft;
    let first = GroupLabel { group: 0 };
    drop((raft.term.get_or_create(&first), raft.leader.get_or_create(&first), raft.is_leader.get_or_create(&first)));
    drop(raft.differences.get_or_create(&DifferenceLabel { group: 0, nodes: "1,2".to_owned() }));
    drop(metrics.connections_refused.get_or_create(&ListenerLabel { listener: "kafka" }));
    drop(metrics.health.info.get_or_create(&NodeLabel::default()));
    drop(metrics.health.days_left.get_or_create(&CertificateLabel::default()));
    drop(metrics.health.disk_quota_limit.get_or_create(&DiskQuotaLabel::default()));
    drop(metrics.health.disk_quota_used.get_or_create(&DiskQuotaLabel::default()));
    drop(metrics.health.migrations.copy_back_lag.get_or_create(&MigrationLabel::default()));
    drop(metrics.health.migrations.copy_back_topics.get_or_create(&MigrationLabel::default()));
    drop(metrics.health.refused.get_or_create(&ListenerLabel { listener: "kafka" }));
    drop(metrics.health.findings.get_or_create(&FindingLabel::default()));
    let memory = &metrics.health.memory;
    let share = MemoryShareLabel::default();
    drop((memory.capacity.get_or_create(&share), memory.used.get_or_create(&share)));
    drop(memory.holders.get_or_create(&MemoryHolderLabel::default()));
    let encoded = metrics.encode();
    let types = encoded.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let known: BTreeSet<String> = types
        .filter_map(|line| line.split_once(' '))
        .flat_map(|(name, kind)| {
            let endings: &[&str] = match kind {
                "counter" => &["_total"],
                "histogram" => &["_bucket", "_sum", "_count"],
                _ => &[""],
            };
            endings.iter().map(move |ending| format!("{name}{ending}"))
        })
        .collect();
    let deploy = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy");
    for file in ["alerts.yml", "grafana/flotilla.json"] {
        let text = std::fs::read_to_string(deploy.join(file)).expect("the file");
        let named: BTreeSet<&str> = text.match_indices("flotilla_").map(|(at, _)| word(&text[at..])).collect();
        assert!(named.len() > 5, "{file} names {named:?}");
        let missing: Vec<_> = named.iter().filter(|name| !known.contains(**name)).collect();
        assert!(missing.is_empty(), "{file} names {missing:?}, which no node has; there are {known:?}");
    }
}
