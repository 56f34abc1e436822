//! The log of Redis' strings: who finds it, and what replaces it.

use super::*;
use crate::controller::image::Configs;
use crate::controller::internal::STRINGS_TOPIC;
use crate::controller::{AlterReplicas, ConfigResource, Placing, ReplicaChange, Snapshot, Wanted};
use crate::ids::PartitionIndex;
use crate::stream::StreamLimits;

impl World {
    fn put_strings(&mut self, topic: TopicId, limits: StreamLimits, replaces: Option<(TopicId, u64)>) -> Refused {
        self.change(TopologyChange::PutStrings(Named(PutStrings { topic, limits, configs: Configs::new(), replaces })))
    }

    fn strings(&self) -> Option<TopicId> {
        self.machine.image().streams().strings().map(|log| log.topic)
    }
}

fn limits_of(version: u64, is_sealed: bool) -> StreamLimits {
    StreamLimits { version, is_sealed, ..StreamLimits::default() }
}

fn with_strings() -> (World, TopicId) {
    let mut world = World::new();
    let log = world.id();
    assert_eq!(world.put_strings(log, limits_of(1, false), None), Ok(()));
    (world, log)
}

#[test]
fn no_name_and_no_id_of_a_client_reaches_the_log() {
    let (mut world, log) = with_strings();
    world.queue(STRINGS_TOPIC);
    assert_ne!(world.topic_of(STRINGS_TOPIC), STRINGS_TOPIC);
    assert_eq!(world.delete(STRINGS_TOPIC), Ok(()));
    assert!(matches!(world.topic(STRINGS_TOPIC, 1), Outcome::Created(made) if made[0].is_err()));

    let topics = vec![TopicRef::Name(STRINGS_TOPIC.to_owned()), TopicRef::Id(log)];
    let deleted = world.apply(Command::DeleteTopics(DeleteTopics { topics }));
    assert!(matches!(deleted, Outcome::Deleted(each) if each.iter().all(Result::is_err)));

    let image = world.machine.image();
    assert!(image.configs().configs_of(&ConfigResource::Topic(STRINGS_TOPIC.to_owned())).is_err());
    assert_eq!(image.visible_topics().count(), 0);
    assert_eq!(world.strings(), Some(log));
}

#[test]
fn a_snapshot_keeps_the_log_with_its_limits() {
    let (world, _) = with_strings();
    let image = ControllerMachine::restore(world.machine.snapshot()).image();
    let log = image.streams().strings().expect("restored");
    assert_eq!(Some(log), world.machine.image().streams().strings());
    assert_eq!(log.kind(), LogKind::RedisStrings);
    assert_eq!(image.streams().subject_stream(log).map(|rules| rules.limits), Some(limits_of(1, false)));
}

#[test]
fn only_a_log_that_is_still_sealed_is_replaced() {
    let (mut world, old) = with_strings();
    let new = world.id();
    assert_eq!(world.put_strings(old, limits_of(1, false), None), Ok(()), "a resend");
    assert!(world.put_strings(new, limits_of(1, false), None).is_err(), "a second first writer");
    assert!(world.put_strings(new, limits_of(1, false), Some((old, 1))).is_err());

    for (version, is_sealed) in [(2, true), (3, false), (4, true)] {
        assert_eq!(world.put_strings(old, limits_of(version, is_sealed), None), Ok(()));
    }
    assert!(world.put_strings(new, limits_of(1, false), Some((old, 2))).is_err(), "it was open in between");
    assert_eq!(world.strings(), Some(old));

    assert_eq!(world.put_strings(new, limits_of(1, false), Some((old, 4))), Ok(()));
    assert!(world.put_strings(old, limits_of(5, false), None).is_err(), "a late lifting of the seal");
    assert_eq!(world.strings(), Some(new));
    assert!(world.machine.image().queue_of_topic(old).is_none());
}

#[test]
fn the_log_gains_replicas_with_the_cluster() {
    let (world, _) = with_strings();
    let alone = [(NodeId(1), StoreId(1))].into();
    let snapshot = world.machine.snapshot().transplant("new".to_owned(), &alone, &Default::default()).unwrap();
    let nodes = world.machine.snapshot().nodes;
    let mut world = World { machine: ControllerMachine::restore(Snapshot { nodes, ..snapshot }), ..world };

    let moves = world.machine.image().thin_shards(&Terms::default());
    assert_eq!(Vec::from_iter(moves.iter().map(|one| (&*one.topic, one.to.len()))), [(STRINGS_TOPIC, 3)]);

    let to = Wanted::On(moves[0].to.clone());
    let changes = vec![ReplicaChange { topic: STRINGS_TOPIC.to_owned(), index: PartitionIndex(0), revision: None, to }];
    let what = Placing::AlterReplicas(AlterReplicas { changes, may_change_count: true });
    assert_eq!(world.apply(Command::Place { terms: Terms::default(), what }), Outcome::Each(vec![Ok(())]));
}
