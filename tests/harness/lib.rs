//! Shared code of the end-to-end tests: throw-away clusters (`Cluster` runs `flotilla dev --plain`, `Servers` runs
//! separate `flotilla server` processes), waits with timeouts, and free ports. Uses only the binary, never a crate's
//! internals.
#![forbid(unsafe_code)]
#![expect(missing_docs, reason = "a test harness: names say it")]

pub mod clock;
mod cluster;
mod dice;
pub mod franz_go;
pub mod http;
pub mod ledger;
pub mod load;
pub mod nats;
mod ports;
pub mod power;
pub mod program;
mod proxy;
pub mod redis;
pub mod s3;
mod servers;

pub use cluster::{Cluster, Node, Options};
pub use dice::Dice;
pub use ports::free_ports;
pub use proxy::{Proxy, Way, Weather};
pub use servers::{PORTS, Server, Servers};

use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// A connection, with or without TLS.
pub trait Socket: Read + Write + Send {}
impl<T: Read + Write + Send> Socket for T {}

/// The `flotilla` binary that this test run built, or the one named by FLOTILLA_BIN.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("FLOTILLA_BIN") {
        return std::path::absolute(path).expect("a path");
    }
    let test = std::env::current_exe().expect("a test knows its own path");
    let build = test.ancestors().find(|directory| directory.ends_with("build"));
    let path = build.expect("a test is below target/PROFILE/build").with_file_name("flotilla");
    assert!(path.exists(), "{} is missing: build it first (cargo build -p flotilla)", path.display());
    path
}

/// Picks the `long` count under `make test-long` (FLOTILLA_LONG) and the `short` count otherwise.
pub fn count(short: usize, long: usize) -> usize {
    if is_long() { long } else { short }
}

/// Whether the tests run as part of `make test-long`.
pub fn is_long() -> bool {
    std::env::var_os("FLOTILLA_LONG").is_some()
}

/// The longest time that a partition or queue may be unavailable. The long run checks the promised limit. The
/// short run shares a machine whose disk can stall for seconds, so its limit only catches hangs.
pub fn silence_max() -> Duration {
    Duration::from_secs(count(10, 2) as u64)
}

/// How soon the cluster must recover from a fault. The short run is lenient, as in [`silence_max`].
pub fn healed_within() -> Duration {
    Duration::from_secs(count(30, 5) as u64)
}

/// The repository's root. Read at run time, so that a test binary built in another clone still finds this clone.
pub fn repository() -> PathBuf {
    let tests = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    PathBuf::from(tests).parent().expect("tests/ stands in the root").to_path_buf()
}

/// Runs a command with `input` on its stdin.
pub fn feed(command: &mut Command, input: &str) -> Output {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("a child process");
    // A program that does not read its input closes it early.
    drop(child.stdin.take().expect("stdin is piped").write_all(input.as_bytes()));
    child.wait_with_output().expect("the child ends")
}
