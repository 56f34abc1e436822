//! Weighted rendezvous hashing: each binding scores a message, and the highest score wins. Adding or removing a binding
//! moves only the messages that it wins.

use super::{Destination, HashOn, Routed};

/// The highest weight. A binding key that is a weight is a whole number from 1 to this.
const WEIGHT_MAX: u32 = 1_000_000;

/// The weight that a binding key names.
pub(crate) fn weight_of(key: &str) -> Option<u32> {
    key.parse().ok().filter(|weight| (1..=WEIGHT_MAX).contains(weight))
}

/// The bytes to hash; empty if the message lacks the header or property.
pub(super) fn subject(on: &HashOn, message: &Routed<'_>) -> Vec<u8> {
    match on {
        HashOn::Key => message.keys.first().map(|key| key.as_bytes().to_vec()).unwrap_or_default(),
        HashOn::Header(name) => message.headers.get(name).map(|value| value.hashed()).unwrap_or_default(),
        HashOn::Property(name) => message.headers.property(name).unwrap_or_default().into_bytes(),
    }
}

/// FNV-1a with a finalizer, so that similar inputs get unrelated hashes.
pub(crate) fn spread_hash(parts: [&[u8]; 3]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in parts.into_iter().flatten() {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

/// Hashes a name to a number between 0 and 1, the same on every node.
pub fn share_of(name: &[u8]) -> f64 {
    (spread_hash([name, &[], &[]]) >> 11) as f64 / (1u64 << 53) as f64
}

/// The score of a destination: the logarithm of the highest of `weight` draws between 0 and 1.
pub(super) fn lot(subject: &[u8], destination: &Destination, weight: u32) -> f64 {
    let kind = matches!(destination, Destination::Exchange(_));
    let drawn = spread_hash([subject, destination.name().as_bytes(), &[u8::from(kind)]]);
    let between = ((drawn >> 11) as f64 + 1.0) / (1u64 << 53) as f64;
    between.ln() / f64::from(weight)
}
