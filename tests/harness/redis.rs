//! Runs redis-cli against a node's Redis port. It prints as at a terminal, and ends after a minute at the latest.

use std::net::SocketAddr;
use std::process::Command;

use crate::feed;

pub fn cli(address: SocketAddr) -> Command {
    let mut command = Command::new("timeout");
    command.args(["60", "redis-cli", "--no-raw", "--no-auth-warning"]).env_remove("REDISCLI_AUTH");
    command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
    command
}

/// Sends commands, separated by `;`, over one connection of a [`cli`]. Returns all that it prints, but the time that
/// it adds to a slow reply, such as `(0.57s)`.
pub fn send(cli: &mut Command, commands: &str) -> String {
    let output = feed(cli, &format!("{}\n", commands.replace(';', "\n")));
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    printed.split_inclusive('\n').filter(|line| !is_duration(line)).collect()
}

fn is_duration(line: &str) -> bool {
    let seconds = line.trim_end().strip_prefix('(').and_then(|rest| rest.strip_suffix("s)"));
    seconds.is_some_and(|seconds| seconds.parse::<f64>().is_ok())
}

/// Like [`send`], without a login. No command may fail.
#[track_caller]
pub fn run(address: SocketAddr, commands: &str) -> String {
    let printed = send(&mut cli(address), commands);
    assert!(!printed.is_empty() && !printed.to_lowercase().contains("error"), "{commands}: {printed}");
    assert!(!printed.contains("Could not connect"), "{printed}");
    printed
}
