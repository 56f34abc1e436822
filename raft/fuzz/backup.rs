//! `cargo +nightly fuzz run backup COPY` from the directory raft/, where COPY is a spare copy of a small backup.
//! Invariant: no file of a backup makes its reader panic, and metadata that decodes can be written and read again.
#![no_main]

use raft::backup::Frame;

libfuzzer_sys::fuzz_target!(|file: &[u8]| {
    let mut rest = file;
    while let Ok(Some(frame)) = Frame::read(&mut rest) {
        if let Ok(image) = frame.image() {
            assert_eq!(frame.with_image(&image).image().expect("our own bytes"), image);
        }
    }
});
