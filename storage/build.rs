//! Links the RocksDB library that deploy/rocksdb-static compiles once per machine, if ROCKSDB_LIB_DIR is `cached`.
//! With another value or none, librocksdb-sys finds or compiles the library itself.

use std::env;
use std::process::{Command, Stdio};

const SCRIPT: &str = "../deploy/rocksdb-static";

fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    // Set only with the feature `rocks`.
    let Some(sources) = env::var_os("DEP_ROCKSDB_CARGO_MANIFEST_DIR") else { return };
    if env::var("ROCKSDB_LIB_DIR").as_deref() != Ok("cached") {
        return;
    }
    let output = Command::new(SCRIPT).arg(sources).stderr(Stdio::inherit()).output().expect("bash runs");
    assert!(output.status.success(), "RocksDB did not compile; `deploy/bootstrap` installs what it needs");
    let folder = String::from_utf8(output.stdout).expect("the cache's path is UTF-8");
    let folder = folder.trim();
    println!("cargo::rustc-link-search=native={folder}");
    println!("cargo::rerun-if-changed={SCRIPT}");
    println!("cargo::rerun-if-changed={folder}/librocksdb.a");
}
