//! `cargo +nightly fuzz run batch wire/fuzz/seeds/batch` from the directory wire/.
#![no_main]
#[allow(dead_code)]
#[path = "../targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::batches(bytes));
