//! The outcome of a request: a response, or an error that closes the connection.
use futures::future::BoxFuture;
use node_cluster::LimitReached;
use node_cluster::access::AccessError;

use super::response::Response;

/// Why a connection is closed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The frame is not a Kafka request of a supported version.
    #[error(transparent)]
    Wire(#[from] wire::Error),
    /// The socket failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A transfer took longer than a live peer needs.
    #[error("the client is too slow: a transfer of {bytes} bytes timed out")]
    Slow { bytes: usize },
    #[error("timed out waiting for a request from the client")]
    Idle,
    /// The protocol has no response that could carry this error.
    #[error("{0}")]
    Refused(&'static str),
    /// The client may not be served.
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Limit(#[from] LimitReached),
    #[error("a Produce request timed out while it was throttled by a quota")]
    Throttled,
}

impl Error {
    /// Whether the client would fare no better on a new connection.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Wire(_) | Self::Refused(_) => true,
            Self::Access(rejection) => *rejection != AccessError::Unsure,
            Self::Io(_) | Self::Slow { .. } | Self::Idle | Self::Limit(_) | Self::Throttled => false,
        }
    }
}

/// A pending response; `None` for acks=0.
pub type Answer = BoxFuture<'static, Result<Option<Response>, Error>>;
