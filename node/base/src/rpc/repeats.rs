//! Says which requests a gateway may repeat if an earlier attempt may have taken effect, and which responses to such a
//! repeat it may believe.
//!
//! Invariant: a client gets the response that a single attempt would have produced, or an error that says that the
//! outcome is unknown. The matches have no wildcard, so that every new request must be classified.
use model::stream::DeleteResult;

use super::queues::Request;
use super::streams::{Call, CursorCall, Outcome};

/// The error for a client whose request cannot get its true response.
pub const OUTCOME_UNKNOWN: &str =
    "the outcome is unknown: the leader changed during the request, which may have taken effect";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// The request only reads, sets a value, or has a token or a number by which the leader recognizes it.
    Safe,
    /// The request changes nothing more when it is repeated, but its response counts what it has changed. The response
    /// is true only if the repeat has changed all of this many items, which leaves nothing for an earlier attempt.
    Counted(u64),
    /// A repeat could change more than the client has asked for.
    Never,
}

/// For a trim, whose request does not say how many records it deletes.
const UNCOUNTABLE: Repeat = Repeat::Counted(u64::MAX);

impl Repeat {
    /// Whether the response to a repeat is the true response. `None` stands for a rejection, which an earlier attempt
    /// may have caused.
    pub fn believes(self, outcome: Option<&Outcome>) -> bool {
        match (self, outcome) {
            (Self::Safe, _) => true,
            (Self::Counted(items), Some(Outcome::Changed(count))) => *count >= items,
            (Self::Counted(_), Some(Outcome::Deleted(results))) => {
                results.iter().all(|result| *result != DeleteResult::NotFound)
            }
            (Self::Counted(_) | Self::Never, _) => false,
        }
    }
}

impl Request {
    pub fn repeat(&self) -> Repeat {
        match self {
            Self::Publish(_) | Self::Append(_) | Self::Pipelined(..) | Self::Letters(_) => Repeat::Safe,
            Self::SyncConsumers { .. } | Self::Settle(_) | Self::Get { .. } => Repeat::Safe,
            Self::Deliver { .. } | Self::ReportConsumers | Self::Count | Self::Peek { .. } | Self::Load => Repeat::Safe,
            Self::Purge | Self::Seek(_) | Self::Reply(_) | Self::Mirror => Repeat::Never,
            Self::Stream(call) => call.repeat(),
        }
    }
}

impl Call {
    pub fn repeat(&self) -> Repeat {
        use Call::*;
        match self {
            Describe | Read(_) | Fetch(_) | Wait { .. } | Cursors | Usage | Totals | Lifetime(_) => Repeat::Safe,
            Search(..) | WitnessedSearch(..) | Subjects { .. } | Keyed { .. } | PlanTrim(..) => Repeat::Safe,
            Open { .. } | OpenWith { .. } | Reader(_) | Seen(_) => Repeat::Safe,
            Remove(ids) | Delete(ids, _) => Repeat::Counted(ids.len() as u64),
            Erase(records) => Repeat::Counted(records.len() as u64),
            Renew(_) => Repeat::Counted(1),
            SetLast(_) => Repeat::Counted(0),
            Trim(_) | TrimStep(_) => UNCOUNTABLE,
            Cursor(_, call) | AfterReceipts { call, .. } => repeat_of_cursor_call(call),
        }
    }
}

fn repeat_of_cursor_call(call: &CursorCall) -> Repeat {
    use CursorCall::*;
    match call {
        Describe | Consumers { .. } | Pending(_) | AwaitWakeUps { .. } | Leave { .. } => Repeat::Safe,
        Take { .. } | TakeOrWait { .. } | Pull { .. } | PullOrWait { .. } => Repeat::Safe,
        Claim { .. } | ClaimIdle { .. } | GiveBack(_) | Settle(_) | SettleGeneration { .. } | Skip(_) => Repeat::Safe,
        Seek(_) | Configure(_) | SetRules { .. } | Pause { .. } | Replace { .. } | Close { .. } => Repeat::Safe,
        Accept(ids) | AcceptAndDelete(ids, _) => Repeat::Counted(ids.len() as u64),
        AddConsumer(_) => Repeat::Counted(1),
        RemoveConsumer(_) | Revive(_) => Repeat::Never,
    }
}
