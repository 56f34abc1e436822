//! Decides when a leader's appends go to a follower, and whether they carry the commit index.
//! Copies to learners obey the node's throttle, and committed entries wait for the catch-up window.
//! Invariant: the controller's appends wait for neither, because every node serves clients from that metadata.

use std::ops::RangeInclusive;

use futures::{Stream, StreamExt};
use model::GroupId;
use model::planted::{self, Bug};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::OwnedSemaphorePermit;

use super::Peer;
use crate::commit_notices::Run;
use crate::types::{Ballot, TypeConfig};
use crate::wire;

/// Smaller requests bypass the catch-up window: their follower has nearly caught up.
const WINDOWED_BYTES_MIN: usize = 16 << 10;

impl Peer {
    /// Whether clients wait for the follower to apply the entries of `term`. Every node serves metadata from its own
    /// replica of the controller.
    pub(super) fn has_readers(&self, term: u64) -> bool {
        self.group == GroupId::CONTROLLER || self.published.commit_notices.are_enabled(self.to.node(), term)
    }

    /// Removes the commit index from a request with new entries, unless clients wait for it or the request ends `run`.
    pub(super) fn with_commit_if_due(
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
    pub(super) fn step_bytes(&self) -> Option<usize> {
        let is_exempt = self.group == GroupId::CONTROLLER && !planted::is(Bug::MetadataThrottled);
        let is_copy = || !is_exempt && !self.published.is_voter(self.to);
        self.throttles.of(self.group).step_bytes().filter(|_| is_copy())
    }

    /// Splits the `nth` request of a stream for the throttle. The first request stays whole: it may be a probe for the
    /// follower's log end, and after a partial acknowledgement openraft would send the rest again.
    pub(super) fn steps(
        &self,
        nth: usize,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Vec<AppendEntriesRequest<TypeConfig>> {
        match self.step_bytes() {
            Some(bytes) if nth > 0 => wire::split(request, bytes),
            _ => vec![request],
        }
    }

    /// Waits for room in the node's catch-up window if the request begins with committed entries, which no client waits
    /// for. The controller bypasses the window, because every node waits for its entries.
    pub(super) async fn enter_window(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<OwnedSemaphorePermit> {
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
}

/// Drops a request without entries, unless it is the last. openraft makes one after each commit, and sending it costs
/// nearly as much as an entry. A later entry or a heartbeat carries the commit index. `has_readers` says whether
/// clients wait for the follower's apply in a term, in which case nothing is dropped.
pub(super) fn with_entries<S>(
    input: S,
    has_readers: impl Fn(u64) -> bool,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>>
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
pub(super) fn backlog(request: &AppendEntriesRequest<TypeConfig>) -> Option<RangeInclusive<u64>> {
    let first = request.entries.first()?.log_id.index;
    let committed = request.leader_commit.as_ref()?.index;
    (first <= committed).then_some(first..=committed)
}
