//! Links the RocksDB library that deploy/rocksdb provides once per machine, if ROCKSDB_LIB_DIR is `auto` or `cached`.
//! With another value or none, librocksdb-sys finds or compiles the library itself.

use std::env;
use std::path::Path;
use std::process::{Command, Stdio};

const SCRIPT: &str = "../deploy/rocksdb";

fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=FLOTILLA_CACHE");
    // Set only with the feature `rocks`.
    let Some(sources) = env::var_os("DEP_ROCKSDB_CARGO_MANIFEST_DIR") else { return };
    if !matches!(env::var("ROCKSDB_LIB_DIR").as_deref(), Ok("auto" | "cached")) {
        return;
    }

    // `release` for every profile that inherits from the release profile, and otherwise `debug`.
    let profile = env::var("PROFILE").expect("cargo sets PROFILE");
    let output = Command::new(SCRIPT).arg(profile).arg(sources).stderr(Stdio::inherit()).output().expect("bash runs");
    assert!(output.status.success(), "RocksDB did not compile; `deploy/bootstrap` installs what it needs");
    let directory = String::from_utf8(output.stdout).expect("the cache's path is UTF-8");
    let directory = Path::new(directory.trim());

    // The static library may not exist yet, because deploy/build compiles it beside the crates.
    let shared = directory.join("librocksdb.so");
    let library = if shared.exists() { shared } else { directory.join("librocksdb.a") };
    println!("cargo::rustc-link-search=native={}", directory.display());
    println!("cargo::rerun-if-changed={}", library.display());
    println!("cargo::rerun-if-changed={SCRIPT}");
    println!("cargo::rerun-if-changed={SCRIPT}-static");
}
