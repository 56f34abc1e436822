//! A node on loopback, on which a dry run tries definitions. Owns the process and its data directory.
//! Invariants: the node does not outlive this process, and takes no setting from the environment, which may describe a
//! real node of this machine.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use anyhow::{Context, bail};
use model::limits::REPLICAS_PER_NODE_MAX;
use node_tools::{credentials, dev};
use tempfile::TempDir;
use tokio::process::{Child, ChildStdin, Command};

const LISTENERS: [&str; 5] = ["admin", "kafka", "nats", "amqp", "peer"];

/// The addresses are `host:port`, and need neither TLS nor a login. Requests to `admin` carry the node's token.
/// Dropping the value kills the node and deletes its data.
pub struct TemporaryNode {
    pub admin: String,
    pub kafka: String,
    pub nats: String,
    _process: Child,
    _pipe: Option<ChildStdin>,
    _home: TempDir,
}

impl TemporaryNode {
    /// Starts a node with streams enabled, as `flotilla init` configures a cluster.
    pub async fn start() -> anyhow::Result<Self> {
        let owner_only = Permissions::from_mode(0o700);
        let home = tempfile::Builder::new().prefix("flotilla-dry-run-").permissions(owner_only).tempdir();
        let home = home.context("cannot create a temporary directory")?;
        let data = home.path().join("data");
        let log_path = home.path().join("node.log");
        let log = File::create(&log_path)?;
        let ports = dev::unused_ports(LISTENERS.len())?;
        let addresses: [String; LISTENERS.len()] = std::array::from_fn(|index| format!("127.0.0.1:{}", ports[index]));

        let mut command = Command::new(std::env::current_exe().context("cannot find the path of this program")?);
        command.args(["server", "--parent-pipe", "--skip-listening", "--data"]).arg(&data);
        command.args(LISTENERS.iter().zip(&addresses).map(|(name, address)| format!("--{name}={address}")));
        command.arg(format!("--set=limits.partitions_max={REPLICAS_PER_NODE_MAX}"));
        let variables = std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("FLOTILLA_"));
        command.env_clear().envs(variables).stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        let mut process = command.kill_on_drop(true).spawn().context("cannot start a temporary node")?;
        // Waiting for a process closes its standard input, which would stop the node.
        let pipe = process.stdin.take();

        let [admin, kafka, nats, ..] = addresses;
        credentials::use_node_token(&admin, &data);
        tokio::select! {
            ready = Box::pin(dev::wait_for_node(&admin)) => ready?,
            _ = process.wait() => bail!("the temporary node did not start:\n{}", dev::log_tail(&log_path)),
        }
        Ok(Self { admin, kafka, nats, _process: process, _pipe: pipe, _home: home })
    }
}
