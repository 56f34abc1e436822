//! Values with field names (`model::named`) as `codec` writes them: golden bytes, growth, and hostile bytes.

use std::collections::BTreeMap;

use model::NodeId;
use model::named::{Named, Report, is_default};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::golden_tests::{check, pin};
use crate::{Error, codec};

/// One of each construct that a named type may use. `Limits` stands for a nested type in two builds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Change<Limits> {
    Clear,
    Set { name: String, key: Vec<u8>, numbers: (i64, u128), note: Option<String>, limits: BTreeMap<NodeId, Limits> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Older {
    bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Newer {
    bytes: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    rate: u32,
}

fn sample<Limits>(limits: Limits) -> Change<Limits> {
    Change::Set {
        name: "é \"\\\n\0".to_owned(),
        key: vec![0, 255],
        numbers: (i64::MIN, u128::MAX),
        note: None,
        limits: BTreeMap::from([(NodeId(300), limits)]),
    }
}

fn changes() -> impl Strategy<Value = Change<Newer>> {
    let limits = any::<(u64, u32)>().prop_map(|(bytes, rate)| Newer { bytes, rate });
    let limits = btree_map(any::<u32>().prop_map(NodeId), limits, 0..4);
    (any::<(String, Vec<u8>, (i64, u128), Option<String>)>(), limits)
        .prop_map(|((name, key, numbers, note), limits)| Change::Set { name, key, numbers, note, limits })
}

fn read<T: DeserializeOwned>(written: &impl Serialize) -> Result<T, Error> {
    codec::decode(&codec::encode(written), codec::LIMIT_MAX)
}

#[test]
fn a_type_that_gains_a_field_keeps_its_golden_bytes() {
    check("4/named", |golden| {
        pin(golden, "Set", &Named(sample(Older { bytes: u64::MAX })));
        pin(golden, "Clear", &Report(Change::<Older>::Clear));
    });
    check("4/named", |golden| {
        pin(golden, "Set", &Named(sample(Newer { bytes: u64::MAX, rate: 0 })));
        pin(golden, "Clear", &Report(Change::<Newer>::Clear));
    });
}

#[test]
fn an_unknown_field_is_rejected_by_name_unless_it_is_in_a_report() {
    let newer = sample(Newer { bytes: 1, rate: 2 });

    let refused = read::<Named<Change<Older>>>(&Named(&newer)).unwrap_err().to_string();
    assert!(refused.contains("does not know the field limits.300.rate"), "{refused}");

    assert_eq!(read::<Report<Change<Older>>>(&Report(&newer)).unwrap().0, sample(Older { bytes: 1 }));
}

#[test]
fn text_that_is_not_exactly_one_known_value_is_rejected() {
    for json in ["", "\"Clear\" 1", "\"Rename\"", "{\"Set\":{}}"] {
        assert!(read::<Named<Change<Older>>>(&json).is_err(), "{json}");
        assert!(read::<Report<Change<Older>>>(&json).is_err(), "{json}");
    }
}

#[test]
fn neither_a_length_nor_a_depth_can_demand_memory() {
    let mut long = vec![codec::FIRST, 253];
    long.extend_from_slice(&(1_u64 << 62).to_le_bytes());
    assert!(codec::decode::<Named<Older>>(&long, codec::LIMIT_MAX).is_err());

    #[derive(Debug, Deserialize)]
    struct Tree(#[expect(dead_code, reason = "only decoded")] Vec<Tree>);
    let deep = "[".repeat(1 << 20) + &"]".repeat(1 << 20);
    assert!(read::<Named<Tree>>(&deep).unwrap_err().to_string().contains("recursion limit"));

    let skipped = format!("{{\"bytes\":1,\"later\":{deep}}}");
    assert!(read::<Named<Older>>(&skipped).is_err());
    assert_eq!(read::<Report<Older>>(&skipped).unwrap().0, Older { bytes: 1 });
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn values_round_trip_between_positional_neighbours_and_are_not_larger_than_counted(change in changes()) {
        let value = (7_u8, Named(change.clone()), Report(change), "end".to_owned());
        prop_assert!(codec::encode(&value).len() <= 1 + model::size::stored(&value));
        prop_assert_eq!(read::<(u8, Named<_>, Report<_>, String)>(&value).unwrap(), value);
    }

    #[test]
    fn an_older_build_reads_exactly_the_values_that_leave_the_new_field_unused(bytes: u64, rate in 0..3_u32) {
        let older = read::<Named<Older>>(&Named(Newer { bytes, rate })).ok();
        prop_assert_eq!(older, (rate == 0).then_some(Named(Older { bytes })));
    }

    #[test]
    fn damaged_bytes_never_panic_and_cut_bytes_are_rejected(change in changes(), hits in vec(any::<(usize, u8)>(), 1..4)) {
        let mut bytes = codec::encode(&Named(change)).to_vec();
        let length = bytes.len();
        prop_assert!(codec::decode::<Named<Change<Newer>>>(&bytes[..hits[0].0 % length], length).is_err());

        for (at, byte) in hits {
            bytes[at % length] = byte;
        }
        drop(codec::decode::<Named<Change<Newer>>>(&bytes, length));
        drop(codec::decode::<Report<Change<Newer>>>(&bytes, length));
    }
}
