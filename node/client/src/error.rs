//! The client's errors, and which of them are retriable.

use std::io;

use wire::kafka::ErrorCode;

/// One failed request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection was refused, its TLS handshake was rejected, or the name does not resolve.
    #[error("cannot connect to {address}: {cause}{}", connect_hint(.cause))]
    Connect { address: String, cause: io::Error },
    /// The connection ended before the answer came.
    #[error("{address} closed the connection")]
    Disconnected { address: String },
    /// Bytes that are not the protocol, or a request that cannot be encoded.
    #[error("protocol error: {0}")]
    Wire(#[from] wire::Error),
    /// Client and server have no version of the request in common.
    #[error("the server does not support {0}")]
    Unsupported(&'static str),
    /// The server rejected the request.
    #[error("{code}{}", explained(*.code, .message.as_deref()))]
    Code {
        /// Kafka's code.
        code: ErrorCode,
        /// The server's error message, if any.
        message: Option<String>,
    },
    #[error("the request timed out")]
    Timeout,
    #[error("a partition has no leader")]
    NoLeader,
    /// The topic does not exist.
    #[error("there is no topic \"{0}\"")]
    UnknownTopic(String),
    /// An empty list of addresses.
    #[error("no bootstrap address was given")]
    NoBootstrap,
    /// A batch that came from the cluster or cannot be built.
    #[error("invalid record batch: {0}")]
    Batch(#[from] wire::kafka::BatchError),
}

/// What to say after a code. Many of Kafka's answers have no field for a message.
fn explained(code: ErrorCode, message: Option<&str>) -> String {
    use ErrorCode::{ClusterAuthorizationFailed, GroupAuthorizationFailed, TopicAuthorizationFailed};
    match (message, code) {
        (Some(message), _) => format!(": {message}"),
        (None, TopicAuthorizationFailed | GroupAuthorizationFailed | ClusterAuthorizationFailed) => {
            ": permission denied; in Flotilla, an administrator can list the missing permissions with \
             `flotilla acl missing`"
                .to_owned()
        }
        (None, _) => String::new(),
    }
}

/// Whether a node has answered, and one side has rejected the other.
fn is_final(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied)
}

/// What to say after the cause of a failed connection.
pub fn connect_hint(cause: &io::Error) -> &'static str {
    if is_final(cause) { "" } else { " (is a node running?)" }
}

impl Error {
    /// The error of a response's code, `None` for success.
    pub fn from_code(code: ErrorCode) -> Option<Self> {
        (code != ErrorCode::None).then_some(Self::Code { code, message: None })
    }

    /// Checks an error code from the wire.
    pub fn check(code: i16) -> Result<(), Self> {
        Self::check_with(code, None)
    }

    /// Like [`Self::check`], with the server's error message.
    pub fn check_with(code: i16, message: Option<&str>) -> Result<(), Self> {
        let code = ErrorCode::from_i16(code).unwrap_or(ErrorCode::UnknownServerError);
        if code == ErrorCode::None { Ok(()) } else { Err(Self::Code { code, message: message.map(str::to_owned) }) }
    }

    /// Whether the same request may succeed later.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Connect { cause, .. } => !is_final(cause),
            Self::Disconnected { .. } | Self::Timeout | Self::NoLeader => true,
            Self::Code { code, .. } => matches!(
                code,
                ErrorCode::UnknownTopicOrPartition
                    | ErrorCode::LeaderNotAvailable
                    | ErrorCode::NotLeaderOrFollower
                    | ErrorCode::RequestTimedOut
                    | ErrorCode::BrokerNotAvailable
                    | ErrorCode::NotController
                    | ErrorCode::FencedLeaderEpoch
                    | ErrorCode::UnknownLeaderEpoch
                    | ErrorCode::OffsetNotAvailable
                    | ErrorCode::NotEnoughReplicas
                    | ErrorCode::NotEnoughReplicasAfterAppend
                    | ErrorCode::KafkaStorageError
                    | ErrorCode::CoordinatorNotAvailable
                    | ErrorCode::CoordinatorLoadInProgress
                    | ErrorCode::NotCoordinator
                    | ErrorCode::ThrottlingQuotaExceeded
            ),
            _ => false,
        }
    }
}
