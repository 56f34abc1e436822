//! Sends appends through a transport that responds only when the test says so.

use std::collections::VecDeque;
use std::sync::Mutex;

use futures::stream;
use model::NodeId;
use model::command::Payload;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::advance;

use super::*;
use crate::Frame;
use crate::machine::Machine;
use crate::published::State;
use crate::types::{Data, Entry, EntryPayload};
use crate::window::WINDOW_BYTES;

/// A transport that holds each request until the test answers it.
#[derive(Default)]
struct Slow(Mutex<VecDeque<(GroupId, oneshot::Sender<Frame>)>>);

impl Transport for Slow {
    fn call(&self, _: NodeId, _: Lane, group: GroupId, _: Frame) -> BoxFuture<'static, Result<Frame, TransportError>> {
        let (answer, answered) = oneshot::channel();
        self.0.lock().unwrap().push_back((group, answer));
        async { Ok(answered.await.unwrap()) }.boxed()
    }
}

impl Slow {
    /// The groups whose requests wait for a response.
    fn in_flight(&self) -> Vec<u32> {
        self.0.lock().unwrap().iter().map(|(group, _)| group.0).collect()
    }

    fn answer_first(&self) {
        let (_, answer) = self.0.lock().unwrap().pop_front().unwrap();
        answer.send(Answer::Appended.to_frame()).unwrap();
    }
}

/// The client of `group` for node 2.
fn peer(transport: &Arc<Slow>, windows: &Arc<Windows>, group: GroupId) -> Peer {
    let published = Arc::new(Published::new(State::new(Machine::Partition(Box::default())), watch::channel(()).1));
    let sleep_state = Arc::new(SleepState::new(group, Arc::default()));
    let transport = transport.clone();
    let windows = windows.clone();
    let throttles = Arc::new(Throttles::new(0));
    let replica = |node| ReplicaId::new(NodeId(node), 1);
    let log_ends = Arc::new(LogEnds::new(|| false));
    let network =
        Network { transport, group, replica: replica(1), published, sleep_state, throttles, windows, log_ends };
    network.peer(replica(2), Lane::Append)
}

/// Sends requests, each with an entry of `bytes` bytes.
async fn send(peer: &mut Peer, bytes: usize, committed: u64, requests: u64) -> BoxStream<'_, AppendResult> {
    let requests = (1..=requests).map(move |previous| {
        let mut request = request(previous, true, committed);
        request.entries[0].payload = EntryPayload::Normal(Data(Payload::append(0, vec![vec![0; bytes].into()])));
        request
    });
    peer.stream_append(stream::iter(requests), RPCOption::new(Duration::ZERO)).await.unwrap()
}

fn at(index: u64) -> LogId {
    LogId::from(Position { term: 7, index })
}

/// A request with an entry after `previous`, or none.
fn request(previous: u64, has_entry: bool, committed: u64) -> AppendEntriesRequest<TypeConfig> {
    let leader = Ballot { term: 7, replica: ReplicaId::new(model::NodeId(1), 1), committed: true };
    let entries = has_entry.then(|| Entry { log_id: at(previous + 1), payload: EntryPayload::Blank });
    AppendEntriesRequest {
        vote: Vote::from(leader),
        prev_log_id: Some(at(previous)),
        entries: entries.into_iter().collect(),
        leader_commit: Some(at(committed)),
    }
}

fn seen(request: Option<AppendEntriesRequest<TypeConfig>>) -> Option<(usize, u64)> {
    request.and_then(|request| Some((request.entries.len(), request.leader_commit?.index)))
}

#[tokio::test(start_paused = true)]
async fn a_throttle_delays_copies_but_not_the_metadata() {
    for (group, requests) in [(GroupId(1024), 1), (GroupId::CONTROLLER, 3)] {
        let transport = Arc::<Slow>::default();
        let mut peer = peer(&transport, &Arc::default(), group);
        peer.to = ReplicaId::new(NodeId(2), 2); // not a founder, and so a learner
        peer.throttles.configured.limit(1);
        let mut answers = send(&mut peer, 1_000, 0, 3).await;
        assert!(tokio::time::timeout(Duration::from_millis(100), answers.next()).await.is_err());
        assert_eq!(transport.in_flight().len(), requests, "{group:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_index_goes_with_the_next_entries_or_at_the_end() {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let mut sent = Box::pin(with_entries(stream::poll_fn(move |context| receiver.poll_recv(context)), |_| false));
    let send = |request| sender.send(request).unwrap();
    send(request(4, true, 4));
    assert_eq!(seen(sent.next().await), Some((1, 4)));
    send(request(5, false, 5));
    assert!(sent.next().now_or_never().is_none(), "nothing to go with yet");
    send(request(5, true, 5));
    assert_eq!(seen(sent.next().await), Some((1, 5)));
    send(request(6, false, 6));
    drop(sender);
    assert_eq!(seen(sent.next().await), Some((0, 6)), "a heartbeat or a probe is the last of its stream");
    assert!(sent.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_consumers_in_this_term_learns_of_a_commit_at_once() {
    for (node, term, requests) in [(2, 7, 1), (2, 6, 0), (3, 7, 0)] {
        let transport = Arc::<Slow>::default();
        let mut peer = peer(&transport, &Arc::default(), GroupId(1));
        peer.published.commit_notices.enable(NodeId(node), term);
        let input = stream::iter([request(5, false, 5)]).chain(stream::pending());
        let mut answers = peer.stream_append(input, RPCOption::new(Duration::ZERO)).await.unwrap();
        assert!(answers.next().now_or_never().is_none());
        assert_eq!(transport.in_flight().len(), requests);
    }
}

#[tokio::test(start_paused = true)]
async fn only_new_entries_for_a_follower_without_readers_go_without_the_commit_index() {
    let keeps_commit = |group: GroupId, has_consumers: bool, next: AppendEntriesRequest<TypeConfig>| {
        let peer = peer(&Arc::default(), &Arc::default(), group);
        if has_consumers {
            peer.published.commit_notices.enable(NodeId(2), 7);
        }
        let mut run = Run::new();
        assert!(peer.with_commit_if_due(request(4, true, 4), &mut run).leader_commit.is_some());
        peer.with_commit_if_due(next, &mut run).leader_commit.is_some()
    };
    assert!(!keeps_commit(GroupId(1), false, request(5, true, 5)));
    assert!(keeps_commit(GroupId(1), true, request(5, true, 5)));
    assert!(keeps_commit(GroupId::CONTROLLER, false, request(5, true, 5)));
    assert!(keeps_commit(GroupId(1), false, request(5, false, 5)), "a heartbeat");
    assert!(keeps_commit(GroupId(1), false, request(5, true, 9)), "the follower is catching up");
}

#[tokio::test(start_paused = true)]
async fn committed_entries_wait_for_the_window_and_new_entries_do_not() {
    let transport = Arc::<Slow>::default();
    let windows = Arc::default();
    let mut peers = [GroupId::CONTROLLER, GroupId(1), GroupId(2), GroupId(3), GroupId(4)]
        .map(|group| peer(&transport, &windows, group));
    let [controller, one, other, live, even] = &mut peers;
    let mut one = send(one, WINDOW_BYTES, 9, 3).await;
    let mut other = send(other, WINDOW_BYTES, 9, 1).await;
    for turn in [1, 1, 2] {
        for _once_answered_once_sent in 0..2 {
            let _ = (one.next().now_or_never(), other.next().now_or_never());
        }
        assert_eq!(transport.in_flight(), [turn]);
        transport.answer_first();
    }
    let mut live = send(live, WINDOW_BYTES, 1, 2).await;
    let mut even = send(even, 1_000, 9, 1).await;
    let mut controller = send(controller, WINDOW_BYTES, 9, 1).await;
    let _ = (live.next().now_or_never(), even.next().now_or_never(), controller.next().now_or_never());
    assert_eq!(transport.in_flight(), [3, 3, 4, GroupId::CONTROLLER.0]);
}

#[tokio::test(start_paused = true)]
async fn a_lost_heartbeat_times_out_before_the_lease_expires() {
    let transport = Arc::<Slow>::default();
    let peer = Peer { appends: Lane::Control, ..peer(&transport, &Arc::default(), GroupId(1)) };
    let lease_left = crate::settings::ELECTION_MAX - crate::settings::HEARTBEAT;
    let response = tokio::time::timeout(lease_left, peer.append(request(1, false, 1))).await;
    assert!(matches!(response, Ok(Err(RPCError::Timeout(_)))));
}

#[tokio::test(start_paused = true)]
async fn the_timeout_of_an_append_allows_for_the_bytes_in_flight() {
    let transport = Arc::<Slow>::default();
    let windows = Arc::default();
    let mut importer = peer(&transport, &windows, GroupId(1));
    let other = peer(&transport, &windows, GroupId(2));
    let small = || tokio::time::timeout(Duration::from_secs(60), other.append(request(1, true, 1)));

    let mut large = send(&mut importer, 15_000_000, 1, 1).await;
    assert!(large.next().now_or_never().is_none());
    assert!(small().await.is_err(), "an append behind the large one keeps waiting");
    assert!(large.next().now_or_never().is_none());

    drop(large);
    assert!(matches!(small().await, Ok(Err(RPCError::Timeout(_)))));
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_is_not_sent_the_same_again() {
    let transport = Arc::<Slow>::default();
    let windows = Arc::default();
    let mut peer = peer(&transport, &windows, GroupId(1));
    let mut answers = send(&mut peer, 1, 1, 1).await;
    assert!(answers.next().now_or_never().is_none());
    advance(Duration::from_secs(6)).await;
    assert!(answers.next().now_or_never().is_none(), "its connection would have ended if it were dead");
    transport.answer_first();
    assert!(matches!(answers.next().await, Some(Ok(Ok(Some(last)))) if last == at(2)));
}
