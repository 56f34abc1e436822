//! `cargo +nightly fuzz run nats wire/fuzz/seeds/nats` from the directory wire/.
#![no_main]
#[allow(dead_code)]
#[path = "../targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::nats(bytes));
