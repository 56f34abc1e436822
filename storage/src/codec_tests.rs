//! Golden files, round trips and hostile bytes for `codec`.

use std::collections::BTreeMap;

use model::{GroupId, NodeId, ReplicaId, StoreId};
use serde::{Deserialize, Serialize};

use super::*;
use crate::golden_tests::{check, pin};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Tuple(u8, i64),
    Struct { text: String, bytes: Vec<u8> },
}

/// One of each construct our types use: a change of any encoding rule shows in its golden file.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Sample {
    numbers: (u8, u16, u32, u64, i8, i16, i32, i64, bool),
    large: [u64; 4],
    ids: (NodeId, StoreId, ReplicaId, GroupId),
    options: (Option<u32>, Option<String>),
    shapes: Vec<Shape>,
    map: BTreeMap<String, u32>,
}

fn sample() -> Sample {
    Sample {
        numbers: (1, 2, 3, 4, -1, -2, -3, -4, true),
        large: [250, 251, 65_536, u64::MAX],
        ids: (NodeId(3), StoreId(u64::MAX / 3), ReplicaId::new(NodeId(3), 2), GroupId::FIRST_PARTITION),
        options: (None, Some("some".into())),
        shapes: vec![Shape::Unit, Shape::Tuple(7, -7), Shape::Struct { text: "é".into(), bytes: vec![0, 255] }],
        map: BTreeMap::from([("a".into(), 1), ("b".into(), 300)]),
    }
}

#[test]
fn encoding_is_pinned_by_golden_files() {
    check("1/codec", |golden| pin(golden, "Sample", &sample()));
}

#[test]
fn values_round_trip() {
    assert_eq!(decode::<Sample>(&encode(&sample()), 1 << 20).unwrap(), sample());
    let long = vec![7u8; 3 << 20];
    assert_eq!(decode::<Vec<u8>>(&encode(&long), LIMIT_MAX).unwrap(), long);
}

#[test]
fn wrong_bytes_are_refused() {
    let good = encode(&sample());
    assert!(decode::<Sample>(&good, good.len() - 1).is_err(), "over the limit");
    assert!(decode::<Sample>(&[], 100).is_err(), "empty");
    assert!(decode::<Sample>(&[&[2], &good[1..]].concat(), 1 << 20).is_err(), "another version");
    assert!(decode::<Sample>(&[&good[..], &[0]].concat(), 1 << 20).is_err(), "left over");
    for cut in 0..good.len() {
        assert!(decode::<Sample>(&good[..cut], 1 << 20).is_err(), "cut at {cut}");
    }
}

#[test]
fn a_value_says_its_version() {
    let first = encode(&7u32);
    let second = encode_version(2, &"seven");
    assert_eq!([version(&first), version(&second), version(&[])], [Some(FIRST), Some(2), None]);
    assert_eq!(decode_version::<String>(2, &second, 100).unwrap(), "seven");
    let refused = decode::<String>(&second, 100).unwrap_err().to_string();
    assert!(refused.contains("version 2, this program knows 1"), "{refused}");
}

#[test]
fn a_length_field_cannot_demand_memory() {
    // Version byte, then the varint 2^62 as the length of a byte string: must be an error, not an allocation.
    let mut hostile = vec![FIRST, 253];
    hostile.extend_from_slice(&(1u64 << 62).to_le_bytes());
    assert!(decode::<Vec<u8>>(&hostile, 1 << 20).is_err());
    assert!(decode::<String>(&hostile, 1 << 20).is_err());
    assert!(decode::<Vec<Sample>>(&hostile, 1 << 20).is_err());

    for (size, memory) in [(1_024, 64 << 10), (1_025, 4 << 20), (65_536, 4 << 20), (65_537, MEMORY_MAX)] {
        let rejection = |declared: usize| {
            let mut value = encode(&declared).to_vec();
            value.resize(1 + size, 0);
            decode::<String>(&value, LIMIT_MAX).unwrap_err().to_string()
        };
        // The length field itself claims eight bytes.
        assert!(rejection(memory - 8).contains("UnexpectedEnd"), "{size} bytes may claim {memory}");
        assert!(rejection(memory - 7).contains("LimitExceeded"), "{size} bytes may claim no more than {memory}");
    }
}
