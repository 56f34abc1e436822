//! Changing one binding, queue or topic copies no other entry, and reports no other partition as changed.

use super::*;

const MANY: usize = 20;

/// Many queues and exchanges, and an exchange `x` with a binding to each queue.
fn crowded(kind: &str, key: fn(usize) -> String) -> World {
    let mut world = World::new();
    assert_eq!(world.exchange("x", of_kind(kind)), Ok(()));
    for number in 0..MANY {
        let name = format!("n.{number}");
        world.queue(&name);
        assert_eq!(world.exchange(&name, of_kind(kind)), Ok(()));
        assert_eq!(world.bind("x", &key(number), queue(&name)), Ok(()));
    }
    world
}

/// References to the topics, queues, exchanges and bindings of an image: a copied map adds one for each of its entries.
fn references(image: &Image) -> usize {
    let vhost = image.topology.vhost(DEFAULT_VHOST).unwrap();
    let bindings = vhost.queues.keys().flat_map(|name| vhost.bindings_to(&queue(name)));
    let counts = bindings.map(Arc::strong_count).chain(image.topics.values().map(Arc::strong_count));
    counts
        .chain(vhost.queues.values().map(Arc::strong_count))
        .chain(vhost.exchanges.values().map(Arc::strong_count))
        .sum()
}

#[track_caller]
fn assert_shares(world: &mut World, changed_topics: &[&str], change: impl FnOnce(&mut World) -> Refused) {
    let before = world.machine.image();
    let counted = references(&before);
    assert_eq!(change(world), Ok(()));
    let after = world.machine.image();
    assert_eq!(after.version, before.version + 1);
    assert_eq!(references(&before), counted, "entries that stayed were copied");
    let changed = after.changed_since(before.version).unwrap();
    assert_eq!(changed.values().map(|name| &**name).collect::<Vec<_>>(), changed_topics);
}

#[test]
fn one_change_copies_nothing_that_stays() {
    for mut world in [crowded("topic", |number| format!("a.{number}")), crowded("fanout", |_| "a.7".to_owned())] {
        let world = &mut world;
        assert_shares(world, &["new"], |world| world.declare("new", QueueSpec::default()));
        assert_shares(world, &[], |world| world.bind("x", "a.7", queue("new")));
        assert_shares(world, &[], |world| world.bind("x", "a.new", queue("new")));
        assert_shares(world, &[], |world| world.change(TopologyChange::Unbind(binding("x", "a.7", queue("n.7")))));
        assert_shares(world, &["n.8"], |world| world.delete("n.8"));
        assert_shares(world, &[], |world| world.exchange("y", of_kind("direct")));
        let before = world.machine.image();
        assert_eq!(world.bind("x", "a.7", queue("new")), Ok(()));
        assert!(Arc::ptr_eq(&before, &world.machine.image()), "a binding that exists makes no new image");
    }
}

#[test]
fn a_queue_on_an_existing_topic_changes_its_partition() {
    let mut world = World::new();
    world.topic("t", 1);
    assert_shares(&mut world, &["t"], |world| world.declare("t", QueueSpec::default()));
    assert_shares(&mut world, &["t"], |world| world.delete("t"));
}

#[test]
fn changes_that_are_forgotten_give_no_answer() {
    let mut world = World::new();
    let empty = world.machine.image().version;
    world.topic("wide", limits::JOURNAL_ENTRIES_KEPT as i32);
    let count = |machine: &ControllerMachine, version| machine.image().changed_since(version).map(|all| all.len());
    assert_eq!(count(&world.machine, empty), Some(limits::JOURNAL_ENTRIES_KEPT));
    world.queue("q");
    assert_eq!([count(&world.machine, empty), count(&world.machine, empty + 1)], [None, Some(1)]);
    let restored = ControllerMachine::restore(world.machine.snapshot());
    assert_eq!([count(&restored, empty + 1), count(&restored, empty + 2)], [None, Some(0)]);
}

#[test]
fn the_longest_chain_of_auto_delete_exchanges_goes_with_its_end() {
    let mut vhost = Vhost::default();
    for number in 1..=limits::EXCHANGES_MAX {
        let name = number.to_string();
        vhost.put_exchange(&name, ExchangeSpec { auto_delete: true, ..ExchangeSpec::default() });
        vhost.bind(&binding(&name, "", exchange(&(number - 1).to_string())));
    }
    vhost.remove(exchange("1"));
    assert!(vhost == Vhost::default());
}
