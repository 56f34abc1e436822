//! `flotilla dev`: a cluster of real processes on this machine, in one command. Owns the data directory and the
//! children.
//! With a terminal a live view, otherwise (or with --plain) one JSON event a line, which scripts depend on.
//! Invariant: no child outlives this process: each watches a pipe that ends with it.

mod automation;
mod checker;
mod child;
mod fleet;
mod plain;
mod ports;
mod ready;
mod secure;
mod setup;
mod view;
mod window;

use std::fs::{DirBuilder, Permissions};
use std::io::IsTerminal;
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use node_base::config::units::LogFormat;
use node_base::telemetry;

use crate::output;

pub use fleet::{Event, Fleet, Member, Order, tail as log_tail};
pub use ports::{owner as port_owner, unused as unused_ports};
pub use ready::opened as wait_for_node;

const NODES_DEFAULT: u16 = 3;
const NODES_MAX: u16 = 5;
const KAFKA_PORT: u16 = 9092;
const AMQP_PORT: u16 = 5672;
const ADMIN_PORT: u16 = 9640;
const PEER_PORT: u16 = 9740;
const REDIS_PORT: u16 = 6379;
const NATS_PORT: u16 = 4222;
/// How many sets of ports are tried for Redis and for NATS, and how far apart they are.
const PORT_TRIES: u16 = 20;
const PORT_STEP: u16 = 10;

#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of nodes, each in its own process [default: the number in the data directory, or 3]
    #[arg(long, short = 'n', value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    pub nodes: Option<u16>,
    /// Data directory, which is kept between runs
    #[arg(long, default_value = "flotilla-dev", conflicts_with = "ephemeral")]
    pub data: PathBuf,
    /// Use a temporary data directory that is deleted on exit
    #[arg(long)]
    pub ephemeral: bool,
    /// Kafka port of node 1. Each further node uses the next port number
    #[arg(long, default_value_t = KAFKA_PORT)]
    pub kafka_port: u16,
    /// AMQP port of node 1
    #[arg(long, default_value_t = AMQP_PORT)]
    pub amqp_port: u16,
    /// Redis port of node 1. If the live view is shown and no port is changed, the default is 6379 or another free
    /// port. Otherwise, Redis is disabled by default, or uses 6379 with --apply, --listen or --secure
    #[arg(long)]
    pub redis_port: Option<u16>,
    /// NATS port of node 1. If the live view is shown and no port is changed, the default is 4222 or another free port.
    /// Otherwise, NATS is disabled by default, or uses 4222 with --apply, --listen or --secure
    #[arg(long)]
    pub nats_port: Option<u16>,
    /// HTTP port of node 1, for the admin API and the web console
    #[arg(long, default_value_t = ADMIN_PORT)]
    pub admin_port: u16,
    /// Port of node 1 for connections between nodes
    #[arg(long, default_value_t = PEER_PORT)]
    pub peer_port: u16,
    /// Print events as JSON lines instead of showing the live view, and read the commands `kill ID`, `restart ID`,
    /// `add` and `stop` from standard input
    #[arg(long)]
    pub plain: bool,
    /// Apply this setting to every node
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    #[command(flatten)]
    setup: setup::Setup,
    #[arg(skip)]
    credentials: Option<secure::CredentialFiles>,
    /// How many nodes an earlier run has added to the initial `nodes`.
    #[arg(skip)]
    added_nodes: u16,
}

impl Options {
    /// The number of initial nodes, which bootstrap the cluster and have consecutive ports.
    fn nodes(&self) -> u16 {
        self.nodes.unwrap_or(NODES_DEFAULT)
    }

    fn names_no_port(&self) -> bool {
        let usual = [KAFKA_PORT, AMQP_PORT, ADMIN_PORT, PEER_PORT];
        let sets_one = self.set.iter().any(|it| it.starts_with("listeners.redis") || it.starts_with("listeners.nats"));
        [self.kafka_port, self.amqp_port, self.admin_port, self.peer_port] == usual
            && self.redis_port.or(self.nats_port).is_none()
            && !sets_one
    }
}

/// Starts the cluster, then follows commands until it is stopped.
pub async fn run(mut options: Options) -> anyhow::Result<ExitCode> {
    if std::env::var_os("RUST_LOG").is_some() {
        telemetry::start(LogFormat::Human, "info");
    }
    let plain = options.plain || !std::io::stdout().is_terminal();
    if !options.ephemeral {
        options.nodes = nodes_to_start(&options)?;
        let count = options.nodes();
        if let Some(first_added) = (2..=count).find(|number| fleet::added_marker(&options.data, *number).exists()) {
            options.nodes = Some(first_added - 1);
            options.added_nodes = count - options.nodes();
        }
    }
    options.setup.check(&options.set)?;

    // A person gets the ports of Redis and NATS unasked, so they must never be why the cluster does not start.
    let picks_ports = !plain && options.names_no_port() && options.setup.bind_ip() == Ipv4Addr::LOCALHOST;
    if options.setup.is_requested() && !picks_ports {
        options.redis_port = options.redis_port.or(Some(REDIS_PORT));
        options.nats_port = options.nats_port.or(Some(NATS_PORT));
    }
    if let Err(busy) = ports::check(&options) {
        bail!("{busy}");
    }
    let home = Home::open(&options)?;
    options.credentials = Box::pin(secure::prepare(&options, home.path())).await?;

    let nodes = options.nodes();
    let mut candidates = [REDIS_PORT, NATS_PORT].map(|usual| (0..PORT_TRIES).map(move |turn| usual + turn * PORT_STEP));
    loop {
        if picks_ports {
            [options.redis_port, options.nats_port] =
                candidates.each_mut().map(|ports| ports.find(|first| ports::are_free(*first, nodes)));
        }
        let mut fleet = Fleet::new(&options, home.path())?;
        let result = if plain { plain::run(&mut fleet).await } else { view::run(&mut fleet, &home).await };
        stop(fleet).await;

        let is_taken = |first| picks_ports && !ports::are_free(first, nodes);
        if result.is_ok() || !options.redis_port.into_iter().chain(options.nats_port).any(is_taken) {
            return result.map(|()| ExitCode::SUCCESS);
        }
    }
}

/// As many nodes as the user asks for, else as an earlier run or a restore has left in the data directory. The
/// options of an earlier run also start the nodes that were added during that run.
fn nodes_to_start(options: &Options) -> anyhow::Result<Option<u16>> {
    let data = options.data.display();
    let mut found = None;
    for entry in std::fs::read_dir(&options.data).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix("node-") else { continue };
        let is_unfinished = rest.ends_with(".partial") || entry.path().join("restore.partial").exists();
        ensure!(!is_unfinished, "{data}/{name} is left from an interrupted restore: delete {data} and restore again");

        // A node whose directory was deleted still has its log.
        found = found.max(rest.trim_end_matches(".log").parse::<u16>().ok().filter(|id| *id > 0));
    }

    match (options.nodes, found) {
        (None, Some(found)) if found > NODES_MAX => {
            bail!("{data} has {found} nodes, and dev runs at most {NODES_MAX}: restore with --nodes {NODES_MAX}")
        }
        (Some(asked), Some(found)) if asked < found && fleet::added_marker(&options.data, asked + 1).exists() => {
            return Ok(Some(found));
        }
        (Some(asked), Some(found)) if asked < found => {
            output::warn(format!("{data} has {found} nodes, and --nodes starts only {asked}"));
        }
        _ => {}
    }
    Ok(options.nodes.or(found))
}

/// Stops every node and waits for their end.
pub async fn stop(mut fleet: Fleet) {
    drop(fleet.order(Order::Stop));
    while fleet.next().await.is_some() {}
}

/// The data directory; a temporary one is removed when dropped.
pub enum Home {
    /// Named by the user.
    Kept(PathBuf),
    /// Made for this run.
    Temporary(tempfile::TempDir),
}

impl Home {
    pub fn open(options: &Options) -> anyhow::Result<Self> {
        const CLOSED_TO_OTHERS: u32 = 0o700;
        if options.ephemeral {
            let permissions = Permissions::from_mode(CLOSED_TO_OTHERS);
            let directory = tempfile::Builder::new().prefix("flotilla-dev-").permissions(permissions).tempdir();
            return Ok(Self::Temporary(directory.context("cannot create a temporary directory")?));
        }
        let made = DirBuilder::new().recursive(true).mode(CLOSED_TO_OTHERS).create(&options.data);
        made.with_context(|| format!("cannot create {}", options.data.display()))?;
        Ok(Self::Kept(std::path::absolute(&options.data)?))
    }

    pub fn path(&self) -> &Path {
        match self {
            Self::Kept(path) => path,
            Self::Temporary(directory) => directory.path(),
        }
    }

    fn is_kept(&self) -> bool {
        matches!(self, Self::Kept(_))
    }
}
