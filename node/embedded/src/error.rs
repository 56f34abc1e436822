//! The errors of the library, and the outcome of a handler.

use std::fmt;

/// The result of every call that can fail.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed. A lost connection is no error: the library connects again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another process, or another `open` of this one, uses the directory.
    #[error("{0}")]
    Locked(String),
    /// The directory is damaged, unusable, of a newer release, or of another node or cluster.
    #[error("{0}")]
    Folder(String),
    /// A URL, setting, name, option or message is wrong. The same call will fail again.
    #[error("{0}")]
    Invalid(String),
    /// The queue exists with other options. The text names the first that differs.
    #[error("{0}")]
    Conflict(String),
    /// The login is wrong, a permission is missing, or a certificate is not trusted.
    #[error("{0}")]
    Refused(String),
    /// The queue of this name was deleted.
    #[error("the queue {0} does not exist any more: declare it again")]
    Missing(String),
    /// The queue stayed at its capacity. The message is not stored.
    /// A queue whose disk quota is reached also counts as full.
    #[error("the queue is full, and the message is not stored")]
    Full,
    /// No answer came in time, or the disk is full. A message may or may not be stored.
    #[error("the request is not confirmed: {0}")]
    Unconfirmed(String),
    /// The embedded node cannot start or has stopped, or `connect` reaches no node.
    #[error("{0}")]
    Failed(String),
    /// `close` was called. A message that was on its way may or may not be stored.
    #[error("this Flotilla instance is closed")]
    Closed,
}

/// What a handler returns. `Ok` acknowledges the message; an error has it retried, unless it is a [`Reject`].
pub type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// A handler's error that no retry can mend: the message goes to the dead-letter queue at once.
///
/// ```
/// use flotilla::{Message, Outcome, Reject};
///
/// fn handle(job: &Message) -> Outcome {
///     let width: u32 = job.text().map_err(Reject::new)?.parse().map_err(Reject::new)?;
///     println!("{width} pixels");
///     Ok(())
/// }
/// assert!(handle(&"wide".into()).unwrap_err().is::<Reject>());
/// ```
#[derive(Debug)]
pub struct Reject(Box<dyn std::error::Error + Send + Sync>);

impl Reject {
    /// Wraps an error or a text.
    pub fn new(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self(error.into())
    }
}

impl fmt::Display for Reject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Reject {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source()
    }
}

impl Error {
    /// A failure that a new connection may mend. Such errors are retried, and reach a caller only at a deadline.
    pub(crate) fn lost(why: impl fmt::Display) -> Self {
        Self::Unconfirmed(why.to_string())
    }

    pub(crate) fn is_lost(&self) -> bool {
        matches!(self, Self::Unconfirmed(_))
    }
}
