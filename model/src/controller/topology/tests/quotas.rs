//! The limit on the queues of a virtual host, and the queues that a disk quota applies to.
use super::*;
use crate::controller::quotas::{DiskTenants, QuotaChange, QuotaEntity};

fn limit(world: &mut World, queues: f64) -> bool {
    let change = QuotaChange::new(QuotaEntity::of_vhost("shop"), [("max-queues", Some(queues))]).unwrap();
    world.apply(Command::SetQuotas(crate::named::Named(vec![change]))) == Outcome::Each(vec![Ok(())])
}

#[test]
fn the_limit_rejects_only_new_queues_and_ends_with_its_virtual_host() {
    let mut world = World::new();
    assert!(!limit(&mut world, 1.0), "there is no such virtual host");
    world.change_in("shop", TopologyChange::AddVhost).unwrap();
    assert!(limit(&mut world, 1.0));

    world.declare_in("shop", "a", QueueSpec::default()).unwrap();
    let why = "cannot declare queue 'b': queue limit in vhost 'shop' (1) is reached".to_owned();
    assert_eq!(world.declare_in("shop", "b", QueueSpec::default()), Err(TopologyError::Precondition(why)));
    world.queue("b");

    assert!(limit(&mut world, 0.0));
    assert_eq!(world.declare_in("shop", "a", QueueSpec::default()), Ok(()));
    world.change_in("shop", TopologyChange::DropVhost).unwrap();
    assert!(world.machine.image().quotas().is_empty());
}

#[test]
fn a_queue_counts_toward_its_virtual_host_and_in_the_default_one_toward_every_prefix_of_its_name() {
    let mut world = World::new();
    world.change_in("shop", TopologyChange::AddVhost).unwrap();
    let [short, long, generated] = ["e", "eu:", "queue-"].map(QuotaEntity::of_topic_prefix);
    let shop = QuotaEntity::of_vhost("shop");
    let tenants = DiskTenants::new([&short, &long, &generated, &shop]);

    for (vhost, name, expected) in
        [("/", "eu:müller", vec![&short, &long]), ("shop", "eu:a", vec![&shop]), ("/", "us", vec![])]
    {
        world.declare_in(vhost, name, QueueSpec::default()).unwrap();
        let image = world.machine.image();
        let queue = image.topology.vhost(vhost).unwrap().queue(name).unwrap();
        let topic = image.topic_by_id(queue.topic).unwrap();
        assert_eq!(Vec::from_iter(tenants.of_topic(&image, topic)), expected, "{name}");
    }
}
