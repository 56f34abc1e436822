//! Members of a share group through the methods of their service, on one real node in paused time.
use std::collections::BTreeMap;
use std::time::Duration;

use model::TopicId;
use model::controller::{Command as Control, ConfigResource, CreateTopics, NewTopic};
use model::coordinator::share::{ReadTopic, ShareChange};
use model::coordinator::{Beaten, Code, Who};
use node_cluster::access::{Caller, GroupName, Permit};
use node_groups::{CoordinatorError, ShareGroupError, ShareHeartbeat};
use node_services::handles::NodeHandles;
use storage::engine::sim::SimDisk;
use tokio::time::{sleep, timeout};

use super::tests::{WAIT_TIMEOUT, serving, start_on, use_until_it_serves};

const GROUP: &str = "workers";
const TOPIC: TopicId = TopicId([7; 16]);

async fn heartbeat(handles: &NodeHandles, member: &str, epoch: i32) -> Result<Beaten, ShareGroupError> {
    let who = Who { group: GROUP.to_owned(), member: member.to_owned(), instance: None, generation: epoch };
    let names = (epoch == 0).then(|| vec!["orders".to_owned()]);
    let heartbeat = ShareHeartbeat { who, client_id: String::new(), client_host: String::new(), names };
    handles.groups.share_heartbeat(Permit::node(heartbeat)).await
}

async fn members(handles: &NodeHandles) -> Vec<String> {
    let group = Permit::node(GroupName(GROUP));
    handles
        .groups
        .describe_share_group(group, |group| group.membership.members.keys().cloned().collect())
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn members_follow_a_later_topic_and_expire_by_the_session_of_their_share_group() {
    let node = start_on(SimDisk::new(1)).await;
    let handles = node.handles();
    timeout(WAIT_TIMEOUT, use_until_it_serves(handles)).await.unwrap();
    let session = BTreeMap::from([("share.session.timeout.ms".to_owned(), "20000".to_owned())]);
    let configured = ConfigResource::Group(GROUP.to_owned());
    handles.cluster.settings().change_configs(&Caller::owner(), configured, session, Vec::new(), false).await.unwrap();
    handles.groups.coordinator(GROUP).await.unwrap();

    heartbeat(handles, "silent", 0).await.unwrap();
    let joined = heartbeat(handles, "busy", 0).await.unwrap();
    assert_eq!(joined.assigned.map(|topic_partitions| topic_partitions.len()), Some(0));
    let topics = vec![NewTopic { partitions: 4, ..NewTopic::named("orders", TOPIC) }];
    let create = Control::CreateTopics(CreateTopics { topics, validate_only: false, auto: false });
    handles.cluster.metadata().control(Permit::node(create)).await.unwrap();

    sleep(Duration::from_secs(15)).await;
    let shared = heartbeat(handles, "busy", joined.epoch).await.unwrap();
    assert_eq!(shared.assigned.map(|topic_partitions| topic_partitions.len()), Some(4), "both read each partition");
    sleep(Duration::from_secs(15)).await;
    assert_eq!(members(handles).await, ["busy"]);
    let all = heartbeat(handles, "busy", shared.epoch).await.unwrap();
    assert_eq!(all.assigned.map(|topic_partitions| topic_partitions.len()), Some(4));

    let record = ShareChange::RecordTopic(ReadTopic { id: TOPIC, partitions: 4 });
    let recorded = handles.groups.change_share_group(GROUP, record).await.unwrap();
    assert_eq!(handles.groups.share_group(GROUP).await, Ok(Some(recorded)));
    let rejection = ShareGroupError::Coordinator(CoordinatorError::Refused(Code::NonEmptyGroup));
    assert_eq!(handles.groups.change_share_group(GROUP, ShareChange::ForgetTopic(TOPIC)).await, Err(rejection));
}

#[tokio::test(start_paused = true)]
async fn the_next_coordinator_expires_a_member_that_it_never_heard_from() {
    let disk = SimDisk::new(1);
    let node = serving(disk.clone()).await;
    node.handles().groups.coordinator(GROUP).await.unwrap();
    heartbeat(node.handles(), "lost", 0).await.unwrap();
    node.stop().await;

    let node = serving(disk).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(members(node.handles()).await, ["lost"]);
    sleep(Duration::from_secs(50)).await;
    assert!(members(node.handles()).await.is_empty());
    node.stop().await;
}
