//! The allowed dependencies between crates and between the modules of a crate, and the owners of large dependencies.
//! Cargo already rejects a cycle of crates. These rules keep crates on the same level apart, too.

use std::process::Command;

use crate::imports;
use crate::tree::{Source, Tree, has_code};

/// The layers of the workspace, from the lowest to the highest. A crate depends only on crates in lower layers.
const LAYERS: &[&[&str]] = &[
    &["model", "wire", "node/decode"],
    &["storage"],
    &["raft"],
    &["node/base"],
    &["node/peer", "node/s3", "node/client"],
    &["node/cluster"],
    &["node/groups", "node/delivery", "node/archive"],
    &["node/queues"],
    &["node/services"],
    &["node/server", "node/kafka", "node/amqp", "node/redis", "node/nats", "node/admin", "node/console"],
    &["node/tools"],
    &["node/bench", "node/migrate"],
    &["node/cli"],
    &["node"],
    &["node/embedded"],
    &["sim", "tests"],
];

/// The same for the modules of the crates that have several subjects.
const MODULE_LAYERS: &[(&str, &[&[&str]])] = &[
    (
        "node/base",
        &[
            &["config"],
            &["log_limit", "memory", "metrics", "platform", "retry", "tasks", "telemetry"],
            &["message", "router"],
        ],
    ),
    ("node/peer", &[&["call"], &["rpc"], &["peer"], &["format20"]]),
    (
        "node/cluster",
        &[
            &["base"],
            &["access", "reports", "verdict"],
            &["connections", "log", "metadata", "replicas"],
            &["health", "leadership", "membership", "security", "settings"],
            &["listening", "operations", "topics"],
        ],
    ),
    ("node/archive", &[&["backup"], &["archive"]]),
    ("node/queues", &[&["queues"], &["keys", "shares", "subjects"]]),
    (
        "node/services",
        &[
            &["rule_check"],
            &["migrations", "monitor", "recovery"],
            &["handles"],
            &["applications"],
            &["protocols", "manifest"],
        ],
    ),
];

/// The modules that serve other protocols, although their crates are dependencies of this protocol.
const NOT_FOR_PROTOCOL: &[(&str, &[&str])] = &[
    ("kafka", &["node_queues::keys", "node_queues::subjects", "node_queues::Queues"]),
    ("amqp", &["node_cluster::log", "node_queues::keys", "node_queues::shares", "node_queues::subjects"]),
    ("redis", &["node_cluster::log", "node_queues::shares"]),
    ("nats", &["node_cluster::log", "node_queues::keys", "node_queues::shares"]),
];

/// A dependency, and the only places that may name it.
const OWNERS: &[(&str, &[&str])] = &[
    // The log filter names one of this dependency's modules in a string.
    ("openraft", &["raft/", "node/base/src/config/log_filter.rs"]),
    ("rocksdb", &["storage/"]),
    ("bincode", &["storage/"]),
    ("ractor", &["node/server/src/actors"]),
    ("rustls", &["node/base/src/platform/tls/"]),
    ("rcgen", &["node/base/src/platform/tls/"]),
    ("object_store", &["node/s3/"]),
    ("pulldown_cmark", &["node/console/src/manual/"]),
    ("protox_parse", &["node/decode/"]),
    ("turmoil", &["sim/"]),
    ("kacrab_protocol", &["wire/"]),
    ("async_nats", &["node/migrate/"]),
];

/// Each member of `layers`, with the other members that are not in a lower layer.
fn forbidden<'a>(layers: &[&[&'a str]]) -> Vec<(&'a str, Vec<&'a str>)> {
    let mut forbidden = Vec::new();
    for (height, layer) in layers.iter().enumerate() {
        for member in *layer {
            let others = layers[height..].concat().into_iter().filter(|other| other != member);
            forbidden.push((*member, others.collect()));
        }
    }
    forbidden
}

pub fn crates(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (name, others) in forbidden(LAYERS) {
        for other in others.iter().filter(|other| tree.depends_on(name, other)) {
            violations.push(format!("{name}/Cargo.toml: {name} must not depend on {other}"));
        }
    }
    violations
}

pub fn modules(tree: &Tree) -> Vec<String> {
    let imports = imports::among(&tree.product());
    let mut violations = Vec::new();
    for (package, layers) in MODULE_LAYERS {
        for (module, others) in forbidden(layers) {
            let forbidden_files: Vec<&Source> = others.iter().flat_map(|other| tree.module(package, other)).collect();
            for source in tree.module(package, module) {
                let Some(imported) = imports.get(source.path.as_str()) else { continue };
                for file in forbidden_files.iter().filter(|file| imported.contains(file.path.as_str())) {
                    violations.push(format!("{}: {module} must not import {}", source.path, file.path));
                }
            }
        }
    }
    violations
}

pub fn protocols(tree: &Tree) -> Vec<String> {
    let mut violations = Vec::new();
    for (protocol, modules) in NOT_FOR_PROTOCOL {
        for source in tree.below(&format!("node/{protocol}/src/")) {
            for module in modules.iter().filter(|module| has_code(&source.text, module)) {
                violations.push(format!("{}: {protocol} must not import {module}", source.path));
            }
        }
    }
    violations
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
        ("sim", "node-console"),
        ("sim", "protox-parse"),
        ("sim", "object_store"),
        ("flotilla", "turmoil"),
        ("flotilla", "amq-protocol"),
        ("flotilla-embedded", "tikv-jemalloc"),
        ("flotilla-embedded", "clap"),
        // The space excludes `rustls-pki-types`, which reads PEM and has no cryptography.
        ("flotilla-embedded", "rustls "),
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
        .filter(|name| !LAYERS.concat().iter().any(|ours| ours.replace('/', "-") == *name))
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
    for directory in LAYERS.concat() {
        let manifest = tree.text(&format!("{directory}/Cargo.toml"));
        let package = manifest.split('"').nth(1).expect("a manifest begins with the name of its package");
        if !profile.contains(&format!("\n{package} = ")) {
            violations.push(format!("Cargo.toml: profile.dev.package does not name {package}"));
        }
    }
    violations
}
