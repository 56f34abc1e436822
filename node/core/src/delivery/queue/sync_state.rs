//! What a gateway remembers of its consumers for the queue's next leader. It travels as the only part of
//! `Request::SyncConsumers` and of its response; a released build ignores that part, and sends none.
//! The floors of resent records travel in the same way, as a part behind the batches of `Request::Append`.
use std::collections::BTreeMap;

use bytes::Bytes;
use model::named::{Report, is_default};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A consumer's position among those of its queue: the lower, the longer it has waited to be the active one.
pub(crate) type Rank = u64;

/// The part of the request, by the consumer's number.
pub(crate) type SyncStates = BTreeMap<u64, SyncState>;
/// The part of the response: the consumers of the request that the leader has admitted.
pub(crate) type Ranks = BTreeMap<u64, Rank>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SyncState {
    /// No leader has admitted the consumer yet.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) joins: bool,
    /// The consumer has settled messages, and the gateway has not heard of the commit.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) settles: bool,
    /// The place that a leader gave the consumer.
    #[serde(rename = "place", skip_serializing_if = "is_default")]
    pub(crate) rank: Option<Rank>,
    /// A quota delays the consumer's answers, so its deliveries must not time out.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) renews: bool,
}

pub(crate) fn to_parts(value: impl Serialize) -> Vec<Bytes> {
    vec![storage::codec::encode(&Report(value))]
}

/// `None` if the sender is a released build.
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
