//! `cargo +nightly fuzz run resp wire/fuzz/seeds/resp` from the directory wire/.
#![no_main]
#[allow(dead_code)]
#[path = "../targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::resp(bytes));
