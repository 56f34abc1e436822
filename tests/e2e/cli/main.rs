//! End-to-end tests of the command line: `flotilla dev --plain`, the topic commands, configuration errors.

mod archive;
mod automation;
mod bench;
mod config;
mod context;
mod cursor;
mod dev;
mod entries;
mod escapes;
mod group;
mod kinds;
mod node;
mod node_add;
mod operation;
mod queue;
mod quota;
mod records;
mod shell;
mod topic;
mod transaction;
mod typed;
mod unknown;

use std::process::{Command, Output};

/// Runs `flotilla` with these arguments and this standard input, to its end.
fn flotilla(arguments: &[&str], input: &str) -> Output {
    harness::feed(Command::new(harness::binary()).args(arguments), input)
}

/// Like [`flotilla`], for a command that must succeed. Returns its standard output.
fn ok(arguments: &[&str], input: &str) -> String {
    let output = flotilla(arguments, input);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "flotilla {}: {errors}", arguments.join(" "));
    String::from_utf8(output.stdout).expect("UTF-8")
}
