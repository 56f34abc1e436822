//! Entries that this build does not understand. Only nodes write headers and commands, so another build wrote such an
//! entry.
//! A replica that skipped it would diverge from its peers. The replica therefore stops before the entry, deletes
//! nothing, and continues under a build that understands it.

use model::command::Payload;
use model::machine::DeadReason;
use storage::codec;

use crate::types::LogId;

/// An entry that a machine does not understand.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unknown {
    pub(crate) index: u64,
    /// Tag and versions of the entry, as far as they can be read.
    pub(crate) what: String,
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
