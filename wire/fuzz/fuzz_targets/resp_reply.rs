//! `cargo +nightly fuzz run resp_reply wire/fuzz/seeds/resp_reply` from the folder wire/.
#![no_main]
#[allow(dead_code)]
#[path = "../targets.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| targets::resp_reply(bytes));
