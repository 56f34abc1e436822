//! Why an archive cannot be written or read. No text holds a part of a key or of the data.

use std::path::PathBuf;

use super::names::PointName;
use crate::backup;
use crate::seams::ObjectError;

#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error(transparent)]
    Store(#[from] ObjectError),
    /// Of the folder that `fetch` writes.
    #[error(transparent)]
    Folder(#[from] backup::Error),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Choice(#[from] ChoiceError),
    #[error("the place lacks the archive's marker: mount it, or run `flotilla archive on` again if it is new")]
    Unmarked,
    /// `fetch` and `verify` look for the newest `intact` point.
    #[error("the archive is damaged: {object} {fault}{}", advice(.intact.as_deref()))]
    Damaged { object: String, fault: String, intact: Option<Box<PointName>> },
    /// Every object is as it was written, so hashes cannot tell which earlier point would do.
    #[error("the point's copy of {name} cannot be replayed: {error}")]
    Unreplayable { name: String, error: std::io::Error },
    #[error("a newer Flotilla wrote {object}, in format {format}: read it with that version or a later one")]
    Newer { object: String, format: u8 },
    #[error("the cluster is too large for one point of an archive")]
    TooLarge,
}

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("the key file {} cannot be read: {error}", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error("a key file needs 32 to 65536 bytes: make one with `openssl rand -base64 32`")]
    Length,
    #[error("this build cannot encrypt, since it lacks the feature `tls`")]
    NotBuilt,
    #[error("{0} is encrypted: give its key with --key-file or archive.key_file")]
    Needed(String),
    #[error("{0} is encrypted with another key: check --key-file or archive.key_file")]
    Wrong(String),
    #[error("{0} is not encrypted, so the key cannot vouch for it: leave out the key if you trust the place")]
    Unsealed(String),
}

/// The archive lacks what was asked for.
#[derive(Debug, thiserror::Error)]
pub enum ChoiceError {
    #[error("the place holds no point of an archive")]
    Empty,
    #[error("the place holds the archives of these clusters, so choose one with --cluster: {}", .0.join(", "))]
    Clusters(Vec<String>),
    #[error("the archive has no point that early: its first is of {:.3}", .0.time())]
    TooEarly(Box<PointName>),
    #[error("the archive has only partial points up to that time: --partial takes one")]
    OnlyPartial,
    #[error("the point has no topic or stream {0}: choose an earlier point with --at if it was deleted")]
    NoTopic(String),
}

impl FormatError {
    pub(super) fn damaged(object: &(impl ToString + ?Sized), fault: &str) -> Self {
        Self::Damaged { object: object.to_string(), fault: fault.to_owned(), intact: None }
    }
}

pub(super) const MISSING: &str = "is missing";
pub(super) const CHANGED: &str = "was changed or cut off";

fn advice(intact: Option<&PointName>) -> String {
    intact
        .map_or_else(String::new, |point| format!("\nthe newest intact point is {point}: use --at {:.3}", point.time()))
}
