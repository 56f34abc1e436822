//! Which topics can become Redis streams.

use super::*;
use crate::controller::image::Configs;
use crate::controller::{AlterConfigs, ConfigResource, FeatureUpdate, STORAGE_VERSION, UpdateFeatures};
use crate::level::Level;

fn at_level(level: Level) -> World {
    let mut world = World::new();
    let update = FeatureUpdate { name: STORAGE_VERSION.name.into(), level: level.number(), may_lower: false };
    let upgrade = Command::Upgrade(UpdateFeatures { updates: vec![update], validate_only: false });
    let reply = world.machine.apply(At { index: 1, term: 1, leader_ts: 0 }, upgrade, &mut Out::default());
    assert_eq!(reply.outcome, Outcome::Each(vec![Ok(())]));
    world
}

fn create(world: &mut World, name: &str, partitions: i32, auto: bool) -> TopicId {
    let id = world.id();
    let topics = vec![NewTopic { partitions, ..NewTopic::named(name, id) }];
    world.apply(Command::CreateTopics(CreateTopics { topics, validate_only: false, auto }));
    id
}

fn kind_after_adoption(world: &mut World, id: TopicId) -> LogKind {
    assert_eq!(world.change(TopologyChange::AdoptAsRedisStream(id)), Ok(()));
    let image = world.machine.image();
    image.kind_of(image.topic_by_id(id).expect("the topic stays"))
}

fn records(world: &World) -> usize {
    world.machine.image().settings.sections.auto_created_topics.len()
}

#[test]
fn an_automatic_topic_becomes_the_stream_that_redis_would_have_created() {
    let mut world = at_level(Level::V8);
    let id = create(&mut world, "adopted", 1, true);
    world.machine = ControllerMachine::restore(world.machine.snapshot());
    for _ in 0..2 {
        assert_eq!(kind_after_adoption(&mut world, id), LogKind::RedisStream);
    }
    assert_eq!(records(&world), 0);

    let new = NewStream::of_own_topic("created", world.id(), Origin::Redis);
    assert_eq!(world.change(TopologyChange::DeclareStream(new)), Ok(()));
    let image = world.machine.image();
    let [adopted, created] = ["adopted", "created"].map(|name| {
        let topic = image.topic(name).unwrap();
        let stream = image.queue_of_topic(topic.id).unwrap();
        (topic.configs.clone(), stream.spec.clone(), stream.made_topic)
    });
    assert_eq!(adopted, created);
}

#[test]
fn a_topic_that_is_created_explicitly_or_in_use_keeps_its_kind() {
    let mut world = at_level(Level::V8);
    let explicit = create(&mut world, "explicit", 1, false);
    create(&mut world, "explicit", 1, true);
    let wide = create(&mut world, "wide", 2, true);
    let configured = create(&mut world, "configured", 1, true);
    let configs = Configs::from([("retention.ms".to_owned(), "1000".to_owned())]);
    let changes = vec![(ConfigResource::Topic("configured".to_owned()), configs)];
    world.apply(Command::AlterConfigs(AlterConfigs { changes, validate_only: false }));
    for id in [explicit, wide, configured] {
        assert_eq!(kind_after_adoption(&mut world, id), LogKind::Topic);
    }

    let jobs = create(&mut world, "jobs", 1, true);
    world.queue("jobs");
    assert_eq!(kind_after_adoption(&mut world, jobs), LogKind::Queue);

    let topics = vec![TopicRef::Id(configured), TopicRef::Id(jobs)];
    world.apply(Command::DeleteTopics(DeleteTopics { topics }));
    assert_eq!(records(&world), 0);
}

#[test]
fn nothing_is_recorded_that_the_previous_release_could_not_read() {
    let mut world = at_level(Level::V7);
    let id = create(&mut world, "orders", 1, true);
    assert!(world.machine.image().topic_by_id(id).is_some());
    assert_eq!(records(&world), 0);
}
