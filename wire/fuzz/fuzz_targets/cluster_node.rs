//! `cargo +nightly fuzz run cluster_node wire/fuzz/seeds/cluster_node` from the directory wire/.
#![no_main]
#[allow(dead_code)]
#[path = "../targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::cluster_node(bytes));
