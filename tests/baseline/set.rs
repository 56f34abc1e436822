//! The stored folders of three nodes, and a cluster that runs on a copy of them with its clocks set to when they were
//! written.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use harness::{Server, Servers, binary, clock, repository};
use serde_json::Value;

use crate::told::{lacks, with_floors, with_lags, without_deleted};
use crate::{READY_WITHIN, SAME_WITHIN};

/// Nodes of every set.
pub const NODES: u16 = 3;
pub const SETTINGS: &[&str] = &["storage.memtable_bytes=1MiB"];
/// The setting that a cluster needs before it can enforce authorization.
pub const SECRET: &str = "cluster.secret=sixteen bytes or more";
/// The `admin.token` of every node.
pub const TOKEN: &str = "the-token-of-the-nodes-of-a-test";
/// The directory in an archive that has the single node from which the cluster migrates.
pub const SOURCE: &str = "source";
/// The key set of the nodes' token issuer, relative to their working directory. client/tokens.py signs the tokens.
const ISSUER_KEYS: &str = "issuer-keys.json";
/// The most differences that a failure shows.
const SHOWN: usize = 40;

/// Folders of nodes in one archive, and beside it what clients could read from them.
pub struct Set {
    /// `RELEASE/ENDING`.
    pub name: String,
}

/// A running cluster on a copy.
pub struct Open {
    pub servers: Servers,
}

fn stored() -> PathBuf {
    repository().join("tests/baseline")
}

impl Set {
    pub fn new(release: &str, ending: &str) -> Self {
        Self { name: format!("{release}/{ending}") }
    }

    /// The sets of all releases with this `ending`.
    pub fn all(ending: &str) -> Vec<Self> {
        let found = std::fs::read_dir(stored()).expect("tests/baseline is there").map(|entry| entry.expect("an entry"));
        let mut releases: Vec<String> = found.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        releases.sort_unstable();
        let sets = releases.iter().map(|release| Self::new(release, ending));
        sets.filter(|set| set.archive().exists()).collect()
    }

    pub fn archive(&self) -> PathBuf {
        stored().join(format!("{}.tar.xz", self.name))
    }

    /// The compressed JSON file that records what clients could read.
    pub fn page(&self) -> PathBuf {
        stored().join(format!("{}.json.xz", self.name))
    }

    /// The content of the page: `day` (seconds since 1970) and `holds` (what clients could read).
    pub fn told(&self) -> Value {
        let json = Command::new("xz").arg("-dc").arg(self.page()).output().expect("xz runs");
        succeeded("xz", &json);
        with_floors(with_lags(serde_json::from_slice(&json.stdout).expect("JSON")))
    }

    pub fn day(&self) -> i64 {
        self.told()["day"].as_i64().expect("each page says its day")
    }

    /// The storage level of the cluster. The first release does not report its level.
    pub fn level(&self) -> i64 {
        self.told()["holds"]["cluster"]["features"]["storage.version"]["level"].as_i64().unwrap_or(1)
    }
}

impl Open {
    /// Opens a copy with the clocks set to the `day` of its page.
    pub fn copy(set: &Set) -> Self {
        Self::copy_on(&set.archive(), set.day())
    }

    /// Opens a copy of an archive with the clocks set to `day`.
    pub fn copy_on(archive: &Path, day: i64) -> Self {
        Self::unpack(Servers::new(NODES, SETTINGS), archive, day)
    }

    /// Like [`Self::copy_on`], with servers that the caller has prepared.
    pub fn unpack(servers: Servers, archive: &Path, day: i64) -> Self {
        extract(&servers, archive);
        Self::start(servers, day)
    }

    /// Starts servers whose folders are in place.
    pub fn start(servers: Servers, day: i64) -> Self {
        let mut servers = prepare(servers, day - today());
        servers.start_all();
        servers.ready_within(READY_WITHIN);
        Self { servers }
    }

    /// Starts the source of the cluster's migrations, if the archive has one.
    pub fn start_source(&self, day: i64) -> Option<Self> {
        let stored = self.servers.home.path().join(SOURCE);
        if !stored.exists() {
            return None;
        }
        let source = Servers::new(1, SETTINGS);
        std::fs::rename(stored, &source.nodes[0].data).expect("the directory replaces an empty one");
        Some(Self::start(source, day))
    }

    /// Runs one of the programs in `client` against the cluster; gives what it prints.
    pub fn run(&self, program: &str, arguments: &[&str]) -> String {
        run(&self.servers, program, arguments)
    }

    /// All that clients can read.
    pub fn read(&self) -> Value {
        serde_json::from_str(&self.run("read.py", &[])).expect("JSON")
    }

    /// Waits until clients can read everything in `told`.
    pub fn await_same(&self, told: &Value) {
        let told = without_deleted(told.clone());
        let started = Instant::now();
        loop {
            let lacking = lacks(&told, &without_deleted(self.read()));
            if lacking.is_empty() {
                return;
            }
            let first = lacking.iter().take(SHOWN).cloned().collect::<Vec<_>>().join("\n");
            assert!(started.elapsed() < SAME_WITHIN, "{} differences:\n{first}", lacking.len());
        }
    }
}

/// Puts the directories of an archive in place.
pub fn extract(servers: &Servers, archive: &Path) {
    let unpacked = Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(servers.home.path()).output();
    succeeded("tar", &unpacked.expect("tar runs"));
}

/// Gives the nodes what the programs in `client` need: all ports, the admin token, an issuer of tokens, and clocks that
/// are `shift` seconds off.
pub fn prepare(mut servers: Servers, shift: i64) -> Servers {
    let ids = servers.ids();
    clock::turn(&mut servers, &ids, shift);
    let home = servers.home.path().display().to_string();
    for node in &mut servers.nodes {
        node.launcher.extend(["env".to_owned(), "-C".to_owned(), home.clone()]);
        node.environment.extend([
            ("FLOTILLA__ADMIN__TOKEN", TOKEN.to_owned()),
            ("FLOTILLA__OAUTH__CORP__ISSUER", "https://issuer.invalid".to_owned()),
            ("FLOTILLA__OAUTH__CORP__AUDIENCE", "flotilla".to_owned()),
            ("FLOTILLA__OAUTH__CORP__KEYS", ISSUER_KEYS.to_owned()),
        ]);
    }
    servers.with_redis().with_nats()
}

/// Lets new nodes fetch the issuer's keys. Other nodes must use the keys that their data directories have stored.
pub fn publish_issuer_keys(servers: &Servers) {
    std::fs::copy(stored().join("client").join(ISSUER_KEYS), servers.home.path().join(ISSUER_KEYS)).expect("a file");
}

/// Seconds since 1970.
pub fn today() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is past 1970").as_secs() as i64
}

/// Runs one of the programs in `client` against these servers; gives what it prints.
pub fn run(servers: &Servers, program: &str, arguments: &[&str]) -> String {
    run_with_source(servers, None, program, arguments)
}

/// Like [`run`], for a program that migrates from `source`.
pub fn run_with_source(servers: &Servers, source: Option<&Open>, program: &str, arguments: &[&str]) -> String {
    let mut command = Command::new(repository().join("tests/clients/run"));
    command.arg("--python").arg(stored().join("client").join(program)).args(arguments);
    command.envs([
        ("FLOTILLA_BOOTSTRAP", servers.bootstrap()),
        ("FLOTILLA_AMQP", servers.amqp()),
        ("FLOTILLA_ADMIN", servers.addresses(Server::admin)),
        ("FLOTILLA_REDIS", servers.addresses(Server::redis)),
        ("FLOTILLA_NATS", servers.addresses(Server::nats)),
        ("FLOTILLA_TOKEN", TOKEN.to_owned()),
    ]);
    command.env("FLOTILLA_BIN", binary()).env("CLOCK_SHIFT", &servers.nodes[0].environment["CLOCK_SHIFT"]);
    if let Some(source) = source {
        let node = &source.servers.nodes[0];
        command.envs([
            ("SOURCE_KAFKA", node.kafka().to_string()),
            ("SOURCE_NATS", node.nats().to_string()),
            ("SOURCE_REDIS", node.redis().to_string()),
        ]);
    }
    let output = command.output().expect("tests/clients/run starts");
    succeeded(program, &output);
    String::from_utf8(output.stdout).expect("the program prints text")
}

pub fn succeeded(what: &str, output: &Output) {
    let said = [output.stdout.as_slice(), &output.stderr].concat();
    assert!(output.status.success(), "{what}: {}", String::from_utf8_lossy(&said));
}
