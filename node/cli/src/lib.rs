//! The `flotilla` command line. This crate parses the arguments, runs the command and chooses the exit code. A command
//! is a noun followed by a verb, and each noun has its own file. The code that commands share is in `node_tools`.
//!
//! Commands print tables, or JSON with `-o json`. Errors go to standard error, with exit code 1, or 2 if the command
//! line is invalid.
#![forbid(unsafe_code)]

mod acl;
mod archive;
mod automation;
mod backup;
pub mod cluster;
mod completion;
mod connection;
mod consumer;
mod cursor;
pub mod group;
pub mod leader;
pub mod node;
pub mod partition;
mod policy;
pub mod queue;
mod quota;
pub mod raft;
pub mod rebalance;
mod restore;
mod security;
pub mod server;
mod start_position;
pub mod topic;
mod transaction;
mod user;
mod vhost;

use std::ffi::OsString;
use std::future::Future;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use node_services::Protocols;
use node_tools::credentials::{self, Login};
use node_tools::output::Format;
use node_tools::{apply, context, grammar, init};

pub use node_bench as bench;
pub use node_client as client;
pub use node_tools::{Admin, Bootstrap, Output, check, client_of, dev, operation, output};

/// Flotilla is a distributed queue cluster in one binary, for Kafka, RabbitMQ, Redis and NATS clients.
#[derive(Debug, Parser)]
#[command(name = "flotilla", version, propagate_version = true, max_term_width = 120)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a development cluster on this machine, with one process per node
    #[command(after_help = "Examples:
  flotilla dev
  flotilla dev --nodes 1 --ephemeral
  flotilla dev --nodes 1 --apply flotilla.toml
  flotilla dev --secure
  flotilla dev --kafka-port 19092 --amqp-port 15672")]
    Dev(dev::Options),
    /// Write the configuration and the credentials of a new secure cluster
    #[command(after_help = "Examples:
  flotilla init --hosts node1,node2,node3 --out prod
  flotilla init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --out prod --admin-user ann")]
    Init(init::Options),
    /// Run one node
    #[command(after_help = "Examples:
  flotilla server --config /etc/flotilla/node.toml
  flotilla server --set log.level=debug --print-config")]
    Server(server::Options),
    /// Topics: ls, create, describe, alter, raise-replicas, rm, produce, consume
    Topic(topic::Options),
    /// Queues and streams: ls, describe, declare, bind, unbind, peek, purge, trim, redrive, seek, delete
    Queue(queue::Options),
    /// Exchanges: ls, declare, bind, unbind, delete
    Exchange(queue::exchange::Options),
    /// Virtual hosts: ls, add, delete
    Vhost(Noun<vhost::Verb>),
    /// Queue policies: ls, set, delete
    Policy(policy::Options),
    /// Client connections: ls, top, close
    Connection(Noun<connection::Verb>),
    /// Consumers of all protocols: ls
    Consumer(consumer::Options),
    /// Kafka consumer groups and share groups: ls, describe, configs, alter, reset, rebalance, remove, rm
    Group(group::Options),
    /// Named cursors (Redis groups, JetStream consumers): ls, describe, peek, create, set, seek, redrive, rm
    Cursor(cursor::Options),
    /// Kafka transactions: ls, describe, abort
    Transaction(Noun<transaction::Verb>),
    /// Cluster status and settings: info, health, can-stop, config, features, recover
    Cluster(Noun<cluster::Verb>),
    /// Nodes: ls, describe, add, drain, undrain, decommission, recommission, rm
    Node(Noun<node::Verb>),
    /// Replicas of a partition: describe, move, pin, unpin, pins
    Partition(Noun<partition::Verb>),
    /// Partition leadership: transfer
    Leader(Noun<leader::Verb>),
    /// Balance replicas and leaders across nodes: plan, apply, status
    Rebalance(Noun<rebalance::Verb>),
    /// Automatic repair and balancing: status, pause, enable
    Automation(Noun<automation::Verb>),
    /// Long-running operations: ls, describe, watch, pause, resume, cancel
    Operation(Noun<operation::Verb>),
    /// Raft groups of one node: ls, quorum, transfer
    Raft(Noun<raft::Verb>),
    /// Users: ls, add, set, check-token, passwd, disconnect, role, grant, revoke, adopt, rm
    User(Noun<user::Verb>),
    /// Authorization and ACLs: ls, allow, deny, rm, check, missing, mode
    Acl(Noun<acl::Verb>),
    /// Rate limits and other client quotas: ls, set, rm
    Quota(Noun<quota::Verb>),
    /// TLS encryption of client connections: status, init, ca, rotate, require
    Tls(Noun<security::TlsVerb>),
    /// Client authentication: status, require
    Login(Noun<security::LoginVerb>),
    /// Create and update the topics, queues, users and other objects that a TOML file names
    #[command(after_help = "Examples:
  flotilla apply shop.toml --dry-run
  flotilla apply shop.toml")]
    Apply(apply::Options),
    /// Print the cluster's objects as a TOML file for `flotilla apply`, without secrets
    #[command(after_help = "Examples:\n  flotilla export > cluster.toml")]
    Export(Admin),
    /// Continuous backup to a directory or S3: on, off, status, now, ls, verify, fetch
    Archive(Noun<archive::Verb>),
    /// Back up a running cluster to a directory
    #[command(after_help = "Examples:
  flotilla backup backups/monday
  flotilla backup backups/outage --partial")]
    Backup(backup::Options),
    /// Restore a backup into the data directories of a new cluster, or one topic into a running cluster
    #[command(after_help = "Examples:
  flotilla restore backups/monday restored
  flotilla restore backups/monday --dry-run
  flotilla restore backups/monday restored --node-id 2 --cluster-id shop-2
  flotilla restore backups/monday --topic orders --as orders-monday")]
    Restore(restore::Options),
    /// Move from a running Kafka, RabbitMQ, Redis or NATS: run, status, verify, cutover, rollback, abort, finish
    Migrate(Box<node_migrate::Options>),
    /// Benchmarks: produce, consume, e2e, idle, failover, rebalance, catch-up
    Bench(bench::Options),
    /// Saved cluster addresses and credentials: ls, add, use, rm
    Context(context::Options),
    /// Check configuration files
    Check(check::Options),
    /// Print a shell completion script
    #[command(after_help = "Examples:
  flotilla completion bash > ~/.local/share/bash-completion/completions/flotilla
  flotilla completion fish > ~/.config/fish/completions/flotilla.fish")]
    Completion {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command to an existing directory
    #[command(hide = true)]
    Manual {
        #[arg(value_name = "DIRECTORY")]
        directory: PathBuf,
    },
}

/// A noun whose verbs use only the admin port, and share no further option.
#[derive(Debug, Args)]
struct Noun<V: Subcommand> {
    #[command(flatten)]
    admin: Admin,
    #[command(flatten)]
    output: Output,
    #[command(subcommand)]
    verb: V,
}

impl<V: Subcommand> Noun<V> {
    fn run(self, run: impl AsyncFnOnce(&str, Format, V) -> anyhow::Result<ExitCode>) -> anyhow::Result<ExitCode> {
        let Self { admin, output, verb } = self;
        on_runtime(run(&admin.admin, output.output, verb))
    }
}

/// Parses the command line and runs it. `flotilla server` opens `protocols`.
pub fn main(protocols: Protocols) -> ExitCode {
    let chosen = context::choose();
    let words: Vec<OsString> = std::env::args_os().collect();
    if words.get(1).is_some_and(|word| word == completion::HOOK) {
        let _or_anonymous = context::log_in(Login::default(), credentials::Command::default(), false);
        return on_one_thread(completion::candidates(definition(), words[1..].to_vec())).unwrap_or(ExitCode::FAILURE);
    }
    let (cli, matches) = parse(words).unwrap_or_else(|error| grammar::exit(&error));
    // Commands that contact no cluster run even if the contexts file is broken.
    let asks_nobody = matches!(
        cli.command,
        Command::Dev(_)
            | Command::Init(_)
            | Command::Server(_)
            | Command::Check(_)
            | Command::Completion { .. }
            | Command::Context(_)
            | Command::Restore(restore::Options { topic: None, .. })
            | Command::Manual { .. }
    ) || matches!(&cli.command, Command::Archive(noun) if !noun.verb.asks_cluster());
    let mut chosen = if asks_nobody { Ok(()) } else { chosen.and_then(|()| log_in(&matches)) };
    // The dry run of a migration reads the cluster if it can, and works without one.
    if matches!(&cli.command, Command::Migrate(options) if options.is_dry_run())
        && let Err(error) = std::mem::replace(&mut chosen, Ok(()))
    {
        output::warn(format!("{error:#}"));
    }
    let is_login_unusable = chosen.is_err();
    match chosen.and_then(|()| run(cli.command, protocols)) {
        Ok(code) => code,
        Err(error) => {
            output::note(format!("error: {error:#}"));
            if let Some(origin) = context::origin()
                && (is_login_unusable || context::is_connection_error(&error))
            {
                output::note(origin);
            }
            ExitCode::FAILURE
        }
    }
}

fn definition() -> clap::Command {
    let reaches_cluster = |noun: &clap::Command| {
        let mut flags = noun.get_arguments().filter(|flag| flag.is_global_set());
        flags.any(|flag| flag.get_id() == "admin" || flag.get_id() == "bootstrap") || noun.get_name() == "bench"
    };
    let with_login = |noun: clap::Command| {
        let flags = Login::augment_args(clap::Command::new("login"));
        if reaches_cluster(&noun) { noun.args(flags.get_arguments()) } else { noun }
    };
    grammar::extend(Cli::command().mut_subcommands(with_login))
}

fn parse(words: Vec<OsString>) -> Result<(Cli, ArgMatches), clap::Error> {
    let matches = grammar::parse(definition(), words)?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    if let (Command::Archive(archive), Some((_, noun))) = (&mut cli.command, matches.subcommand()) {
        archive.verb.forget_cluster_ca(noun);
    }
    Ok((cli, matches))
}

/// Sets the login of the process. A benchmark that starts its own cluster has none.
fn log_in(root: &ArgMatches) -> anyhow::Result<()> {
    let levels: Vec<_> = std::iter::successors(Some(root), |level| Some(level.subcommand()?.1)).collect();
    let [_, .., verb] = levels[..] else { return Ok(()) };
    if matches!(verb.try_get_one("dev"), Ok(Some(true))) {
        return Ok(());
    }

    let value = |id| verb.try_get_one::<String>(id).ok().flatten();
    let is_given = |id| value(id).is_some() && verb.value_source(id) != Some(ValueSource::DefaultValue);
    let command = credentials::Command {
        is_https: value("admin").is_some_and(|list| credentials::is_https(list)),
        default_admin: value("admin").filter(|_| !is_given("admin")).cloned(),
        asks_all_nodes: root.subcommand_name() == Some("backup"),
    };
    context::log_in(Login::from_arg_matches(verb)?, command, is_given("admin") || is_given("bootstrap"))
}

fn run(command: Command, protocols: Protocols) -> anyhow::Result<ExitCode> {
    match command {
        Command::Dev(options) => on_runtime(dev::run(options)),
        Command::Init(options) => on_runtime(init::run(options)),
        Command::Server(options) => server::run(options, protocols),
        Command::Topic(options) => on_runtime(topic::run(options)),
        Command::Queue(options) => on_runtime(queue::run(options)),
        Command::Exchange(options) => on_runtime(queue::exchange::run(options)),
        Command::Vhost(noun) => noun.run(vhost::run),
        Command::Policy(options) => on_runtime(policy::run(options)),
        Command::Connection(noun) => noun.run(connection::run),
        Command::Consumer(options) => on_runtime(consumer::run(options)),
        Command::Group(options) => on_runtime(group::run(options)),
        Command::Cursor(options) => on_runtime(cursor::run(options)),
        Command::Transaction(noun) => noun.run(transaction::run),
        Command::Cluster(noun) => noun.run(cluster::run),
        Command::Node(noun) => noun.run(node::run),
        Command::Partition(noun) => noun.run(partition::run),
        Command::Leader(noun) => noun.run(leader::run),
        Command::Rebalance(noun) => noun.run(rebalance::run),
        Command::Automation(noun) => noun.run(automation::run),
        Command::Operation(noun) => noun.run(operation::run),
        Command::Raft(noun) => noun.run(raft::run),
        Command::Acl(noun) => noun.run(acl::run),
        Command::Quota(noun) => noun.run(quota::run),
        Command::User(noun) => noun.run(user::run),
        Command::Tls(noun) => noun.run(security::tls),
        Command::Login(noun) => noun.run(security::login),
        Command::Apply(options) => on_runtime(apply::run(options)),
        Command::Export(options) => on_runtime(apply::export(&options.admin)),
        Command::Archive(noun) => noun.run(archive::run),
        Command::Backup(options) => on_runtime(backup::run(options)),
        Command::Restore(options) => on_runtime(restore::run(options)),
        Command::Migrate(options) => on_runtime(node_migrate::run(*options)),
        Command::Bench(options) => on_one_thread(bench::run(options)),
        Command::Context(options) => on_runtime(context::run(&options)),
        Command::Check(options) => check::run(&options),
        Command::Completion { shell } => completion::script(definition(), shell),
        Command::Manual { directory } => {
            clap_mangen::generate_to(definition(), directory)?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Runs a command to completion, without waiting for its leftover tasks, such as a read of standard input.
fn on_runtime(command: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    to_its_end(tokio::runtime::Builder::new_multi_thread().worker_threads(2), command)
}

/// Runs a command on this thread, so that hand-offs between threads do not distort a benchmark.
fn on_one_thread(command: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    to_its_end(&mut tokio::runtime::Builder::new_current_thread(), command)
}

fn to_its_end(
    runtime: &mut tokio::runtime::Builder,
    command: impl Future<Output = anyhow::Result<ExitCode>>,
) -> anyhow::Result<ExitCode> {
    let runtime = runtime.enable_all().build()?;
    let result = runtime.block_on(Box::pin(command));
    runtime.shutdown_background();
    result
}

#[cfg(test)]
mod tests;
