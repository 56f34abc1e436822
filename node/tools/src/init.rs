//! `flotilla init`: writes the configuration of a new secure cluster, and the files of its administrator.
//!
//! The command contacts no machine. It puts the CA and the administrator's salted keys into the setting
//! `cluster.initial_credentials`, which the cluster adopts once, when it forms (ADR 053). Each configuration is
//! validated before any file is written. The configurations are written last, so an interrupted run cannot leave a
//! cluster whose password is lost.

pub mod add;
mod draft;
mod hosts;
mod secrets;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use node_base::config::load::{Sources, load};
use node_base::config::units::Setting;

use self::hosts::Host;
use self::secrets::{CA_FILE, ClusterSecrets, PASSWORD_FILE};
use crate::credentials::Login;
use crate::files::{NewFile, create_all};
use crate::{context, output};

pub(crate) const ADMIN_USER: &str = "admin";
pub(crate) const DEV_CONFIG_FILE: &str = "secure.toml";
const CONTEXTS_FILE: &str = "contexts.toml";
/// The highest valid `bootstrap_expect`. Further nodes join the cluster after it has formed.
const INITIAL_NODES_MAX: usize = 5;

#[derive(Debug, Args)]
pub struct Options {
    /// Host name or IP address of each node, comma-separated. Clients and the other nodes connect to these hosts
    #[arg(long, required = true, value_delimiter = ',', value_parser = Host::parse)]
    hosts: Vec<Host>,
    /// Directory for the generated files. Existing files are never overwritten
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// User name of the administrator
    #[arg(long, value_name = "NAME", default_value = ADMIN_USER)]
    admin_user: String,
    #[command(flatten)]
    ports: Ports,
}

#[derive(Debug, Args)]
struct Ports {
    /// Port for Kafka clients
    #[arg(long = "kafka-port", value_name = "PORT", default_value = "9092")]
    kafka: NonZeroU16,
    /// Port for RabbitMQ (AMQP 0-9-1) clients
    #[arg(long = "amqp-port", value_name = "PORT", default_value = "5672")]
    amqp: NonZeroU16,
    /// Port for Redis clients
    #[arg(long = "redis-port", value_name = "PORT", default_value = "6379")]
    redis: NonZeroU16,
    /// Port for NATS clients
    #[arg(long = "nats-port", value_name = "PORT", default_value = "4222")]
    nats: NonZeroU16,
    /// Port for the admin API and the web console
    #[arg(long = "admin-port", value_name = "PORT", default_value = "9640")]
    http: NonZeroU16,
    /// Port for connections from other nodes
    #[arg(long = "peer-port", value_name = "PORT", default_value = "9740")]
    peer: NonZeroU16,
}

impl Ports {
    fn by_listener(&self) -> [(&'static str, u16); 6] {
        [
            ("kafka", self.kafka.get()),
            ("amqp", self.amqp.get()),
            ("redis", self.redis.get()),
            ("nats", self.nats.get()),
            ("admin", self.http.get()),
            ("peer", self.peer.get()),
        ]
    }
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    hosts::check(&options.hosts)?;
    let mut taken = BTreeSet::new();
    for (listener, port) in options.ports.by_listener() {
        ensure!(taken.insert(port), "two listeners would use port {port}: change --{listener}-port");
    }

    let directory = std::path::absolute(&options.out)?;
    let secrets = ClusterSecrets::generate(&options.admin_user).await?;
    let mut files = secrets.client_files();
    files.push(NewFile::private(CONTEXTS_FILE, options.contexts(&directory)?));
    for id in 1..=options.hosts.len() {
        let name = config_file(id);
        let text = options.node_config(id, &directory, &secrets);
        load(&Sources { file: Some((name.clone(), text.clone())), ..Sources::default() })?;
        files.push(NewFile::private(&name, text));
    }
    create_all(&directory, &files)?;

    if options.hosts.len() < 3 {
        output::warn("a cluster with fewer than three nodes is unavailable while any node is down");
    }
    output::write(options.remaining_steps(&directory).as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

impl Options {
    fn addresses(&self, port: NonZeroU16) -> Vec<String> {
        self.hosts.iter().map(|host| host.with_port(port.get())).collect()
    }

    fn contexts(&self, directory: &Path) -> anyhow::Result<String> {
        let login = Login::with_files(&self.admin_user, directory.join(PASSWORD_FILE), directory.join(CA_FILE));
        let name = directory.file_name().and_then(|name| name.to_str()).unwrap_or("flotilla");
        let bootstrap = self.addresses(self.ports.kafka).join(",");
        context::file_with_one(name, bootstrap, self.addresses(self.ports.http).join(","), login)
    }

    fn node_config(&self, id: usize, directory: &Path, secrets: &ClusterSecrets) -> String {
        let host = &self.hosts[id - 1];
        let mut seeds = self.addresses(self.ports.peer);
        seeds.truncate(INITIAL_NODES_MAX);
        let is_initial_node = id <= seeds.len();
        let data = if host.is_loopback() { trial_data(directory, id) } else { PathBuf::from("/var/lib/flotilla") };

        let mut lines = vec![
            "# Written by `flotilla init`. This file contains secrets.".to_owned(),
            format!("node_id = {id}"),
            format!("data = {}", data.show()),
            format!("seeds = {}", seeds.show()),
            format!("bootstrap_expect = {}", if is_initial_node { seeds.len() } else { 1 }),
            "cluster.three_replicas_for_two = true".to_owned(),
            String::new(),
        ];
        for (listener, port) in self.ports.by_listener() {
            lines.push(format!("listeners.{listener} = \"{}\"", SocketAddr::new(host.bind, port)));
        }
        lines.push(String::new());
        for (listener, port) in self.ports.by_listener() {
            lines.push(format!("advertise.{listener} = \"{}\"", host.with_port(port)));
        }
        lines.push(String::new());
        lines.push(secrets.settings(is_initial_node));
        lines.join("\n")
    }

    fn remaining_steps(&self, directory: &Path) -> String {
        let Ports { kafka, amqp, redis, nats, http, peer } = &self.ports;
        let path = |name: &str| shell_word(&self.out.join(name));
        let mut files = Vec::new();
        let mut local_commands = String::new();
        for (index, host) in self.hosts.iter().enumerate() {
            let file = path(&config_file(index + 1));
            local_commands += &format!("\n     flotilla server --config {file} &");
            files.push([file, format!("the configuration of {} (secret)", host.name)]);
        }
        files.push([path(PASSWORD_FILE), format!("the password of the user {} (secret)", self.admin_user)]);
        files.push([path(CA_FILE), "the CA certificate that clients must trust".to_owned()]);
        files.push([path(CONTEXTS_FILE), "the context for the command line".to_owned()]);

        let start = if self.hosts.iter().all(Host::is_loopback) {
            format!("Start the nodes:{local_commands}")
        } else {
            format!(
                "Open port {peer} between the hosts, and ports {kafka}, {amqp}, {redis}, {nats} and {http} for clients.
   On each host, install the Flotilla package, copy its configuration file, and start the node. For node 1:{}",
                install_commands("node1.toml")
            )
        };
        format!(
            "{}
1. {start}
2. Connect from this machine:
     export FLOTILLA_CONTEXTS={}
     flotilla cluster health --wait
3. Add an application:
     flotilla user add shop --app shop. --out shop

When the cluster is healthy, delete cluster.initial_credentials from the configuration files.
Otherwise, the first password and CA become valid again if all nodes lose their data.
",
            output::table(["FILE", "CONTENTS"], &files),
            shell_word(&directory.join(CONTEXTS_FILE))
        )
    }
}

fn config_file(id: impl Display) -> String {
    format!("node{id}.toml")
}

/// The data directory of a node on a loopback address, which shares this machine with the other nodes.
fn trial_data(directory: &Path, id: impl Display) -> PathBuf {
    directory.join(format!("node-{id}"))
}

/// The commands that start the packaged node with the configuration `file`. Each begins a new, indented line.
fn install_commands(file: &str) -> String {
    format!(
        "
     sudo install -D -g flotilla -m 640 {file} /etc/flotilla/node.toml && rm {file}
     sudo systemctl enable --now flotilla"
    )
}

pub(crate) fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-/".contains(letter));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// The absolute paths of the files of `flotilla dev --secure`.
#[derive(Clone, Debug)]
pub(crate) struct DevCredentials {
    /// The security settings, for the `--config` option of every node.
    pub config: PathBuf,
    pub ca: PathBuf,
    /// The initial password of [`ADMIN_USER`].
    pub password_file: PathBuf,
}

/// Creates `directory` with new credentials, unless an earlier run has done so. The directory must not hold other
/// files. Only a new cluster adopts the credentials: existing data directories keep their users and their CA, if any.
pub(crate) async fn dev_credentials(directory: &Path) -> anyhow::Result<DevCredentials> {
    let directory = std::path::absolute(directory)?;
    let config = directory.join(DEV_CONFIG_FILE);
    if !config.exists() {
        let secrets = ClusterSecrets::generate(ADMIN_USER).await?;
        let mut files = secrets.client_files();
        files.push(NewFile::private(DEV_CONFIG_FILE, secrets.settings(true)));

        // The rename makes all files appear at once, so an interrupted run can be repeated.
        let staging = directory.with_extension(format!("{:08x}", rand::random::<u32>()));
        create_all(&staging, &files)?;
        let renamed = std::fs::rename(&staging, &directory).inspect_err(|_| drop(std::fs::remove_dir_all(&staging)));
        renamed.with_context(|| format!("cannot create {}", directory.display()))?;
    }
    Ok(DevCredentials { config, ca: directory.join(CA_FILE), password_file: directory.join(PASSWORD_FILE) })
}
