//! Errors of the AMQP codec. All but `Encode` are the peer's fault and close its connection.

use super::ReplyCode;

/// Result of everything that reads or writes AMQP bytes.
pub type Result<T> = std::result::Result<T, Error>;

/// Why bytes are not AMQP, or why something cannot be written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The connection does not begin with the header of AMQP 0-9-1. Answer with [`super::frame::PROTOCOL_HEADER`] and
    /// close.
    #[error("expected the AMQP 0-9-1 protocol header, got {received:02x?}")]
    ProtocolHeader {
        /// The first bytes, padded with zeros. In the log they reveal TLS, HTTP or AMQP 1.0.
        received: [u8; 8],
    },
    /// A received or outgoing frame exceeds the negotiated size. For a received frame nothing is allocated.
    #[error("frame of {bytes} bytes exceeds the limit of {max}")]
    FrameTooLarge {
        /// The whole frame.
        bytes: u64,
        max: usize,
    },
    /// The framing is invalid.
    #[error("invalid frame: {problem} ({byte})")]
    Frame {
        problem: &'static str,
        /// The offending byte.
        byte: u8,
    },
    /// A well-formed frame that is not allowed in this place.
    #[error("unexpected frame: {0}")]
    Unexpected(&'static str),
    /// No method has these numbers.
    #[error("unknown method {class}.{method}")]
    UnknownMethod { class: u16, method: u16 },
    /// The payload does not follow its description: too short, too long, a bad length, an unknown tag, too deep.
    #[error("cannot decode {what}: {problem} ({remaining} bytes remaining)")]
    Malformed {
        /// The field being read.
        what: &'static str,
        problem: &'static str,
        /// Bytes that were left, for finding the place.
        remaining: usize,
    },
    /// A value has no form on the wire: a short string above 255 bytes, a table too deep. A bug of the caller, or input
    /// of another protocol that the caller must check.
    #[error("encoding failed: {0}")]
    Encode(&'static str),
}

impl Error {
    /// The reply code for connection.close. After [`Error::ProtocolHeader`] send no close: the peer could not read it.
    #[must_use]
    pub const fn reply_code(&self) -> ReplyCode {
        match self {
            Self::ProtocolHeader { .. } | Self::FrameTooLarge { .. } | Self::Frame { .. } | Self::Malformed { .. } => {
                ReplyCode::FrameError
            }
            Self::Unexpected(_) => ReplyCode::UnexpectedFrame,
            Self::UnknownMethod { .. } => ReplyCode::CommandInvalid,
            Self::Encode(_) => ReplyCode::InternalError,
        }
    }
}
