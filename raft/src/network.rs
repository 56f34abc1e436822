//! openraft's network over our `Transport`: pipelined appends on one lane, heartbeats and votes on the other.
//! Invariants: appends are handed to the transport in the order openraft makes them; after the first response that is
//! not a success the pipeline ends; every request has a deadline. Must never retry an append by itself.
//! `pacing` decides when an append is sent, and what it carries.

mod pacing;

use std::future::Future;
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

use self::pacing::{backlog, with_entries};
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
mod tests;
