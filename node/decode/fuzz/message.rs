//! `cargo +nightly fuzz run message fuzz/corpus/message fuzz/seeds` from the directory node/decode/, once the corpus
//! directory exists. The first line of an input is a record of the schema topic, and the rest is a message.
//! Invariant: decoding never panics, and its result is one line of valid JSON.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let mut decoder = node_decode::Decoder::default();
    if decoder.add_schema(parts.next().unwrap_or_default()).is_ok()
        && let Some(Ok(decoded)) = decoder.decode(parts.next().unwrap_or_default())
    {
        assert!(!decoded.json.contains('\n'));
        assert!(serde_json::from_str::<serde::de::IgnoredAny>(&decoded.json).is_ok());
    }
});
