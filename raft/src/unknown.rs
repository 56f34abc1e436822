//! Entries that this build does not understand. Only nodes write headers and commands, so another build wrote such an
//! entry.
//! A replica that skipped it would diverge from its peers. The replica therefore stops before the entry, deletes
//! nothing, and continues under a build that understands it.

use std::io;

use model::command::Payload;
use model::machine::DeadReason;
use model::{GroupId, Reply};
use storage::codec;

use crate::Group;
use crate::published::Published;
use crate::types::LogId;

/// An entry that a machine does not understand.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unknown {
    index: u64,
    /// Tag and versions of the entry, as far as they can be read.
    what: String,
}

impl Unknown {
    pub(crate) fn new(id: LogId, payload: &Payload, reason: &DeadReason) -> Self {
        let what = match payload.header() {
            Ok(header) => {
                let encoding = payload.body.first().and_then(|body| codec::version(body)).unwrap_or_default();
                format!("{:?}, version {}, encoding {encoding}: {reason}", header.tag, header.version)
            }
            Err(_) => reason.to_string(),
        };
        Unknown { index: id.index, what }
    }
}

impl Published {
    /// Passes the reply on, or records and logs the unknown entry.
    ///
    /// # Errors
    /// `InvalidData`, which stops the replica: no later entry may be applied.
    pub(crate) fn understood(&self, group: GroupId, reply: Result<Reply, Unknown>) -> io::Result<Reply> {
        reply.map_err(|Unknown { index, what }| {
            let words = format!(
                "flotilla {} does not understand entry {index} of group {group} ({what}): another build wrote it. Start that build or \
                 a newer one; nothing was deleted",
                env!("CARGO_PKG_VERSION")
            );
            tracing::error!(%group, index, words, "a replica stops");
            self.stop_at_unknown(&words);
            io::Error::new(io::ErrorKind::InvalidData, words)
        })
    }
}

impl Group {
    /// Describes the entry that stopped this replica, if this build does not understand one. Reopening the replica does
    /// not help.
    pub fn unknown_entry(&self) -> Option<String> {
        self.published().unknown_entry()
    }
}
