//! Names and bodies that clients choose stay text: in tables, errors, the log, on a terminal and in the console.

use harness::{Cluster, Options, http};

use crate::flotilla;
use crate::shell::Shell;

const NAME: &str = "\x1b[2Ja\nforged\u{9b}\u{202e}";
const ESCAPED: &str = r"\x1b[2Ja\nforged\u{9b}\u{202e}";

fn is_harmless(text: &str) -> bool {
    !text.contains(['\x1b', '\u{9b}', '\u{202e}'])
}

#[test]
fn a_name_cannot_steer_the_terminal_or_forge_a_row() {
    let sh = Shell::start(1);
    sh.out(&format!("flotilla queue declare '{NAME}'; seq 1 | flotilla topic produce t"));
    sh.out(&format!("flotilla group reset '{NAME}' -t t --to 0"));
    for line in ["queue ls".to_owned(), "group ls".to_owned(), format!("queue describe '{NAME}'")] {
        let said = sh.out(&format!("flotilla {line}"));
        assert!(said.contains(ESCAPED) && is_harmless(&said), "{said:?}");
    }

    let error = sh.out(&format!("flotilla queue purge 'no{NAME}' 2>&1 || true"));
    assert!(error.contains("there is no queue") && is_harmless(&error), "{error:?}");
    let json = sh.out("flotilla queue ls -o json");
    assert!(is_harmless(&json), "{json:?}");
    assert_eq!(json.parse::<serde_json::Value>().expect("JSON")[0]["name"], NAME);
    sh.cluster.stop();
}

#[test]
fn a_terminal_gets_bodies_escaped_and_a_pipe_gets_their_bytes() {
    let sh = Shell::start(1);
    sh.out(r"flotilla queue declare q; printf '\033[2Jbody' | flotilla topic produce q");
    for line in ["flotilla topic consume q -e", "flotilla queue peek q --body"] {
        sh.awaits(line, "\x1b[2Jbody");
        sh.says(&format!("script -qec '{line}' /dev/null"), r"\x1b[2Jbody");
        sh.says(&format!("script -qec '{line} --raw' /dev/null"), "\x1b[2Jbody");
    }
    sh.cluster.stop();
}

#[test]
fn a_name_stays_on_its_line_of_the_log() {
    let directory = tempfile::tempdir().expect("a folder");
    let file = directory.path().join(NAME);
    std::fs::write(&file, "").expect("written");

    // The server warns of the empty file by name, and ends because its directory cannot be made.
    let mut server = vec!["server", "--config", file.to_str().expect("UTF-8"), "--data", "/dev/null/data"];
    server.extend(["--kafka=127.0.0.1:0", "--admin=127.0.0.1:0", "--peer=127.0.0.1:0", "--amqp="]);
    let log = String::from_utf8(flotilla(&server, "").stderr).expect("UTF-8");
    let warning = log.lines().find(|line| line.contains("the file is empty")).unwrap_or_default();
    assert!(warning.contains("WARN") && warning.contains(r"a\nforged") && is_harmless(&log), "{log:?}");
}

#[test]
fn the_name_of_a_console_page_does_not_come_back_as_an_address() {
    let cluster = Cluster::start(Options { nodes: 1, ..Options::default() });
    let admin = cluster.nodes[0].admin.trim_start_matches("http://").parse().expect("an address");
    for page in ["js:alert(1)", r"\\example.invalid"] {
        let (status, body) = http::ask(admin, &format!("/console/{page}"));
        assert!(status == 404 && !body.contains("href") && !body.contains("hx-get"), "{status} {body}");
    }
    cluster.stop();
}
