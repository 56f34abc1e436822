//! The command line, with every protocol built into `flotilla server`.
use std::process::ExitCode;

pub use node_cli::*;

/// Parses the command line and runs it.
pub fn main() -> ExitCode {
    node_cli::main(crate::PROTOCOLS)
}

pub mod server {
    pub use node_cli::server::*;

    /// Loads the configuration, then runs the node until it is stopped.
    pub fn run(options: Options) -> anyhow::Result<super::ExitCode> {
        node_cli::server::run(options, crate::PROTOCOLS)
    }
}
