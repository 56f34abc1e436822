//! Tells a proposer that its proposal is in the leader's log, before it is committed.
//!
//! openraft can reject one proposal and accept the next, for example if a heartbeat renews the lease between them. A
//! proposer that pipelines must therefore wait until each proposal is accepted or has failed.

use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use model::command::Payload;
use tokio::task::unconstrained;

use super::{Group, Proposed, refused};
use crate::ProposeError;

/// Like [`Group::propose`], but appends all payloads or none. The future calls `on_accepted` once they are in the
/// leader's log, which takes no round trip. It never does so for a rejected proposal.
pub fn propose_in_order(
    group: &Group,
    payloads: Vec<Payload>,
    on_accepted: impl FnOnce() + Send + 'static,
) -> BoxFuture<'static, Vec<Result<Proposed, ProposeError>>> {
    let count = payloads.len();
    if let Some(rejection) = payloads.iter().find_map(|payload| group.inner.host.gate.check(payload).err()) {
        return refused(count, rejection.into());
    }
    let must_wake = !group.sleep_state().note_proposal() && group.inner.status.borrow().is_leader;
    let proposal = if must_wake { Either::Left(payloads) } else { Either::Right(group.propose_now(payloads)) };

    let group = group.clone();
    async move {
        let mut decided = match proposal {
            Either::Left(payloads) => match group.wake().await {
                Ok(()) => group.propose_now(payloads),
                Err(error) => return vec![Err(error); count],
            },
            Either::Right(decided) => decided,
        };
        // openraft handles requests in order, so it has sent any rejection before it responds to this request.
        let is_running = group.raft().with_raft_state(|_| ()).await.is_ok();
        // An undecided proposal must not keep the replica running.
        drop(group);

        let early = unconstrained(&mut decided).now_or_never();
        let has_failed = early.as_ref().is_some_and(|results| results.iter().any(Result::is_err));
        if is_running && !has_failed {
            on_accepted();
        }
        match early {
            Some(results) => results,
            None => decided.await,
        }
    }
    .boxed()
}
