//! Requests between nodes: each way to fail has an error of its own, whichever node is asked.
use model::{GroupId, NodeId};
use node::base::PeerCallError;
use node::peer::rejection::RemoteError;
use node::platform::formats::{Formats, HELLO};
use node::rpc::requests::{Quorum, Sizes, State};

use crate::cluster::world::{World, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn a_rejection_keeps_its_type_from_this_node_and_from_another() {
    let nodes = World::new(3, 3).found().await;
    let handles = nodes[0].handles();
    let unknown = GroupId(u32::MAX);

    for node in [NodeId(1), NodeId(2)] {
        eventually("a connection", || node == handles.node_id() || handles.groups.is_connected(node)).await;
        assert_eq!(
            handles.call_node(node, Quorum { group: unknown }).await,
            Err(PeerCallError::Refused(RemoteError::NotLeader))
        );
    }
    assert_eq!(handles.call_leader(unknown, Quorum { group: unknown }).await, Err(PeerCallError::NoLeader));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_build_differs_from_a_node_that_is_down() {
    let mut world = World::new(3, 3);
    // The previous release supports every request, so the nodes negotiate a format that lacks one.
    let formats = Formats { oldest: HELLO, ..Formats::OURS };
    world.formats.extend([(1, formats), (2, formats), (3, Formats { newest: HELLO, ..formats })]);
    let mut nodes = world.found().await;
    let older = nodes.remove(2);
    let handles = nodes[0].handles();
    eventually("a connection", || handles.groups.is_connected(NodeId(3))).await;

    assert_eq!(handles.call_node(NodeId(3), State {}).await, Err(PeerCallError::OlderBuild(NodeId(3))));
    assert_eq!(handles.call_node(NodeId(3), Sizes {}).await, Ok(Vec::new()));

    older.kill().await;
    eventually("no connection", || !handles.groups.is_connected(NodeId(3))).await;
    assert_eq!(handles.call_node(NodeId(3), State {}).await, Err(PeerCallError::Unreachable(NodeId(3))));
}
