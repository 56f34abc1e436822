//! What the caller of a copy learns: its progress, what it shows, or why it has failed. Plain data.

use std::collections::{BTreeMap, BTreeSet};

use model::GroupId;

use super::directory::LeftOut;
use super::sink::Held;

/// The cluster at one moment, as the sink now has it.
#[derive(Clone, Debug, Default)]
pub struct Copied {
    pub cluster_id: String,
    /// The moment, in milliseconds since 1970.
    pub wall_ms: i64,
    /// Every group that the copy has frames of, new or earlier ones. The sink's other groups have ended.
    pub groups: BTreeMap<GroupId, CopiedGroup>,
    /// As in [`super::Manifest`], like the fields below.
    pub deleted: BTreeSet<GroupId>,
    pub left_out: BTreeMap<GroupId, LeftOut>,
    pub lacks_security: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedGroup {
    /// Topic and partition, for people.
    pub name: String,
    /// What the next copy builds on; `None` if the sink has no lasting piece of the group.
    pub held: Option<Held>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyEvent {
    /// The moment is not taken yet. The text is a line for people.
    Waiting(String),
    /// The moment is taken, and about so many bytes follow.
    Began { bytes: u64 },
    /// The sink has taken so many more bytes.
    Advanced { bytes: u64 },
    /// The topic of this partition was deleted before the partition was copied.
    Deleted { name: String },
    /// The moment is lost for this reason, and all pieces are discarded.
    BeginsAgain(String),
}

pub type OnEvent<'a> = &'a (dyn Fn(CopyEvent) + Sync);

/// `E` is the error of the sink. `silent` is [`super::Look::silent`].
#[derive(Debug, thiserror::Error)]
pub enum CopyError<E> {
    /// The nodes cannot be found.
    #[error("{0}")]
    Survey(String),
    /// Only a partial copy is possible.
    #[error("{words}")]
    Obstructed { words: String, silent: String },
    /// The nodes have given no moment. A failed pause costs clients most, so a caller that repeats backs off.
    #[error("{words}")]
    Pause { words: String, silent: String },
    /// No replica could deliver a group, at any of several moments.
    #[error("{0}")]
    Lost(String),
    /// What the sink holds is no past of this cluster. Only a sink that holds nothing gets further.
    #[error("the log of {0} has diverged from the previous backup: the data directories were rolled back")]
    Diverged(String),
    /// The nodes cannot afford the copy.
    #[error("{0}")]
    Stopped(String),
    #[error("interrupted")]
    Interrupted,
    #[error(transparent)]
    Sink(E),
}
