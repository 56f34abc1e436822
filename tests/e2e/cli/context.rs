//! Contexts: which cluster a command uses when no address is given.

use std::path::Path;
use std::process::{Command, Output};

/// Runs `flotilla` with this file of contexts.
pub fn with(file: &Path, context: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(harness::binary());
    command.args(arguments).env("FLOTILLA_CONTEXTS", file).env("FLOTILLA_CONTEXT", context);
    harness::feed(command.env_remove("FLOTILLA_ADMIN").env_remove("FLOTILLA_BOOTSTRAP"), "")
}

pub fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[test]
fn a_command_asks_the_cluster_of_the_context_in_use() {
    let directory = tempfile::tempdir().expect("a folder");
    let file = directory.path().join("deep").join("contexts.toml");
    // Nothing listens on these ports, so the error message shows which address was used.
    let port = harness::free_ports(3);
    let [one, two, other] = [0, 1, 2].map(|offset| format!("127.0.0.1:{}", port + offset));
    let add = |name: &str, admin: &str| {
        let added = with(&file, "", &["context", "add", name, "--bootstrap", "127.0.0.1:9", "--admin", admin]);
        assert!(added.status.success(), "{}", said(&added));
    };
    add("one", &one);
    add("two", &two);
    let info = |context: &str, more: &[&str]| said(&with(&file, context, &[&["cluster", "info"], more].concat()));
    assert!(with(&file, "", &["context", "use", "one"]).status.success());
    assert!(info("", &[]).contains(&one), "{}", info("", &[]));
    assert!(info("two", &[]).contains(&two), "{}", info("two", &[]));
    assert!(info("two", &["--admin", &other]).contains(&other), "the flag wins over the context");
    assert!(info("two", &[]).contains("the default addresses come from the context \"two\""), "{}", info("two", &[]));
    assert!(!info("two", &["--admin", &other]).contains("context"), "the context supplied nothing");
    assert!(info("three", &[]).contains("there is no context \"three\""), "{}", info("three", &[]));
    let listed = said(&with(&file, "", &["context", "ls"]));
    assert!(listed.contains("*  one   127.0.0.1:9"), "{listed}");
    assert!(!with(&file, "", &["context", "use", "three"]).status.success());

    assert!(with(&file, "", &["context", "rm", "one"]).status.success());
    assert!(!said(&with(&file, "", &["context", "ls"])).contains("one"));
    std::fs::write(&file, "in_use = 1").unwrap();
    assert!(info("", &[]).contains("contexts.toml"), "a broken file is named: {}", info("", &[]));
    assert!(with(&file, "", &["completion", "bash"]).status.success(), "a local command needs no context");
}
