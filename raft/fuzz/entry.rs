//! `cargo +nightly fuzz run entry` from the directory raft/.
//! Invariant: no stored or received entry makes its decoder panic, or decodes to more bytes than readers count.
#![no_main]

use storage::compression::{Codec, decode, decompress, saved_bytes, with_header};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    drop(decode(input.to_vec().into()));

    // A valid checksum lets the input reach the decompressors.
    if let Some((length, data)) = input.split_first_chunk::<2>() {
        for codec in [Codec::Lz4, Codec::Zstd] {
            let stored = with_header(codec, u16::from_le_bytes(*length).into(), data);
            if let Ok(entry) = decompress(stored.clone()) {
                assert!(entry.len() <= stored.len() + saved_bytes(&stored));
                drop(decode(stored));
            }
        }
    }
});
