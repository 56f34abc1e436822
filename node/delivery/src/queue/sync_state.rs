//! Consumer state that a gateway remembers for the queue's next leader, in addition to `rpc::queues::ConsumerState`.
//!
//! The state travels as the only frame part of `Request::SyncConsumers` and of its response, because the encoding of
//! both messages cannot grow. `publish_trailer` uses the same encoding.
use std::collections::BTreeMap;

use bytes::Bytes;
use model::named::{Report, is_default};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A consumer's seniority in its queue. The lower the rank, the longer the consumer has waited to become the single
/// active consumer.
pub(crate) type Rank = u64;

/// The frame part of `Request::SyncConsumers`, keyed by consumer number.
pub(crate) type SyncStates = BTreeMap<u64, SyncState>;
/// The frame part of `Response::ConsumersSynced`: the rank of each reported consumer that the leader has admitted,
/// keyed by consumer number.
pub(crate) type Ranks = BTreeMap<u64, Rank>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SyncState {
    /// No leader has admitted the consumer yet.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) joins: bool,
    /// The consumer has settlements whose commit no leader has confirmed to the gateway yet.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) settles: bool,
    /// The rank that a leader has assigned to the consumer, if any.
    #[serde(rename = "place", skip_serializing_if = "is_default")]
    pub(crate) rank: Option<Rank>,
    /// A quota delays the consumer's acknowledgements, so its deliveries must not time out.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) renews: bool,
}

pub(crate) fn to_parts(value: impl Serialize) -> Vec<Bytes> {
    vec![storage::codec::encode(&Report(value))]
}

/// Decodes the first frame part. Returns `None` if the part is invalid or missing.
pub(crate) fn from_parts<T: DeserializeOwned>(parts: &[Bytes]) -> Option<T> {
    let part = parts.first()?;
    let Report(value) = storage::codec::decode(part, part.len()).ok()?;
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standings_keep_their_bytes() {
        let sync_states =
            SyncStates::from([(7, SyncState { joins: true, settles: true, rank: Some(3), renews: true })]);
        let parts = to_parts(&sync_states);
        assert!(parts[0].ends_with(br#"{"7":{"joins":true,"settles":true,"place":3,"renews":true}}"#));
        assert_eq!(from_parts(&parts), Some(sync_states));
        assert_eq!(from_parts::<SyncStates>(&[]), None);
    }
}
