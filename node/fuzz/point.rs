//! `cargo +nightly fuzz run point fuzz/corpus/point fuzz/seeds` from the directory node/, once the corpus' directory
//! exists. An input is the JSON of a point, a line feed, and frames. The target fills in the checksums.
//! Invariant: no name, point or pack makes a reader panic, or allocate by a length that it declares.
#![no_main]

use std::sync::Arc;

use node_archive::Archive;
use node_base::platform::{MemoryStore, ObjectStore};
use sha2::{Digest, Sha256};
use wire::compression::Compression;

const POINT: &str =
    "c/0000000001-0000000000000001/0000000001-19700101T000000.000Z-0000000000000001-0000000000000000.point";
const PACK: &str = "c/0000000001-0000000000000001/0000000000000001-0.pack";

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let (json, frames) = input.split_at(input.iter().position(|byte| *byte == b'\n').unwrap_or(input.len()));
    let frames = frames.get(1..).unwrap_or_default();
    let pack = Compression::Zstd.compress(frames).unwrap();
    let pack_checksum: String = Sha256::digest(&pack).iter().map(|byte| format!("{byte:02x}")).collect();
    let json = String::from_utf8_lossy(json)
        .replace("LENGTH", &pack.len().to_string())
        .replace("BYTES", &frames.len().to_string())
        .replace("SHA256", &pack_checksum);

    let mut point = b"FLOTILLA\x01\x00".to_vec();
    point.extend(Compression::Zstd.compress(json.as_bytes()).unwrap());
    let checksum = Sha256::new_with_prefix(POINT).chain_update(&point).finalize();
    point.extend(checksum);

    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        let store = MemoryStore::default();
        for (name, bytes) in [(POINT, point), (PACK, pack), (json.as_str(), input.to_vec())] {
            store.put(name, bytes.into()).await.unwrap();
        }
        let archive = Archive::new(Arc::new(store), None);
        let listing = archive.list("c").await.unwrap();
        for point in listing.points() {
            drop(archive.read_back(&listing, point, &mut |_, _| Ok(()), &|_| ()).await);
            drop(archive.verify(&listing, point, &|_| ()).await);
        }
    });
});
