//! openraft's network over our `Transport`: pipelined appends on one lane, heartbeats and votes on the other.
//! Invariants: appends are handed to the transport in the order openraft makes them; after the first response that is
//! not a success the pipeline ends; every request has a deadline. Must never retry an append by itself.

use std::future::Future;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use model::planted::{self, Bug};
use model::{GroupId, ReplicaId};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::sync::OwnedSemaphorePermit;

use crate::commit_notices::Run;
use crate::log_ends::LogEnds;
use crate::published::Published;
use crate::settings::{
    FRAMES_IN_FLIGHT, HEARTBEAT_TIMEOUT, SNAPSHOT_BYTES_PER_SECOND_MIN, SNAPSHOT_DEADLINE, TRANSFER_STEP_TIMEOUT,
};
use crate::sleep::state::SleepState;
use crate::throttle::Throttles;
use crate::types::{Ballot, LogId, Position, SetMembers, Snapshot, TypeConfig, Vote};
use crate::window::{Window, Windows};
use crate::wire::{self, Answer, Call, Candidacy, Rejection, Request};
use crate::{Lane, Transport, TransportError};

/// Pause before a vote request is repeated to a node that has not opened the group yet. The founders of a group never
/// open it at quite the same time.
const NOT_OPEN_PAUSE: Duration = Duration::from_millis(25);
/// Smaller requests bypass the catch-up window: their follower has nearly caught up.
const WINDOWED_BYTES_MIN: usize = 16 << 10;

type RpcError = RPCError<TypeConfig>;
type AppendResult = Result<openraft::raft::AppendResult<TypeConfig>, RpcError>;

/// Makes the connections of one replica of one group.
pub(crate) struct Network {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) published: Arc<Published>,
    pub(crate) sleep_state: Arc<SleepState>,
    pub(crate) throttles: Arc<Throttles>,
    pub(crate) windows: Arc<Windows>,
    pub(crate) log_ends: Arc<LogEnds>,
}

/// The client for one other replica.
#[derive(Clone)]
pub(crate) struct Peer {
    transport: Arc<dyn Transport>,
    group: GroupId,
    from: ReplicaId,
    to: ReplicaId,
    appends: Lane,
    published: Arc<Published>,
    sleep_state: Arc<SleepState>,
    throttles: Arc<Throttles>,
    window: Window,
    log_ends: Arc<LogEnds>,
}

impl Network {
    fn peer(&self, to: ReplicaId, appends: Lane) -> Peer {
        Peer {
            transport: self.transport.clone(),
            group: self.group,
            from: self.replica,
            to,
            appends,
            published: self.published.clone(),
            sleep_state: self.sleep_state.clone(),
            throttles: self.throttles.clone(),
            window: self.windows.of(to.node()),
            log_ends: self.log_ends.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: ReplicaId, (): &()) -> Peer {
        self.peer(target, Lane::Append)
    }

    /// A heartbeat names an entry that the follower has acknowledged, so it may overtake appends.
    async fn new_heartbeat_client(&mut self, target: ReplicaId, (): &()) -> Peer {
        self.peer(target, Lane::Control)
    }
}

impl Peer {
    /// Hands the request to the transport during the call. The future waits for the response, which may be a rejection.
    fn send(
        &self,
        lane: Lane,
        action: RPCTypes,
        deadline: Duration,
        call: Call,
        body: Vec<Bytes>,
    ) -> impl Future<Output = Result<Answer, RpcError>> + Send + 'static {
        let from = self.from;
        let to = self.to;
        let frame = Request { from, to, call }.to_frame(body);
        let answer = self.transport.call(to.node(), lane, self.group, frame);
        async move {
            let frame = match tokio::time::timeout(deadline, answer).await {
                Ok(frame) => frame.map_err(|error| match error {
                    TransportError::Unreachable { .. } => RPCError::Unreachable(Unreachable::new(&error)),
                    TransportError::Broken { .. } => RPCError::Network(NetworkError::new(&error)),
                })?,
                Err(_) => return Err(RPCError::Timeout(Timeout { action, id: from, target: to, timeout: deadline })),
            };
            Answer::from_frame(&frame).map_err(|error| RPCError::Network(NetworkError::new(&error)))
        }
    }

    fn append(&self, request: AppendEntriesRequest<TypeConfig>) -> impl Future<Output = AppendResult> + Send + 'static {
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let rejection = backlog(&request).map(|backlog| (self.published.clone(), backlog));
        let to = self.to;
        let log_ends = self.log_ends.clone();
        let in_flight = (self.appends == Lane::Append).then(|| self.window.begin_append(wire::entry_bytes(&request)));
        let (head, body) = wire::append(request, self.published.digest(), !self.sleep_state.is_awake());
        let timeout = in_flight.as_ref().map_or(HEARTBEAT_TIMEOUT, |append| append.timeout);
        let sent = self.send(self.appends, RPCTypes::AppendEntries, timeout, Call::Append(head), body);
        async move {
            let _until_answered = in_flight;
            let answer = match sent.await {
                Err(_) if planted::is(Bug::CommitWithoutQuorum) => Answer::Appended,
                answer => answer?,
            };
            if answer == Answer::Refused(Rejection::Stopped)
                && let Some((published, backlog)) = rejection
            {
                published.rejected.lock().insert(to, backlog);
            }
            match (answer, previous) {
                (Answer::Appended, _) => Ok(Ok(last)),
                (Answer::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: log_ends.hint(to) })),
                (Answer::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote.into()))),
                (other, _) => Err(unexpected(&other)),
            }
        }
    }

    /// Whether clients wait for the follower to apply the entries of `term`. Every node serves metadata from its own
    /// replica of the controller.
    fn has_readers(&self, term: u64) -> bool {
        self.group == GroupId::CONTROLLER || self.published.commit_notices.are_enabled(self.to.node(), term)
    }

    /// Removes the commit index from a request with new entries, unless clients wait for it or the request ends `run`.
    fn with_commit_if_due(
        &self,
        mut request: AppendEntriesRequest<TypeConfig>,
        run: &mut Run,
    ) -> AppendEntriesRequest<TypeConfig> {
        let has_new_entries = !request.entries.is_empty() && backlog(&request).is_none();
        let ends_run = run.ends_with(wire::entry_bytes(&request));
        if has_new_entries && !ends_run && !self.has_readers(Ballot::from(&request.vote).term) {
            request.leader_commit = None;
        }
        request
    }

    /// The size limit of a request to a throttled learner; `None` for a voter, or without a throttle. The controller's
    /// learners are exempt, because their nodes serve clients from that metadata.
    fn step_bytes(&self) -> Option<usize> {
        let is_copy = || self.group != GroupId::CONTROLLER && !self.published.is_voter(self.to);
        self.throttles.of(self.group).step_bytes().filter(|_| is_copy())
    }

    /// Splits the `nth` request of a stream for the throttle. The first request stays whole: it may be a probe for the
    /// follower's log end, and after a partial acknowledgement openraft would send the rest again.
    fn steps(&self, nth: usize, request: AppendEntriesRequest<TypeConfig>) -> Vec<AppendEntriesRequest<TypeConfig>> {
        match self.step_bytes() {
            Some(bytes) if nth > 0 => wire::split(request, bytes),
            _ => vec![request],
        }
    }

    /// Waits for room in the node's catch-up window if the request begins with committed entries, which no client waits
    /// for. The controller bypasses the window, because every node waits for its entries.
    async fn enter_window(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<OwnedSemaphorePermit> {
        let bytes = wire::entry_bytes(request);
        let is_late = request.prev_log_id < request.leader_commit && bytes >= WINDOWED_BYTES_MIN;
        if !is_late || self.group == GroupId::CONTROLLER {
            return None;
        }

        let rejected = self.published.rejected.lock().get(&self.to).map(|backlog| *backlog.start());
        if request.entries.first().is_some_and(|first| Some(first.log_id.index) == rejected) {
            self.window.retries.pass(bytes).await;
        }
        self.window.enter(bytes).await
    }

    async fn ask_vote(&self, call: Call, timeout: Duration) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let until = tokio::time::Instant::now() + timeout;
        loop {
            let left = until.saturating_duration_since(tokio::time::Instant::now());
            match self.send(Lane::Control, RPCTypes::Vote, left, call.clone(), Vec::new()).await? {
                Answer::Vote { vote, granted, last } => {
                    let last = last.map(LogId::from);
                    if let Some(last) = last {
                        self.log_ends.record(self.to, last);
                    }
                    return Ok(VoteResponse::new(Vote::from(vote), last, granted));
                }
                Answer::Refused(Rejection::NotOpen) if left > NOT_OPEN_PAUSE => {
                    tokio::time::sleep(NOT_OPEN_PAUSE).await;
                }
                other => return Err(unexpected(&other)),
            }
        }
    }
}

/// Drops a request without entries, unless it is the last. openraft makes one after each commit, and sending it costs
/// nearly as much as an entry. A later entry or a heartbeat carries the commit index. `has_readers` says whether
/// clients wait for the follower's apply in a term, in which case nothing is dropped.
fn with_entries<S>(input: S, has_readers: impl Fn(u64) -> bool) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    futures::stream::unfold((input.fuse(), has_readers), |(mut input, has_readers)| async move {
        let mut request = input.next().await?;
        while request.entries.is_empty()
            && !has_readers(Ballot::from(&request.vote).term)
            && let Some(next) = input.next().await
        {
            request = next;
        }
        Some((request, (input, has_readers)))
    })
}

/// The indexes from the request's first entry to the commit index. `None` unless that entry is committed.
fn backlog(request: &AppendEntriesRequest<TypeConfig>) -> Option<RangeInclusive<u64>> {
    let first = request.entries.first()?.log_id.index;
    let committed = request.leader_commit.as_ref()?.index;
    (first <= committed).then_some(first..=committed)
}

fn unexpected(answer: &Answer) -> RpcError {
    match answer {
        Answer::Refused(rejection) => RPCError::Unreachable(Unreachable::new(rejection)),
        other => RPCError::Network(NetworkError::from_string(format!("unexpected response type: {other:?}"))),
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Bytes;

    async fn append_entries(&mut self, request: AppendEntriesRequest<TypeConfig>, _option: RPCOption) -> AppendResult {
        self.append(request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        if self.appends == Lane::Control && self.sleep_state.local_responses.take(self.to.node()) {
            let responses = input.take(1).map(|heartbeat| -> AppendResult { Ok(Ok(heartbeat.prev_log_id)) });
            return ready(Ok(responses.boxed())).boxed();
        }

        let input = with_entries(input, |term| self.has_readers(term));
        let steps = input.enumerate().flat_map(|(nth, request)| futures::stream::iter(self.steps(nth, request)));
        let paced = steps.then(|request| async {
            if self.step_bytes().is_some() {
                self.throttles.of(self.group).pass(wire::entry_bytes(&request)).await;
            }
            (self.enter_window(&request).await, request)
        });
        let sent = paced
            .scan(Run::new(), |run, (room, request)| ready(Some((room, self.with_commit_if_due(request, run)))))
            .map(|(room, request)| self.append(request).inspect(move |_answer| drop(room)));
        let answers = sent.buffered(FRAMES_IN_FLIGHT).flat_map(|answer| {
            // openraft does not purge entries that a stream still has to send. Ending the stream lets the purge run,
            // and the follower gets a checkpoint.
            let is_overdue = matches!(&answer, Ok(Ok(matched)) if self.published.is_overdue(matched.as_ref()));
            let end =
                is_overdue.then(|| Err(RPCError::Network(NetworkError::from_string("interrupted to purge the log"))));
            futures::stream::iter(std::iter::once(answer).chain(end))
        });
        let answers = answers.boxed();
        let until_failure = futures::stream::unfold(Some(answers), |answers| async move {
            let mut answers = answers?;
            let answer = answers.next().await?;
            let goes_on = matches!(answer, Ok(Ok(_)));
            Some((answer, goes_on.then_some(answers)))
        });
        ready(Ok(until_failure.boxed())).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let candidacy = Candidacy::from(&request);
        if !candidacy.transfer {
            return self.ask_vote(Call::Vote(candidacy), option.hard_ttl()).await;
        }

        self.sleep_state.transfer.note_step(self.from.node(), candidacy.candidate.term);
        self.ask_vote(Call::Vote(candidacy), TRANSFER_STEP_TIMEOUT).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        if self.sleep_state.is_abstaining() {
            return Err(RPCError::Network(NetworkError::from_string("the replica has resigned")));
        }
        self.ask_vote(Call::PreVote(Candidacy::from(&request)), option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let call = Call::Snapshot {
            leader: Ballot::from(&vote),
            last: snapshot.meta.last_log_id.as_ref().map(Position::from),
            members: SetMembers::from(&snapshot.meta.last_membership),
        };
        let seconds = snapshot.snapshot.len() as u64 / SNAPSHOT_BYTES_PER_SECOND_MIN;
        let deadline = SNAPSHOT_DEADLINE + Duration::from_secs(seconds);
        let answer = self.send(Lane::Snapshot, RPCTypes::InstallSnapshot, deadline, call, vec![snapshot.snapshot]);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            answer = answer => match answer {
                Ok(Answer::Snapshot(vote)) => Ok(SnapshotResponse::new(vote.into())),
                Ok(other) => Err(streaming(unexpected(&other))),
                Err(error) => Err(streaming(error)),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let call = Call::Transfer {
            leader: Ballot::from(request.from_leader()),
            target: *request.to_node_id(),
            last: request.last_log_id().map(Position::from),
        };
        match self.send(Lane::Control, RPCTypes::TransferLeader, option.hard_ttl(), call, Vec::new()).await? {
            Answer::Transferred => Ok(Ok(())),
            Answer::NotTransferred(reason) => {
                tracing::info!(group = %self.group, to = %self.to, reason, "the leadership transfer failed");
                Ok(Err(TransferLeaderError::LogNotFlushed { expected: request.last_log_id().copied(), actual: None }))
            }
            other => Err(unexpected(&other)),
        }
    }
}

fn streaming(error: RpcError) -> StreamingError<TypeConfig> {
    match error {
        RPCError::Timeout(error) => StreamingError::Timeout(error),
        RPCError::Unreachable(error) => StreamingError::Unreachable(error),
        RPCError::Network(error) => StreamingError::Network(error),
        RPCError::RemoteError(error) => match error.source {},
    }
}

#[cfg(test)]
mod tests {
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
        fn call(
            &self,
            _: NodeId,
            _: Lane,
            group: GroupId,
            _: Frame,
        ) -> BoxFuture<'static, Result<Frame, TransportError>> {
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
}
