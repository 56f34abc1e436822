//! Limits and the rate of mutations through the services that enforce them, on one real node in paused time.
use std::time::Duration;

use futures::FutureExt;
use model::TopicId;
use model::controller::quotas::{QuotaChange, QuotaEntity};
use model::controller::topology::QueueSpec;
use model::controller::{Command, CreateTopics, NewTopic};
use node_base::metrics::ListenerLabel;
use node_base::platform::Stream;
use node_cluster::LimitReached;
use node_cluster::access::{Caller, Permit, Principal, Rate};
use node_services::handles::NodeHandles;
use storage::engine::sim::SimDisk;
use tokio::time::Instant;

use super::tests::{serving, settle};

async fn set(handles: &NodeHandles, entity: QuotaEntity, key: &str, value: f64) {
    let change = QuotaChange::new(entity, [(key, Some(value))]).unwrap();
    handles.cluster.settings().change_quota(&Caller::owner(), change).await.unwrap();
    settle().await;
}

fn user(name: &str) -> Caller {
    Caller::owner().as_principal(Principal::Configured(name.to_owned()))
}

#[tokio::test(start_paused = true)]
async fn connections_and_channels_count_until_they_end() {
    let node = serving(SimDisk::new(1)).await;
    let handles = node.handles();
    let connect =
        || handles.cluster.connections().register(ListenerLabel { listener: "amqp" }, &mut Stream::pair().0).0;
    let (first, second) = (connect(), connect());
    first.note_login(&user("ann"), "/").unwrap();
    set(handles, QuotaEntity::of_user("ann"), "max-connections", 1.0).await;
    set(handles, QuotaEntity::of_user("ann"), "max-channels", 1.0).await;
    set(handles, QuotaEntity::of_vhost("/"), "max-connections", 1.0).await;

    assert!(matches!(second.note_login(&user("ann"), ""), Err(LimitReached::UserConnections { limit: 1, .. })));
    assert!(matches!(second.note_login(&user("bob"), "/"), Err(LimitReached::VhostConnections { limit: 1, .. })));
    assert_eq!(first.note_login(&user("ann"), "/"), Ok(()), "it has a place");
    assert_eq!(connect().note_login(&Caller::owner(), "/"), Ok(()));

    let channel = first.list_channel(&user("ann"), 1).unwrap();
    assert!(first.list_channel(&user("ann"), 2).is_err());
    drop(channel);
    assert!(first.list_channel(&user("ann"), 2).is_ok());
    drop(first);
    assert_eq!(second.note_login(&user("ann"), "/"), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn each_partition_counts_and_declaring_what_exists_costs_nothing() {
    let node = serving(SimDisk::new(1)).await;
    let (handles, ann) = (node.handles(), user("ann"));
    let declare = async |name: &str| {
        let start = Instant::now();
        handles.queues.topology().declare_queue(&ann, "/", name, QueueSpec::default()).await.unwrap();
        start.elapsed()
    };
    declare("known").await;
    set(handles, QuotaEntity::of_user("ann"), "controller_mutation_rate", 0.1).await;

    let topic = |partitions| NewTopic { partitions, ..NewTopic::named("wide", TopicId([9; 16])) };
    handles.cluster.topics().create(&ann, topic(i32::MAX), false).await.unwrap_err();
    handles.cluster.topics().create(&ann, topic(3), false).await.unwrap();
    assert!(declare("known").await < Duration::from_secs(5));
    assert!((25..=31).contains(&declare("new").await.as_secs()));
}

#[tokio::test(start_paused = true)]
async fn partitions_count_also_if_their_client_does_not_wait_for_them() {
    let node = serving(SimDisk::new(1)).await;
    let (handles, ann, bob) = (node.handles(), user("ann"), user("bob"));
    for name in ["ann", "bob"] {
        set(handles, QuotaEntity::of_user(name), "controller_mutation_rate", 0.001).await;
    }

    let topics = vec![NewTopic { partitions: 3, ..NewTopic::named("wide", TopicId([9; 16])) }];
    let create = Command::CreateTopics(CreateTopics { topics, validate_only: false, auto: false });
    assert!(handles.cluster.metadata().control_throttled(&ann, Permit::node(create)).now_or_never().is_none());
    handles.cluster.topics().auto_create(&bob, "used", &handles.cluster.topics().auto_create_meter());
    settle().await;
    let owed = |caller: &Caller| handles.access.throttle_of(caller).debt(Rate::Mutate).as_secs().div_ceil(1_000);
    assert_eq!([owed(&ann), owed(&bob)], [3, 1]);
}
