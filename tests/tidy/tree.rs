//! The repository as the rules see it: every tracked Rust file, read and parsed once.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Names allowed at the top of the repository.
const ROOT: &[&str] = &[
    ".cargo",
    ".ci",
    ".config",
    ".github",
    ".gitignore",
    ".python-version",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "Makefile",
    "README.md",
    "SECURITY.md",
    "clippy.toml",
    "deny.toml",
    "deploy",
    "docs",
    "model",
    "node",
    "raft",
    "rust-toolchain.toml",
    "rustfmt.toml",
    "sim",
    "storage",
    "tests",
    "wire",
];

/// One tracked Rust source file.
pub struct Source {
    /// Path from the root of the repository.
    pub path: String,
    pub text: String,
    pub syntax: syn::File,
}

impl Source {
    pub fn parse(path: &str, text: &str) -> Self {
        let syntax = syn::parse_file(text).unwrap_or_else(|error| panic!("{path}: {error}"));
        Source { path: path.to_owned(), text: text.to_owned(), syntax }
    }

    /// The crate and the modules that lead to this file: `model/src/cursor/meta.rs` is `model`, `cursor`, `meta`.
    pub fn module(&self) -> Vec<String> {
        let path = self.path.strip_prefix("node/").filter(|below| below.contains("/src/")).unwrap_or(&self.path);
        let names = path.trim_end_matches(".rs").split('/');
        names.filter(|name| !["src", "lib", "mod"].contains(name)).map(str::to_owned).collect()
    }

    /// Test code has no line budget for functions.
    pub fn is_test(&self) -> bool {
        self.path.starts_with("tests/") || self.path.contains("/tests/") || self.path.ends_with("/tests.rs")
    }
}

/// The tracked files of the repository.
pub struct Tree {
    pub root: PathBuf,
    pub tracked: Vec<String>,
    pub sources: Vec<Source>,
}

impl Tree {
    pub fn load() -> Self {
        let root = harness::repository();
        let tracked = files_not_ignored(&root);
        assert!(tracked.iter().any(|path| path == "Cargo.toml"), "not a checkout of the repository: {root:?}");
        let sources = tracked.iter().filter(|path| path.ends_with(".rs")).map(|path| read(&root, path)).collect();
        Self { root, tracked, sources }
    }

    /// The sources of the crates, without the files that only tests compile.
    pub fn product(&self) -> Vec<&Source> {
        let mut test_modules = Vec::new();
        for source in &self.sources {
            for item in &source.syntax.items {
                if let syn::Item::Mod(child) = item
                    && is_test_item(item)
                {
                    test_modules.push([source.module(), vec![child.ident.to_string()]].concat());
                }
            }
        }
        let is_test = |source: &Source| {
            let module = source.module();
            source.is_test()
                || source.path.ends_with("_tests.rs")
                || test_modules.iter().any(|test| module.starts_with(test))
        };
        self.sources.iter().filter(|source| source.path.contains("/src/") && !is_test(source)).collect()
    }

    /// The sources of a top-level module of the crate in the directory `package`, without its tests.
    pub fn module(&self, package: &str, name: &str) -> Vec<&Source> {
        let path = format!("{package}/src/{name}");
        self.select(&path, |source| source.path.strip_prefix(&path).is_some_and(|rest| rest.starts_with(['/', '.'])))
    }

    /// Whether the crate in the directory `package` depends on that in `other`, outside its tests.
    pub fn depends_on(&self, package: &str, other: &str) -> bool {
        let manifest = self.text(&format!("{package}/Cargo.toml"));
        let section = manifest.split("\n[").find(|section| section.starts_with("dependencies]")).unwrap_or_default();
        let names = [other.replace('/', "-"), other.replace("node/", "flotilla-")];
        section.lines().filter_map(|line| line.split(['.', '=', ' ']).next()).any(|name| names.contains(&name.into()))
    }

    /// The sources below a directory, without its tests.
    pub fn below(&self, directory: &str) -> Vec<&Source> {
        self.select(directory, |source| source.path.starts_with(directory))
    }

    fn select(&self, place: &str, is_there: impl Fn(&Source) -> bool) -> Vec<&Source> {
        let found: Vec<_> = self.sources.iter().filter(|source| is_there(source) && !source.is_test()).collect();
        assert!(!found.is_empty(), "a rule would pass on nothing: {place} has no files");
        found
    }

    pub fn text(&self, path: &str) -> String {
        std::fs::read_to_string(self.root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }
}

/// Git reads the `.gitignore` files. It gets an empty repository, because a source archive has none.
fn files_not_ignored(root: &Path) -> Vec<String> {
    let repository = tempfile::tempdir().expect("a temporary folder");
    let git = |args: &[&str]| {
        let mut git = Command::new("git");
        git.env("GIT_DIR", repository.path()).env("GIT_WORK_TREE", root).current_dir(root);
        git.args(args).output().expect("git runs").stdout
    };

    git(&["init"]);
    let listed = git(&["ls-files", "--others", "--exclude-standard"]);
    String::from_utf8_lossy(&listed).lines().map(str::to_owned).collect()
}

fn read(root: &Path, path: &str) -> Source {
    let text = std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    Source::parse(path, &text)
}

/// Whether `text` has `code`, and not only as the start of a longer name.
pub fn has_code(text: &str, code: &str) -> bool {
    text.split(code).skip(1).any(|rest| !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_'))
}

/// Whether `item` is marked `#[cfg(test)]`.
pub fn is_test_item(item: &syn::Item) -> bool {
    let attributes = match item {
        syn::Item::Fn(item) => &item.attrs,
        syn::Item::Impl(item) => &item.attrs,
        syn::Item::Mod(item) => &item.attrs,
        syn::Item::Use(item) => &item.attrs,
        _ => return false,
    };
    has_cfg_test(attributes)
}

pub fn has_cfg_test(attributes: &[syn::Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.any(|condition| condition.parse_args::<syn::Ident>().is_ok_and(|name| name == "test"))
}

pub fn root_names(tree: &Tree) -> Vec<String> {
    let mut names: Vec<&str> = tree.tracked.iter().filter_map(|path| path.split('/').next()).collect();
    names.dedup();
    names.retain(|name| !ROOT.contains(name));
    names
        .into_iter()
        .map(|name| format!("{name}: not a name of the root folder (ROOT in tests/tidy/tree.rs)"))
        .collect()
}
