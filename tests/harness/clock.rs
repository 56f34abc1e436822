//! Gives nodes a wrong wall clock by compiling `clock.c` and loading it with LD_PRELOAD.

use std::process::Command;

use crate::{Server, Servers, repository};

/// Shifts the wall clocks of these nodes by `shift` seconds, from their next start.
pub fn turn(servers: &mut Servers, ids: &[u32], shift: i64) {
    let library = servers.home.path().join("clock.so");
    let mut compiler = Command::new("cc");
    compiler.args(["-O1", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"]).arg(&library);
    let compiled = compiler.arg(repository().join("tests/harness/clock.c")).arg("-ldl").output().expect("cc is there");
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
    let turned = |node: &&mut Server| ids.contains(&node.id);
    for node in servers.nodes.iter_mut().filter(turned) {
        node.environment.insert("LD_PRELOAD", library.display().to_string());
        node.environment.insert("CLOCK_SHIFT", shift.to_string());
    }
}
