//! The partitions that a record with a key goes to, if its writer chooses none.

use std::ops::Range;

/// The index of the key's partition among `partitions`, as Kafka's default partitioner chooses it.
///
/// # Panics
/// If `partitions` is 0.
#[must_use]
pub fn partition_of_key(key: &[u8], partitions: usize) -> usize {
    murmur2(key) as usize % partitions
}

/// The indexes of the partitions that receive a record: the key's partition, or all of them for a tombstone of a
/// compacted topic.
///
/// A tombstone deletes its key only from its own partition, and any partition can hold the key: clients hash keys in
/// different ways, and adding partitions changes the result. A search for the key would need permission to read, and
/// would read the whole topic.
///
/// # Panics
/// If `partitions` is 0.
#[must_use]
pub fn partitions_of_record(key: &[u8], value: Option<&[u8]>, is_compacted: bool, partitions: usize) -> Range<usize> {
    if is_compacted && value.is_none() {
        return 0..partitions;
    }
    let index = partition_of_key(key, partitions);
    index..index + 1
}

/// Kafka's hash of a key (seed 0x9747b28c), without the sign.
fn murmur2(key: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ (key.len() as u32);
    let (words, rest) = key.as_chunks();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k = (k ^ (k >> 24)).wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ k;
    }
    if !rest.is_empty() {
        let tail = rest.iter().rev().fold(0, |tail, byte| tail << 8 | u32::from(*byte));
        hash = (hash ^ tail).wrapping_mul(M);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(M);
    (hash ^ (hash >> 15)) & 0x7fff_ffff
}

#[cfg(test)]
mod tests {
    use super::murmur2;

    /// Values of org.apache.kafka.common.utils.Utils.murmur2, from Kafka's UtilsTest.
    #[test]
    fn keys_hash_as_in_kafka() {
        let known: [(&str, i32); 4] = [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("abc", 479_470_107),
        ];
        for (key, hash) in known {
            assert_eq!(murmur2(key.as_bytes()), hash as u32 & 0x7fff_ffff, "{key}");
        }
    }
}
