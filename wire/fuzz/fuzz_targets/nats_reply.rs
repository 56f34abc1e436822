//! `cargo +nightly fuzz run nats_reply wire/fuzz/seeds/nats_reply` from the folder wire/.
#![no_main]
#[allow(dead_code)]
#[path = "../targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::nats_reply(bytes));
