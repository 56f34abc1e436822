//! Logins, TLS and revocations at the Redis port, as redis-cli sees them. `permissions.txt` has what each command
//! needs.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use harness::Servers;
use harness::program::Program;
use harness::redis::{cli, send};
use serde_json::Value;

use crate::site::{OWNER, Site, password_of};
use crate::{WAIT_TIMEOUT, assert_has, until};

/// One node with a Redis port, which is ready.
pub fn site(settings: &[&str]) -> Site {
    let mut site = Site { servers: Servers::new(1, settings).with_redis() };
    site.restart();
    site
}

/// redis-cli, which logs in with the user's usual password.
pub fn cli_of(site: &Site, user: &str) -> Command {
    let mut command = cli(site.node().redis());
    command.args(["--user", user, "--pass", &password_of(user)]);
    command
}

/// Logs in by RESP3 and sends the commands, since redis-cli reads no further line after a SUBSCRIBE.
pub fn subscriber(site: &Site, user: &str, commands: &str) -> TcpStream {
    let mut socket = TcpStream::connect(site.node().redis()).expect("the node listens");
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a socket");
    let lines = format!("HELLO 3 AUTH {user} {}; {commands}; ", password_of(user)).replace("; ", "\r\n");
    socket.write_all(lines.as_bytes()).expect("sent");
    socket
}

pub fn rest_of(mut socket: TcpStream) -> String {
    let mut text = String::new();
    socket.read_to_string(&mut text).expect("the node closes the socket");
    text
}

/// The names of all commands and subcommands that the node serves, in upper case.
pub fn commands(site: &Site) -> Vec<String> {
    let table: Vec<Value> = serde_json::from_str(&send(cli_of(site, "none").arg("--json"), "COMMAND")).expect("JSON");
    let subcommands = table.iter().flat_map(|row| row[9].as_array().expect("a list of subcommands"));
    let name = |row: &Value| row[0].as_str().expect("a name").to_uppercase().replace('|', " ");
    table.iter().chain(subcommands).map(name).collect()
}

#[test]
fn the_redis_port_obeys_the_switches_for_logins_and_tls() {
    let site = site(&[]);
    let ca = site.init_tls();
    site.add_user("ann", "none");
    site.add_user("default", "none");
    let stranger = |commands: &str| send(&mut cli(site.node().redis()), commands);

    assert_eq!(stranger("XLEN feed"), "(integer) 0\n");
    assert_has(&stranger("FLUSHALL"), "FLUSHALL and FLUSHDB are disabled");
    for switch in ["tls", "login"] {
        let listed = site.fails(&format!("{switch} require --dry-run {OWNER}"));
        assert_has(&listed, "ANONYMOUS from 127.0.0.1, at the redis port of node 1");
    }

    site.as_owner("login require --force");
    let refused = stranger("XLEN feed; HELLO 3; AUTH ann wrong; KEYS *");
    let codes: Vec<&str> =
        refused.lines().filter_map(|line| line.strip_prefix("(error) ")?.split(' ').next()).collect();
    assert_eq!(codes, ["NOAUTH", "NOAUTH", "WRONGPASS", "NOAUTH"], "{refused}");
    for login in ["AUTH ann password-of-ann", "HELLO 3 AUTH ann password-of-ann", "AUTH password-of-default"] {
        assert_has(&stranger(&format!("{login}; XLEN feed")), "(integer) 0");
    }
    assert_has(&stranger("AUTH ann password-of-ann; RESET; XLEN feed"), "NOAUTH");

    // Only a user may send long commands.
    for long in [format!("EXISTS{}", " feed".repeat(10)), format!("ECHO {}", "x".repeat(16 * 1024 + 1))] {
        assert_has(&stranger(&long), "Protocol error");
        assert!(!send(&mut cli_of(&site, "ann"), &long).contains("error"));
    }

    let encrypted = || send(cli_of(&site, "ann").arg("--tls").arg("--cacert").arg(&ca), "XLEN feed");
    assert_eq!(encrypted(), "(integer) 0\n");
    site.as_owner("tls require --force");
    assert_eq!(encrypted(), "(integer) 0\n");
    assert!(!send(&mut cli_of(&site, "ann"), "XLEN feed").contains("(integer)"));
    assert_has(&site.audit(), "door=\"redis\"");
}

#[test]
fn a_revocation_or_an_operator_ends_blocked_reads_and_queued_commands_are_rejected() {
    let site = site(&[]);
    site.add_user("ann", "none");
    site.add_user("bob", "admin");
    site.as_owner("acl allow ann read,write --topic feed --group workers");
    site.as_owner("acl mode closed");
    let as_bob = |commands: &str| send(&mut cli_of(&site, "bob"), commands);
    assert_eq!(as_bob("XGROUP CREATE feed workers 0 MKSTREAM"), "OK\n");

    let mut writer = Program::start(&mut cli_of(&site, "ann"));
    assert_eq!([writer.ask("MULTI"), writer.ask("XADD feed * a 1")], ["OK", "QUEUED"]);

    std::thread::scope(|scope| {
        let block = |read: &'static str| {
            let mut reader = cli_of(&site, "ann");
            scope.spawn(move || send(&mut reader, read))
        };
        let of_group = block("XREADGROUP GROUP workers ann BLOCK 0 STREAMS feed >");
        let of_stream = block("XREAD BLOCK 0 STREAMS feed $");
        until("both reads are blocked", || as_bob("INFO clients").contains("blocked_clients:2"));

        site.as_owner("acl rm ann read --group workers");
        assert_has(&of_group.join().expect("a thread"), "NOPERM");
        assert!(!of_stream.is_finished());
        site.as_owner("acl rm ann read,write --topic feed");
        assert_has(&of_stream.join().expect("a thread"), "NOPERM");
    });

    let mut till = TcpStream::connect(site.node().redis()).expect("the node listens");
    till.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a socket");
    till.write_all(b"HELLO 2 AUTH bob password-of-bob SETNAME till\r\nXREAD BLOCK 0 STREAMS feed $\r\n").expect("sent");
    until("the read is blocked", || as_bob("INFO clients").contains("blocked_clients:1"));
    let from = till.local_addr().expect("an address").to_string();
    let listed = site.as_owner("connection ls");
    let parts = [from.as_str(), " redis ", " bob ", " till"];
    assert!(listed.lines().any(|row| parts.iter().all(|part| row.contains(part))), "{listed}");

    assert_has(&site.as_owner(&format!("connection close {from}")), &format!("closed {from} -> "));
    till.read_to_end(&mut Vec::new()).expect("the node closes the socket");
    until("the read has ended", || as_bob("INFO clients").contains("blocked_clients:0"));
    assert_has(&site.audit(), "action=DELETE /v1/connections/127.0.0.1");

    assert_has(&writer.ask("EXEC"), "NOPERM");
    assert_eq!(as_bob("XLEN feed; DEL feed"), "(integer) 0\n(integer) 1\n");
    assert_has(&site.audit(), "door=\"redis\" action=DEL feed");
    as_bob("XADD chat * a 1; EXPIRE chat 600; EXPIRE chat 900");
    assert_has(&site.audit(), "door=\"redis\" action=PEXPIRE chat 600000");
    assert!(!site.audit().contains("chat 900000"));

    // One rule serves all keys that differ in their id.
    let locks = |commands: &str| send(&mut cli_of(&site, "ann"), commands);
    assert_eq!(locks("SET lock:17 a; SET lock:18 a").matches("NOPERM").count(), 2);
    let script = site.as_owner("acl missing");
    assert_eq!(script.matches("--topic='lock:").count(), 1, "{script}");
    assert_has(&script, "flotilla acl allow ann write --topic='lock:' --prefix");
    site.as_owner("acl allow ann write --topic=lock: --prefix");
    assert_eq!(locks("SET lock:19 a"), "OK\n");

    // Watching lists what closing would reject, also for a key that does not exist.
    site.as_owner("acl mode watch");
    assert_eq!(locks("DEL lease:17"), "(integer) 0\n");
    assert_has(&site.as_owner("acl missing"), "flotilla acl allow ann write --topic='lease:' --prefix");
}

#[test]
fn each_message_of_a_pattern_is_judged_and_a_revocation_closes_the_subscriber_of_a_channel() {
    let site = site(&[]);
    site.add_user("ann", "none");
    site.add_user("bob", "admin");
    site.as_owner("acl allow ann read --topic news");
    site.as_owner("acl mode closed");
    let as_bob = |commands: &str| send(&mut cli_of(&site, "bob"), commands);

    let by_name = subscriber(&site, "ann", "SUBSCRIBE news");
    let mut by_pattern = subscriber(&site, "ann", "PSUBSCRIBE *");
    let _of_bob = subscriber(&site, "bob", "SUBSCRIBE pay:17");
    until("all have subscribed", || as_bob("INFO clients").contains("pubsub_clients:3"));
    assert_eq!(send(&mut cli_of(&site, "ann"), "PUBSUB CHANNELS"), "1) \"news\"\n");

    as_bob("PUBLISH pay:17 classified; PUBLISH news rain");
    site.as_owner("acl rm ann read --topic news");
    as_bob("PUBLISH news classified");
    by_pattern.write_all(b"QUIT\r\n").expect("sent");
    for heard in [by_name, by_pattern].map(rest_of) {
        assert!(heard.contains("rain") && !heard.contains("classified"), "{heard}");
    }
    assert_has(&site.as_owner("acl missing"), "flotilla acl allow ann read --topic='pay:' --prefix");

    // A subscription keeps its login, though the connection has another one.
    let commands = format!("PSUBSCRIBE *; AUTH bob {}; SUBSCRIBE late", password_of("bob"));
    let of_both = subscriber(&site, "ann", &commands);
    until("the second login", || as_bob("PUBLISH late rain") == "(integer) 2\n");
    site.as_owner("user rm ann");
    rest_of(of_both);
}
