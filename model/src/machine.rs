//! The replicated machines as their host sees them: an entry and its [`At`] go in; writes, effects and a [`Reply`] come
//! out. Invariant: the same entries give the same writes, effects and replies on every replica, in every build. A
//! machine must never read a clock, a random number, the order of a HashMap, or anything outside the entry and its own
//! state.

use serde::{Deserialize, Serialize};

use crate::cursor::{CursorRejection, ackset};
use crate::{controller, coordinator, partition, stream};

pub use crate::append::{AppendError, AppendReply, TransactionRejection};
pub use crate::apply::{At, Effect};
pub use crate::partition::{DeadBatch, DeadReason, Out, Write, WriteKind};

/// The reply of any machine to the proposer of an entry. [`partition::Reply`] explains the variants of the same name;
/// of those, `None` and `Dead` serve the controller and the coordinators too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Append(Vec<AppendReply>),
    LogStart(i64),
    Controller(controller::Reply),
    Coordinator(coordinator::Reply),
    None,
    Dead(DeadReason),
    Relocated(bool),
    Cursors(Vec<Result<ackset::Reply, CursorRejection>>),
    Stream(Vec<Result<stream::Reply, stream::StreamRejection>>),
}

impl From<partition::Reply> for Reply {
    fn from(reply: partition::Reply) -> Self {
        match reply {
            partition::Reply::Append(replies) => Reply::Append(replies),
            partition::Reply::LogStart(offset) => Reply::LogStart(offset),
            partition::Reply::None => Reply::None,
            partition::Reply::Dead(reason) => Reply::Dead(reason),
            partition::Reply::Relocated(took_effect) => Reply::Relocated(took_effect),
            partition::Reply::Cursors(replies) => Reply::Cursors(replies),
            partition::Reply::Stream(replies) => Reply::Stream(replies),
        }
    }
}
