//! Golden files (`tests/golden.rs`) hold bytes that older builds wrote to disk or send to peers, so none may change or
//! be removed. `golden.sums` lists them all, so that the check needs no git history. `REWRITE=1` adds new files.

use std::collections::BTreeMap;

use crate::tree::Tree;

const LIST: &str = "tests/tidy/golden.sums";
/// The first line of the list.
const HEAD: &str = "# Checksums (FNV-1a) of all golden files. Lines are only ever added: REWRITE=1 cargo test -p tests --test tidy golden\n";

/// Checksums by path.
type Sums = BTreeMap<String, String>;

pub fn files(tree: &Tree) -> Vec<String> {
    let is_golden = |path: &&String| path.contains("/golden/") && path.ends_with(".hex");
    let found = tree.tracked.iter().filter(is_golden);
    let found: Sums = found.map(|path| (path.clone(), sum(tree.text(path).as_bytes()))).collect();
    let mut listed = parse(&tree.text(LIST));
    if std::env::var_os("REWRITE").is_some() {
        for (path, sum) in &found {
            listed.entry(path.clone()).or_insert_with(|| sum.clone());
        }
        let lines = listed.iter().map(|(path, sum)| format!("{sum} {path}\n"));
        let text = HEAD.to_owned() + &lines.collect::<String>();
        std::fs::write(tree.root.join(LIST), text).expect("the list is written");
    }
    compare(&listed, &found)
}

fn parse(list: &str) -> Sums {
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).map(|(sum, path)| (path.to_owned(), sum.to_owned())).collect()
}

fn sum(bytes: &[u8]) -> String {
    let sum = bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
    format!("{sum:016x}")
}

fn compare(listed: &Sums, found: &Sums) -> Vec<String> {
    let old = listed.iter().filter_map(|(path, sum)| match found.get(path) {
        None => {
            Some(format!("{path}: golden files are never removed: disks and nodes with such bytes are still there"))
        }
        Some(now) if now != sum => Some(format!(
            "{path}: golden files never change: give the type another version, and its bytes a file of their own"
        )),
        Some(_) => None,
    });
    let new = found.keys().filter(|path| !listed.contains_key(*path));
    old.chain(new.map(|path| format!("{path}: not in {LIST}: REWRITE=1 adds it"))).collect()
}

#[test]
fn changed_lost_and_new_golden_files_are_reported() {
    let sums =
        |pairs: &[(&str, &str)]| parse(&pairs.iter().map(|(path, sum)| format!("{sum} {path}\n")).collect::<String>());
    let listed = sums(&[("changed", "1"), ("lost", "2"), ("same", "3")]);
    let told = compare(&listed, &sums(&[("changed", "9"), ("same", "3"), ("new", "4")]));
    assert_eq!(told.len(), 3, "{told:?}");
    for (told, words) in
        told.iter().zip(["changed: golden files never change", "lost: golden files are never removed", "new: not in"])
    {
        assert!(told.starts_with(words), "{told}");
    }
    assert_ne!(sum(b"01"), sum(b"10"));
}
