//! Keeps the manual true: its links lead somewhere, its reference pages are what the binary says of itself, and its
//! commands print what the pages show. `REWRITE=1` writes the reference pages and the commands' output.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::{Cluster, Options, binary, free_ports, repository};

const WORKER: &str = "docs/develop/worker.md";
/// These pages run on the same four machines, in this order. The first page sets up a secure cluster, and its last
/// section replaces that cluster with one without security. The other pages share the second cluster, which
/// `enable-security.md` secures for the last page.
const ON_MACHINES: [&str; 9] = [
    "docs/cluster.md",
    "docs/operate/operations.md",
    "docs/operate/monitoring.md",
    "docs/operate/upgrades.md",
    "docs/runbook.md",
    BACKUP,
    RESTORE,
    "docs/enable-security.md",
    "docs/security.md",
];
/// This page and `RESTORE` start their dev clusters with an archive location and an encryption key.
const BACKUP: &str = "docs/backup.md";
const RESTORE: &str = "docs/operate/restore.md";
/// This page starts its dev cluster with a secret.
const PERMISSIONS: &str = "docs/operate/permissions.md";
/// This section runs on a dev cluster, even in a page of `ON_MACHINES`.
const ON_ONE_MACHINE: &str = "\n## On one machine\n";
/// `tests/e2e/deploy` follows this page on booted systems.
const INSTALL: &str = "docs/install.md";
/// These pages need the system that their reader moves from.
const BESIDE_A_PEER: [&str; 3] =
    ["docs/develop/from-kafka.md", "docs/develop/from-redis.md", "docs/develop/from-nats.md"];

/// Runs a script of this directory behind `wrapper`.
fn passes(wrapper: &mut Command, script: &str, arguments: &[&str]) {
    let tests = repository().join("tests");
    let work = tempfile::tempdir().expect("a temporary folder");
    wrapper.env("FLOTILLA_BIN", binary()).env("FLOTILLA_WORK", work.path());
    wrapper.arg(tests.join("clients/run")).arg("--python").arg(tests.join("e2e/manual").join(script)).args(arguments);
    assert!(wrapper.status().expect("a process").success(), "{script} {arguments:?} failed");
}

fn passes_on_a_new_cluster(script: &str, arguments: &[&str]) {
    let data = tempfile::tempdir().expect("a temporary folder");
    let settings: &[&str] = match arguments {
        [PERMISSIONS] => &["cluster.secret=the secret of the manual"],
        [BACKUP | RESTORE] => archive_settings(data.path()),
        _ => &[],
    };
    let directory = Some(data.path().to_owned());
    let options = Options { data: directory, settings, redis: true, nats: true, ..Options::default() };
    let cluster = Cluster::start(options);
    let ready = cluster.ready.to_string();
    passes(Command::new("env").env("FLOTILLA_READY", ready).env("FLOTILLA_DEV_DATA", data.path()), script, arguments);
    cluster.stop();
}

/// Puts the archive and its key into `directory`, from where the page links them to its desk.
fn archive_settings(directory: &Path) -> &'static [&'static str] {
    fs::write(directory.join("archive.key"), "the key of the archive in the manual").expect("a file");
    let setting = |key: &str, name: &str| -> &'static str { format!("{key}={}/{name}", directory.display()).leak() };
    vec![setting("archive.to", "vault"), setting("archive.key_file", "archive.key")].leak()
}

/// The Markdown files in `directory` and below it, as paths from the root of the repository.
fn pages_in(directory: &str) -> Vec<String> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(repository().join(directory)).expect("a directory of the manual") {
        let path = format!("{directory}/{}", entry.expect("a file").file_name().to_string_lossy());
        if repository().join(&path).is_dir() {
            pages.extend(pages_in(&path));
        } else if path.ends_with(".md") {
            pages.push(path);
        }
    }
    pages
}

#[test]
fn the_manual_has_no_broken_link() {
    passes(&mut Command::new("env"), "links.py", &[]);
}

#[test]
fn the_manual_has_a_current_reference() {
    passes_on_a_new_cluster("reference.py", &[]);
}

#[test]
fn the_manual_runs_the_readme() {
    passes_on_a_new_cluster("dev.py", &["README.md"]);
}

#[test]
fn the_manual_runs_on_a_dev_cluster() {
    for page in pages_in("docs") {
        let mut others = [WORKER, INSTALL].into_iter().chain(ON_MACHINES).chain(BESIDE_A_PEER);
        let runs_elsewhere = others.any(|other| page == other);
        let text = fs::read_to_string(repository().join(&page)).expect("a page is text");
        if (text.contains("```console") && !runs_elsewhere) || text.contains(ON_ONE_MACHINE) {
            passes_on_a_new_cluster("dev.py", &[&page]);
        }
    }
}

#[test]
#[ignore = "test-all: needs go"]
fn the_manual_runs_its_worker() {
    passes_on_a_new_cluster("dev.py", &[WORKER]);
}

#[test]
#[ignore = "test-all: needs redis-server"]
fn the_manual_moves_in_from_redis() {
    passes_on_a_new_cluster("moving_redis.py", &[&free_ports(1).to_string()]);
}

#[test]
#[ignore = "test-all: needs nats-server"]
fn the_manual_moves_in_from_nats() {
    passes_on_a_new_cluster("moving_nats.py", &[&free_ports(1).to_string()]);
}

#[test]
#[ignore = "test-long: needs java"]
fn the_manual_moves_in_from_kafka() {
    passes_on_a_new_cluster("moving_kafka.py", &[&free_ports(2).to_string()]);
}

#[test]
#[ignore = "test-long: needs openssl and root"]
fn the_manual_runs_on_four_machines() {
    passes(Command::new("unshare").args(["--mount-proc", "--pid", "--kill-child"]), "network.py", &ON_MACHINES);
}
