//! `cargo +nightly fuzz run oversized fuzz/corpus/oversized fuzz/seeds` from the directory node/, once the corpus
//! directory exists. An input is a Produce request above the size limit, without its length and its API key.
//! Invariants: no input causes a panic, and what is kept of a request has no records left to discard.
#![no_main]

use node_kafka::without_records;

const API_KEY_BYTES: usize = 2;

async fn check(input: &[u8]) {
    let Ok(kept) = without_records(input, API_KEY_BYTES + input.len()).await else { return };
    assert!(kept.len() <= API_KEY_BYTES + input.len());
    let again = without_records(&kept[API_KEY_BYTES..], kept.len()).await;
    assert_eq!(again.ok().as_ref(), Some(&kept));
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(check(input));
});
