//! Which topics a declaration may take over, and which configs a protected stream accepts.

use super::*;
use crate::config::QUEUE_DECLARE;
use crate::controller::{AlterConfigs, ConfigResource};
use crate::level::Level;

fn world_at(level: Level) -> World {
    let mut world = World::new();
    let first = serde_json::json!({"level": level.number(), "security": [], "streams": true});
    let begin = Command::Begin(Named(serde_json::from_value(first).unwrap()));
    world.machine.apply(At { index: 1, term: 1, leader_ts: 0 }, begin, &mut Out::default());
    world
}

fn set_configs(topic: &str, configs: &[(&str, &str)]) -> Command {
    let configs = configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let changes = vec![(ConfigResource::Topic(topic.to_owned()), configs)];
    Command::AlterConfigs(AlterConfigs { changes, validate_only: false })
}

/// The declaration of the queue or stream `orders`, as a node proposes it.
fn declaration(world: &mut World, arguments: &[(&str, &str)]) -> TopologyCommand {
    let declared: Args = arguments.iter().map(|(name, value)| ((*name).to_owned(), ArgValue::text(value))).collect();
    let queue =
        NewQueue { name: "orders".to_owned(), spec: QueueSpec::default(), topic: world.id(), server_named: false };
    let change = if arguments.contains(&("x-queue-type", "stream")) {
        TopologyChange::DeclareStream(NewStream { queue, declared, origin: Origin::Amqp, may_take_topic: true })
    } else {
        TopologyChange::DeclareQueueAs(queue, declared)
    };
    TopologyCommand { vhost: DEFAULT_VHOST.to_owned(), change }
}

fn takeover(world: &mut World, arguments: &[(&str, &str)]) -> Takeover {
    let command = declaration(world, arguments);
    Takeover::of(&world.machine.image(), &command).expect("the topic exists")
}

#[test]
fn a_queue_takes_only_an_unused_or_a_marked_topic() {
    let mut world = world_at(Level::V8);
    world.topic("orders", 1);
    let unused = takeover(&mut world, &[]);
    assert!(unused.depends_on_records() && unused.check(false).is_ok());
    assert!(words(unused.check(true)).ends_with("virtual host, or set the topic config queue.declare.enable=true"));

    for config in [("retention.ms", "1000"), (QUEUE_DECLARE, "false")] {
        world.apply(set_configs("orders", &[config]));
        assert!(words(takeover(&mut world, &[]).check(false)).contains("has configs"));
    }
    world.apply(set_configs("orders", &[("retention.ms", "1000"), (QUEUE_DECLARE, "true")]));
    let marked = takeover(&mut world, &[]);
    assert!(!marked.depends_on_records() && marked.check(true).is_ok());
}

#[test]
fn a_stream_with_a_limit_takes_no_topic() {
    let mut world = world_at(Level::V8);
    world.topic("orders", 1);
    assert_eq!(takeover(&mut world, &[("x-queue-type", "stream")]).check(true), Ok(()));
    let limited = takeover(&mut world, &[("x-queue-type", "stream"), ("x-max-age", "7D")]);
    assert!(words(limited.check(false)).starts_with("x-max-age would have no effect"));
}

#[test]
fn a_stream_ends_compaction_only_on_a_marked_topic() {
    let mut world = world_at(Level::V8);
    world.topic("orders", 1);
    let stream = [("x-queue-type", "stream")];
    world.apply(set_configs("orders", &[("retention.ms", "1000")]));
    assert_eq!(takeover(&mut world, &stream).check(true), Ok(()));

    world.apply(set_configs("orders", &[("cleanup.policy", "compact,delete")]));
    assert!(words(takeover(&mut world, &stream).check(false)).contains("would end its compaction"));
    world.apply(set_configs("orders", &[("cleanup.policy", "compact"), (QUEUE_DECLARE, "true")]));
    assert_eq!(takeover(&mut world, &stream).check(true), Ok(()));
}

#[test]
fn a_deleted_queue_leaves_the_mark_from_level_8_on() {
    for (level, is_marked) in [(Level::V7, false), (Level::V8, true)] {
        let mut world = world_at(level);
        world.topic("orders", 1);
        world.queue("orders");
        assert_eq!(world.delete("orders"), Ok(()));
        assert_eq!(takeover(&mut world, &[]).check(true).is_ok(), is_marked);
    }
}

#[test]
fn the_mark_waits_for_the_newest_level() {
    let mut world = world_at(Level::V7);
    world.topic("orders", 1);
    world.apply(set_configs("orders", &[(QUEUE_DECLARE, "true")]));
    assert!(words(takeover(&mut world, &[]).check(true)).ends_with("`flotilla cluster features finalize`"));
}

#[test]
fn a_checked_declaration_spares_a_newer_topic_of_the_same_name() {
    let mut world = world_at(Level::V8);
    world.topic("orders", 1);
    let command = declaration(&mut world, &[]);
    let tied = takeover(&mut world, &[]).tie(command);

    world.apply(Command::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Name("orders".to_owned())] }));
    world.topic("orders", 1);
    assert_eq!(world.change(tied.change), Ok(()));
    assert!(world.vhost().queue("orders").is_none());
}

#[test]
fn deny_purge_rejects_only_the_configs_that_delete_sooner() {
    let mut world = world_at(Level::V8);
    let limits = StreamLimits { version: 1, age_ms: Some(60_000), ..StreamLimits::default() };
    let stream = SubjectStream { subjects: Vec::new(), limits, note: r#"{"config": {"deny_purge": true}}"#.to_owned() };
    let put = PutStream { name: "audit".to_owned(), topic: world.id(), stream };
    assert_eq!(world.change(TopologyChange::PutStream(Named(put))), Ok(()));
    let accepts = |world: &World, configs: &[(&str, &str)]| {
        check_retention(&world.machine.image(), &set_configs("audit", configs)).is_ok()
    };

    assert!(accepts(&world, &[]) && accepts(&world, &[("retention.ms", "60000")]));
    assert!(!accepts(&world, &[("retention.ms", "59999")]) && !accepts(&world, &[("retention.bytes", "1000000")]));

    world.apply(set_configs("audit", &[("cleanup.policy", "compact"), ("retention.ms", "1")]));
    assert!(!accepts(&world, &[("cleanup.policy", "delete"), ("retention.ms", "1")]));
}
