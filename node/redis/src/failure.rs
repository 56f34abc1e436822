//! Why a command has no result, and the services' errors in the words that Redis clients look for.
use model::stream::{IdRejection, StreamRejection};
use node_cluster::access::Forbidden;
use node_delivery::{StreamError, Unavailability};
use node_queues::subjects::ChannelError;
use node_queues::{KeyError, TopologyFailure};

pub type Result<T> = std::result::Result<T, Failure>;

/// Redis' words at any limit of connections.
pub const NO_PLACE: &str = "max number of clients reached";
pub const WRONG_LOGIN: &str = "WRONGPASS invalid username-password pair or user is disabled.";

#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// The text of an error reply, which begins with its code. Nothing has changed, unless the text says so.
    Refused(String),
    /// As `Refused`, for a sound command that lacks a permission, disk space or room below a bound. Redis would have
    /// run it, or none of its transaction, so the later changes of a transaction do not run.
    Denied(String),
    /// Each command has its own reply to these two.
    NoKey,
    NoGroup,
    /// The reply is large, and finds no memory. Nothing is sent or changed, and the command runs again with memory.
    NoMemory,
    /// The cluster does not answer. A change may have been made.
    Unavailable(String),
    /// The client's user has all the connections that it may. The connection ends after the error.
    NoPlace,
    End(End),
}

/// Why a connection ends.
#[derive(Debug, PartialEq, Eq)]
pub enum End {
    /// The client has left, or the node stops.
    Closed,
    Failed(String),
}

impl Failure {
    pub fn err(text: impl std::fmt::Display) -> Self {
        Self::Refused(format!("ERR {text}"))
    }

    pub fn denied(text: impl std::fmt::Display) -> Self {
        Self::Denied(format!("ERR {text}"))
    }

    pub fn syntax() -> Self {
        Self::err("syntax error")
    }

    /// For a reply that is begun, which no error can follow.
    pub fn cut(why: impl std::fmt::Display) -> Self {
        Self::End(End::Failed(format!("cannot complete the reply: {why}")))
    }
}

impl From<Forbidden> for Failure {
    fn from(forbidden: Forbidden) -> Self {
        Self::Denied(format!("NOPERM {}", forbidden.with_advice()))
    }
}

impl From<ChannelError> for Failure {
    fn from(error: ChannelError) -> Self {
        match error {
            ChannelError::Forbidden(forbidden) => forbidden.into(),
            other => Self::denied(other),
        }
    }
}

impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Deleted => Self::NoKey,
            StreamError::Refused(StreamRejection::NoCursor) => Self::NoGroup,
            StreamError::Refused(StreamRejection::Exists) => {
                Self::Refused("BUSYGROUP Consumer Group name already exists".to_owned())
            }
            StreamError::Refused(StreamRejection::Id(IdRejection::NotGreater)) => {
                Self::err("The ID specified in XADD is equal or smaller than the target stream top item")
            }
            StreamError::Refused(StreamRejection::CursorFull) => Self::denied(
                "the consumer group has reached its limit of pending entries and consumers: \
                 acknowledge entries with XACK first",
            ),
            StreamError::Refused(StreamRejection::LogFull) => Self::denied(
                "the stream has reached its limit of pending entries across all consumer groups: \
                 acknowledge entries with XACK first",
            ),
            StreamError::Forbidden(forbidden) => forbidden.into(),
            // Many clients would send the command again after a closed connection, and return the second reply.
            StreamError::Unavailable(Unavailability::ResultLost) => Self::err(error),
            StreamError::Unavailable(_) => Self::Unavailable(error.to_string()),
            other => Self::denied(other),
        }
    }
}

impl From<KeyError> for Failure {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::NoStream(_) | KeyError::WrongType => Self::Refused(format!("WRONGTYPE {error}")),
            KeyError::TooLong => Self::denied(error),
            KeyError::Full => Self::Denied(format!("OOM {error}")),
            KeyError::Contended => Self::Denied(format!("TRYAGAIN {error}")),
            KeyError::Forbidden(forbidden) | KeyError::Topology(TopologyFailure::Forbidden(forbidden)) => {
                forbidden.into()
            }
            KeyError::Stream(error) => error.into(),
            KeyError::Topology(TopologyFailure::Unavailable(why)) => Self::Unavailable(why),
            KeyError::Topology(refused) => Self::denied(refused),
        }
    }
}
