//! The allowed imports between crates and between the rooms of `node`, and the sole owners of the big dependencies.

use std::process::Command;

use crate::tree::{ROOMS_OF_CLI, Source, Tree};

/// What a leaf stands on. No door is among these, so the compiler keeps the doors apart.
const BELOW_LEAVES: &[&str] = &["model", "wire", "node/core"];

/// Each crate's folder, and the folders of the crates that it may depend on. A folder includes those below it.
const CRATES: &[(&str, &[&str])] = &[
    ("model", &[]),
    ("wire", &[]),
    ("storage", &["model"]),
    ("raft", &["model", "storage"]),
    ("node/core", &["model", "wire", "storage", "raft"]),
    ("node/kafka", BELOW_LEAVES),
    ("node/amqp", BELOW_LEAVES),
    ("node/redis", BELOW_LEAVES),
    ("node/nats", BELOW_LEAVES),
    ("node/admin", BELOW_LEAVES),
    ("node/decode", &[]),
    ("node/console", &["model", "wire", "node/core", "node/decode"]),
    ("node/s3", &["node/core"]),
    // The commands read `/v1` with the types that wrote it.
    ("node/cli", &["model", "wire", "storage", "raft", "node/core", "node/admin", "node/s3", "node/decode"]),
    ("node", &["model", "node"]),
    ("node/embedded", &["model", "wire", "storage", "node"]),
    ("sim", &["model", "wire", "storage", "raft", "node"]),
    ("tests", &[]),
];

/// What every other room of `node` may import. Among themselves, these know only `config`.
const GROUND: &[&str] = &["config", "log_limit", "metrics", "seams", "tasks", "telemetry"];

/// Each room of the core and each leaf, and the rooms that it may import besides.
const ROOMS: &[(&str, &[&str])] = &[
    ("config", &[]),
    ("metrics", &[]),
    ("seams", &[]),
    ("tasks", &[]),
    ("telemetry", &[]),
    ("log_limit", &[]),
    ("router", &[]),
    ("rpc", &[]),
    ("peer", &["router", "rpc"]),
    ("message", &["rpc"]),
    ("base", &["router", "rpc", "peer", "message"]),
    ("access", &["rpc", "peer", "base"]),
    ("log", &["router", "rpc", "peer", "message", "base", "access"]),
    ("cluster", &["router", "rpc", "peer", "base", "access"]),
    ("groups", &["router", "rpc", "peer", "base", "access", "log", "cluster"]),
    ("delivery", &["router", "rpc", "peer", "message", "base", "access", "log", "cluster"]),
    ("queues", &["rpc", "peer", "message", "base", "access", "log", "cluster", "delivery"]),
    ("keys", &["access", "delivery", "queues"]),
    ("subjects", &["rpc", "peer", "message", "base", "access", "cluster", "delivery", "queues"]),
    ("shares", &["base", "access", "log", "cluster", "groups", "delivery", "queues"]),
    ("backup", &["rpc", "peer", "base", "access", "cluster"]),
    ("archive", &["rpc", "peer", "base", "access", "cluster", "backup"]),
    ("recovery", &["router", "rpc", "peer", "base", "access", "groups", "delivery"]),
    ("actors", &["router", "base", "log", "cluster", "groups"]),
    ("monitor", &["rpc", "peer", "base", "access", "cluster", "groups", "delivery", "queues", "archive"]),
    (
        "rooms",
        &[
            "base", "access", "log", "cluster", "groups", "queues", "keys", "subjects", "shares", "backup", "archive",
            "monitor", "recovery",
        ],
    ),
    ("manifest", &["base", "access", "cluster", "delivery", "queues", "subjects", "rooms"]),
    ("migrations", &["base", "access", "cluster", "delivery"]),
    ("listening", &["base", "cluster"]),
    ("kafka", &["message", "base", "access", "log", "cluster", "groups", "delivery", "shares", "listening"]),
    ("amqp", &["message", "base", "access", "cluster", "delivery", "queues", "listening"]),
    ("redis", &["message", "base", "access", "cluster", "delivery", "queues", "keys", "subjects", "listening"]),
    ("nats", &["message", "base", "access", "cluster", "delivery", "queues", "subjects", "listening"]),
    (
        "admin",
        &[
            "message",
            "base",
            "access",
            "log",
            "cluster",
            "groups",
            "delivery",
            "queues",
            "subjects",
            "backup",
            "archive",
            "monitor",
            "rooms",
            "manifest",
            "migrations",
            "recovery",
        ],
    ),
    ("console", &["message", "base", "access", "log", "cluster", "groups", "delivery", "queues", "monitor", "rooms"]),
    ("s3", &[]),
    ("client", &[]),
    ("bench", &["client", "cli", "cluster", "admin"]),
    (
        "cli",
        &[
            "message",
            "base",
            "access",
            "cluster",
            "groups",
            "delivery",
            "queues",
            "backup",
            "archive",
            "monitor",
            "admin",
            "client",
            "bench",
            "manifest",
            "migrations",
            "recovery",
        ],
    ),
];

/// A dependency, and the only places that may name it.
const OWNERS: &[(&str, &[&str])] = &[
    // The log filter names one of this dependency's modules in a string.
    ("openraft", &["raft/", "node/core/src/config/log_filter.rs"]),
    ("rocksdb", &["storage/"]),
    ("bincode", &["storage/"]),
    ("ractor", &["node/core/src/actors"]),
    ("rustls", &["node/core/src/seams/tls/"]),
    ("rcgen", &["node/core/src/seams/tls/"]),
    ("object_store", &["node/s3/"]),
    ("apache_avro", &["node/decode/"]),
    ("turmoil", &["sim/"]),
    ("kacrab_protocol", &["wire/"]),
];

pub fn crates(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (name, allowed) in CRATES {
        let manifest = tree.text(&format!("{name}/Cargo.toml"));
        let dependencies = manifest.split("[dependencies]").nth(1).unwrap_or_default();
        let dependencies = dependencies.split("\n[").next().unwrap_or_default();
        for (other, _) in CRATES.iter().filter(|(other, _)| !allowed.iter().any(|folder| other.starts_with(folder))) {
            let named = dependencies.lines().any(|line| {
                line.split(['.', '=', ' ']).next().is_some_and(|dependency| dependency == other.replace('/', "-"))
            });
            if named {
                violations.push(format!("{name}/Cargo.toml: {name} must not depend on {other}"));
            }
        }
    }
    violations
}

pub fn rooms(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (room, allowed) in ROOMS {
        let is_ground = |other: &str| GROUND.contains(&other) && (!GROUND.contains(room) || other == "config");
        let others = ROOMS.iter().map(|(other, _)| *other);
        let banned: Vec<_> =
            others.filter(|other| other != room && !allowed.contains(other) && !is_ground(other)).collect();

        for source in tree.room(room) {
            for (number, line) in source.text.lines().enumerate() {
                for other in banned.iter().filter(|other| imports(source, line, other)) {
                    violations.push(format!("{}:{}: {room} must not import {other}", source.path, number + 1));
                }
            }
        }
    }
    violations
}

fn imports(source: &Source, line: &str, room: &str) -> bool {
    let is_in_cli = source.path.starts_with("node/cli/");
    let path = match room {
        "cli" => return is_in_cli && line.replace("crate::client", "").contains("crate::"),
        "admin" => "node_admin".to_owned(),
        _ if source.path.starts_with("node/core/") || (is_in_cli && ROOMS_OF_CLI.contains(&room)) => {
            format!("crate::{room}")
        }
        _ => format!("node_core::{room}"),
    };
    line.contains(&format!("{path}::")) || line.contains(&format!("{path};"))
}

pub fn owners(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for source in tree.sources.iter().filter(|source| !source.path.starts_with("tests/")) {
        for (dependency, homes) in OWNERS {
            let at_home = homes.iter().any(|home| source.path.starts_with(home));
            let named = source.text.contains(&format!("{dependency}::"));
            if named && !at_home {
                violations.push(format!("{}: {dependency} belongs to {}", source.path, homes.join(", ")));
            }
        }
    }
    violations
}

pub fn linked(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (package, banned) in [
        ("sim", "librocksdb-sys"),
        ("sim", "ring"),
        ("sim", "flotilla-console"),
        ("sim", "apache-avro"),
        ("sim", "object_store"),
        ("flotilla", "turmoil"),
        ("flotilla", "amq-protocol"),
        ("flotilla-embedded", "tikv-jemalloc"),
        ("flotilla-embedded", "clap"),
        ("flotilla-embedded", "rustls"),
        ("flotilla-embedded", "object_store"),
    ] {
        let listed = Command::new(env!("CARGO"))
            .args(["tree", "--locked", "--offline", "--edges", "normal", "--prefix", "none", "-p", package])
            .current_dir(&tree.root)
            .output()
            .expect("cargo tree runs");
        assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
        if String::from_utf8_lossy(&listed.stdout).lines().any(|line| line.starts_with(banned)) {
            violations.push(format!("{package} must not link {banned}"));
        }
    }
    violations
}

pub fn explained(tree: &Tree) -> Vec<String> {
    let manifest = tree.text("Cargo.toml");
    let explained = tree.text("docs/internals/dependencies.md");
    let section = manifest.split("[workspace.dependencies]").nth(1).unwrap_or_default();
    let section = section.split("\n[").next().unwrap_or_default();
    section
        .lines()
        .filter_map(|line| line.split([' ', '=', '.']).next())
        .filter(|name| !name.is_empty() && !name.starts_with('#'))
        .filter(|name| !CRATES.iter().any(|(ours, _)| ours.replace('/', "-") == *name))
        .filter(|name| !explained.contains(&format!("`{name}`")))
        .map(|name| format!("docs/internals/dependencies.md: no line on `{name}`"))
        .collect()
}

/// A package that the profile does not name would be optimised like a dependency, with each change.
pub fn profiled(tree: &Tree) -> Vec<String> {
    let workspace = tree.text("Cargo.toml");
    let profile =
        workspace.split("\n[").find(|section| section.starts_with("profile.dev.package]")).unwrap_or_default();
    let mut violations = Vec::new();
    for (folder, _) in CRATES {
        let package = folder.replace("node", "flotilla").replace('/', "-");
        if !profile.contains(&format!("\n{package} = ")) {
            violations.push(format!("Cargo.toml: profile.dev.package does not name {package}"));
        }
    }
    violations
}
