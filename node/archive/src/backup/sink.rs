//! Where the frames of a copy go: into a backup's directory, or into a point of the archive, which has earlier frames.
//! Invariant: a group's pieces arrive in order and without a gap, and those that last come before those that do not.

use std::collections::BTreeMap;

use bytes::Bytes;
use model::GroupId;
use serde::{Deserialize, Serialize};

use super::directory::{BackupDirectory, BackupFile, Error, PartWriter};

/// How far a sink holds a group. It counts applied entries only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub index: u64,
    /// Of a partition's whole log up to `index`, or of the state of the controller or a shard.
    pub digest: u64,
}

/// One or more whole frames of a group.
#[derive(Clone, Debug)]
pub struct Piece {
    pub group: GroupId,
    pub frames: Bytes,
    /// The group begins anew with this piece. Otherwise the piece follows what the sink has of the group.
    pub replaces: bool,
    /// Later copies build on this piece. Otherwise it belongs to this copy alone, and replaces nothing for later ones.
    pub is_lasting: bool,
}

/// Takes the pieces of one copy. Those of different groups may alternate.
pub trait Sink: Send {
    type Error: std::error::Error + Send;

    /// [`super::CopiedGroup::held`] of each group after the last copy.
    fn held(&self) -> BTreeMap<GroupId, Held>;

    /// Rejects a copy before its first piece if logs of `_bytes` in total cannot fit.
    fn check_size(&self, _bytes: u64) -> Result<(), Self::Error> {
        Ok(())
    }

    /// The future is dropped only if the whole copy ends with an error.
    fn write(&mut self, piece: Piece) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// The group gets no more pieces, unless it is discarded.
    fn finish(&mut self, _group: GroupId, _name: &str) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Forgets the pieces of `group` that this copy has written, if there are any.
    fn discard(&mut self, group: GroupId) -> Result<(), Self::Error>;
}

/// Fills a backup's directory. It blocks its thread, so it serves commands and no node.
pub struct DirectorySink<'a> {
    directory: &'a BackupDirectory,
    open: BTreeMap<GroupId, PartWriter>,
    pub parts: BTreeMap<GroupId, BackupFile>,
}

impl<'a> DirectorySink<'a> {
    pub fn new(directory: &'a BackupDirectory) -> Self {
        Self { directory, open: BTreeMap::new(), parts: BTreeMap::new() }
    }
}

impl Sink for DirectorySink<'_> {
    type Error = Error;

    fn held(&self) -> BTreeMap<GroupId, Held> {
        BTreeMap::new()
    }

    async fn write(&mut self, piece: Piece) -> Result<(), Error> {
        let mut file = match self.open.remove(&piece.group) {
            Some(file) => file,
            None => self.directory.write_part(piece.group)?,
        };
        file.write(&piece.frames)?;
        self.open.insert(piece.group, file);
        Ok(())
    }

    fn finish(&mut self, group: GroupId, name: &str) -> Result<(), Error> {
        if let Some(file) = self.open.remove(&group) {
            self.parts.insert(group, file.finish(name)?);
        }
        Ok(())
    }

    fn discard(&mut self, group: GroupId) -> Result<(), Error> {
        self.open.remove(&group);
        self.parts.remove(&group);
        self.directory.discard_part(group)
    }
}
