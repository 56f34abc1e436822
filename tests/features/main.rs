//! Checks that the dependencies of this package enable the same features as a test build of the whole workspace.

use std::collections::BTreeSet;
use std::process::Command;

/// One line for each combination of a package and its features that cargo would compile.
fn resolve(selection: &[&str]) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--locked", "--offline", "--color", "never", "--prefix", "none", "--format", "{p} [{f}]"]);
    let output = tree.args(selection).output().expect("cargo tree runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let lines = String::from_utf8(output.stdout).expect("cargo prints UTF-8");
    lines.lines().filter(|line| !line.is_empty()).map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn one_package_is_built_with_the_features_of_all_tests() {
    let all_tests = resolve(&["--workspace", "--exclude", "sim"]);
    let this_package = resolve(&["--package", env!("CARGO_PKG_NAME")]);
    assert!(this_package.iter().any(|line| line.starts_with("tokio ")), "{this_package:?}");

    let different: Vec<_> = this_package.difference(&all_tests).collect();
    assert!(
        different.is_empty(),
        "A test build has other features for these packages. Add the dev-dependency that enables them to \
         tests/features/Cargo.toml: {different:#?}"
    );
}
