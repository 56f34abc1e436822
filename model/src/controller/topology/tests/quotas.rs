//! The limit on the queues of a virtual host.
use super::*;
use crate::controller::quotas::{QuotaChange, QuotaEntity};

fn limit(world: &mut World, queues: f64) -> bool {
    let change = QuotaChange::new(QuotaEntity::of_vhost("shop"), [("max-queues", Some(queues))]).unwrap();
    world.apply(Command::SetQuotas(crate::named::Named(vec![change]))) == Outcome::Each(vec![Ok(())])
}

#[test]
fn the_limit_refuses_only_new_queues_and_ends_with_its_virtual_host() {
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
