//! `flotilla check config FILE...`: reports every problem in each file, and every conflict between the files.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Subcommand};
use node_base::config::load::{Sources, load};
use node_base::config::{compare, text};

use crate::output::{note, warn};

#[derive(Debug, Args)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Validate configuration files, ignoring environment variables. With several files, also check that their nodes
    /// can form one cluster
    #[command(after_help = "Examples:
  flotilla check config node.toml
  flotilla check config node1.toml node2.toml node3.toml")]
    Config {
        /// One configuration file, or one file for each node
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

/// Exit code 1 if any file has a problem. Warnings do not count.
pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let Verb::Config { files } = &options.verb;
    let mut nodes = Vec::new();
    for file in files {
        match load(&Sources { file: Some(read(file)?), ..Sources::default() }) {
            Ok(loaded) => {
                println!("{}: ok", file.display());
                loaded.warnings().into_iter().for_each(warn);
                nodes.push(compare::Node {
                    file: file.display().to_string(),
                    is_secure: loaded.settings.security.is_secure,
                    initial_credentials: loaded.settings.security.initial_credentials,
                    kafka_extra: loaded.settings.kafka_extra.listeners(),
                    config: loaded.settings.node,
                });
            }
            Err(problems) if files.len() > 1 => note(format!("{}: {problems}", file.display())),
            Err(problems) => note(problems),
        }
    }
    if nodes.len() < files.len() {
        return Ok(ExitCode::FAILURE);
    }
    if nodes.len() > 1 {
        let conflicts = compare::conflicts(&nodes);
        anyhow::ensure!(
            conflicts.is_empty(),
            "the nodes in these files cannot form one cluster\n  {}",
            conflicts.join("\n  ")
        );
        println!("the {} files fit together", nodes.len());
    }
    Ok(ExitCode::SUCCESS)
}

/// Path and text of a configuration file.
pub fn read(file: &Path) -> anyhow::Result<(String, String)> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let text = text::decode(&bytes).with_context(|| file.display().to_string())?;
    Ok((file.display().to_string(), text.into_owned()))
}
