//! Manifests on generated metadata. One node plans them all, and its own metadata does not change.
mod applications;
mod generator;

use std::collections::BTreeSet;

use model::TopicId;
use model::controller::internal::CONSUMER_OFFSETS;
use model::controller::topology::{DEFAULT_VHOST, NewStream, Origin, RESERVED, TopologyChange};
use model::controller::{Command, CreateTopics, DeleteTopics, Image, NewTopic, TopicRef, TopologyCommand};
use node::handles::NodeHandles;
use node_services::manifest::{EntryKind, Manifest, apply_to_image, export_image};
use node_tools::apply::{read_manifest, to_toml};
use serde_json::json;

use self::generator::Generator;
use crate::support::node::start;

const SEEDS: u64 = 100;
const COMMANDS: usize = 150;

fn create(name: &str, id: u8) -> Command {
    let topics = vec![NewTopic::named(name, TopicId([id; 16]))];
    Command::CreateTopics(CreateTopics { topics, validate_only: false, auto: false })
}

/// What each lasting queue and stream is. Two clusters could differ in this, although their exports are equal.
fn logs_of(image: &Image) -> Vec<String> {
    let queues = image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values());
    let mut logs = Vec::new();
    for queue in queues.filter(|queue| queue.spec.exclusive.is_none() && !queue.name.starts_with(RESERVED)) {
        let queue_type = queue.spec.arguments.queue_type.as_deref().unwrap_or("classic");
        let subjects = image.streams().subject_stream(queue).map(|stream| &stream.subjects);
        logs.push(format!("{:?}", (&queue.vhost, &queue.name, queue.kind(), queue_type, queue.made_topic, subjects)));
    }
    logs
}

/// Takes the same path as `flotilla export` and `flotilla apply`, through a file.
async fn assert_round_trip(handles: &NodeHandles, source: &Image, empty: Image, case: &str) {
    let text = to_toml(&export_image(source).manifest);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), &text).unwrap();
    let manifest = read_manifest(file.path()).unwrap_or_else(|error| panic!("{case}: {error}\n{text}"));

    let (report, copy) = Box::pin(apply_to_image(handles, empty, &manifest)).await;
    assert!(report.errors.is_empty(), "{case}: {:#?}\n{text}", report.errors);
    assert!(report.message_deletions.is_empty() && report.irreversible_changes.is_empty(), "{case}: {report:#?}");
    assert_eq!(to_toml(&export_image(&copy).manifest), text, "{case}");
    assert_eq!(logs_of(&copy), logs_of(source), "{case}");

    let (report, _) = Box::pin(apply_to_image(handles, source.clone(), &manifest)).await;
    assert!(report.errors.is_empty() && report.changes.is_empty(), "{case}, applied to its source: {report:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_export_applies_to_an_empty_cluster_and_exports_the_same_again() {
    let node = start().await;
    let mut keys: BTreeSet<String> = BTreeSet::new();
    let mut kinds: BTreeSet<EntryKind> = BTreeSet::new();
    for seed in 0..SEEDS {
        let mut generator = Generator::new(seed);
        let empty = generator.image();
        for _ in 0..COMMANDS {
            generator.apply_random();
        }
        let source = generator.image();
        assert_round_trip(node.handles(), &source, empty, &format!("seed {seed}")).await;

        for (kind, entries) in export_image(&source).manifest {
            kinds.insert(kind);
            keys.extend(entries.into_iter().flat_map(|fields| fields.into_keys()));
        }
    }

    assert_eq!(kinds.len(), EntryKind::Policy as usize + 1, "a kind is never generated: {kinds:?}");
    for key in ["stream", "no_subjects", "sealed", "topic_configs", "literal_issuer", "audience", "nkey", "exchange"] {
        assert!(keys.contains(key), "{key} is never generated");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_omits_a_topic_that_an_unrelated_stream_would_take_over() {
    let change = TopologyChange::DeclareStream(NewStream::of_own_topic("a.b", TopicId([2; 16]), Origin::Redis));
    let mut generator = Generator::new(0);
    let empty = generator.image();
    generator.apply(create("a_b", 1));
    generator.apply(Command::Topology(Box::new(TopologyCommand { vhost: DEFAULT_VHOST.to_owned(), change })));
    generator.apply(Command::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Name("a_b".to_owned())] }));
    generator.apply(create("a.b", 3));

    let source = generator.image();
    assert!(export_image(&source).warnings[0].starts_with("topic \"a.b\" is not exported"));
    let node = start().await;
    assert_round_trip(node.handles(), &source, empty, "a.b").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lower_retention_of_offsets_needs_confirmation_once_there_were_groups() {
    let mut generator = Generator::new(0);
    let unused = generator.image();
    generator.apply(create(CONSUMER_OFFSETS, 1));
    let used = generator.image();

    // The default is 10,080 minutes.
    let node = start().await;
    for (image, minutes, count) in [(&used, 10_079, 1), (&used, 10_080, 0), (&used, 100_000, 0), (&unused, 60, 0)] {
        let manifest = json!({ "cluster": [{ "configs": { "offsets.retention.minutes": minutes } }] });
        let manifest: Manifest = serde_json::from_value(manifest).unwrap();
        let (report, _) = Box::pin(apply_to_image(node.handles(), image.clone(), &manifest)).await;
        let to_confirm = report.irreversible_to_confirm();
        assert!(report.errors.is_empty() && to_confirm.len() == count, "{minutes}: {report:#?}");
        assert!(to_confirm.iter().all(|change| change.contains("committed offsets")), "{to_confirm:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_with_the_key_streams_applies_to_its_cluster_without_changes() {
    let node = start().await;
    let arguments = json!({ "x-queue-type": "stream", "x-message-ttl": 60_000 });
    let manifest = json!({ "queue": [{ "name": "old", "stream": false, "arguments": arguments }] });
    let manifest: Manifest = serde_json::from_value(manifest).unwrap();
    let (_, source) = Box::pin(apply_to_image(node.handles(), Generator::new(0).image(), &manifest)).await;
    assert!(source.topology.vhost(DEFAULT_VHOST).unwrap().queue("old").unwrap().is_stream_in_name_only());
    let exported = to_toml(&export_image(&source).manifest);
    assert!(!exported.contains("streams"), "{exported}");

    // With `streams = false`, an export of 0.5.0 does not give such a queue the key `stream`.
    for enabled in [false, true] {
        let old = json!({ "cluster": [{ "streams": enabled }], "queue": [{ "name": "old", "arguments": arguments }] });
        let old: Manifest = serde_json::from_value(old).unwrap();
        let (report, after) = Box::pin(apply_to_image(node.handles(), source.clone(), &old)).await;
        assert!(report.errors.is_empty() && report.changes.is_empty(), "{report:#?}");
        assert!(report.message_deletions.is_empty() && report.irreversible_changes.is_empty(), "{report:#?}");
        assert_eq!(to_toml(&export_image(&after).manifest), exported);
    }
}
