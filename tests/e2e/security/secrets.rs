//! No output holds a secret. Only an administrator's backup holds keys, and it brings the users back.

use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;

use harness::nats::Nats;
use harness::program::Program;
use harness::{Servers, feed, free_ports};
use serde_json::json;

use crate::amqp::{self, Amqp};
use crate::certificates::start_with_own_certificate;
use crate::curl::{Call, NO_ANSWER, Who};
use crate::roles::table;
use crate::site::{SECRET, Site, password_of, private_key, text_below};
use crate::users::{BASIC_OF_ANN, HASH};
use crate::{assert_has, kafka};

const FIXED_TOKEN: &str = "the-token-of-automation";
/// Stands for a password with a typing error, which is nearly as secret as the right one.
const MISTYPED: &str = "mistyped-password";

#[test]
fn no_log_page_error_or_anonymous_backup_holds_a_password_a_token_or_a_key() {
    let mut site = Site { servers: Servers::new(1, &[]).with_nats() };
    site.set("RUST_LOG", "trace,openraft=debug");
    site.set("FLOTILLA__CLUSTER__SECRET", SECRET);
    site.set("FLOTILLA__ADMIN__TOKEN", FIXED_TOKEN);
    site.set("FLOTILLA__AMQP__USERS", format!("filed:{}", password_of("filed")));
    let ca = start_with_own_certificate(&mut site);
    let ann = site.add_user("ann", "admin").trusting(&ca);
    site.init_tls();
    site.as_owner("user adopt");
    site.send(&ann, "PUT", "/api/users/moved", &format!(r#"{{"password_hash": "{HASH}"}}"#)).expect(201);
    site.ok_with("topic produce orders --user ann", "order\n");
    site.ok("queue declare jobs --user ann");
    let _listed = Amqp::plain(site.node().amqp()).log_in("ann", &password_of("ann")).unwrap();

    let mut outputs = vec![("errors", errors(&site, &ann)), ("pages", pages(&site, &ann))];
    let mut print_config = site.command("server --print-config");
    let config = feed(print_config.envs(&site.node().environment), "").stdout;
    outputs.push(("--print-config", String::from_utf8(config).unwrap()));
    outputs.push(("commands", site.ok("user ls --user ann") + &site.ok("tls status --user ann")));
    assert_has(&site.ok("backup anonymous"), "the backup does not include the users");
    outputs.push(("the anonymous backup", text_below(&site.path("anonymous"))));
    site.ok("backup full --user ann");
    outputs.push(("contexts", contexts(&site)));
    outputs.push(("the log", site.node().said(0)));

    // Not even the store and a full backup hold what logs a client or a node in.
    let full = text_below(&site.path("full"));
    let mut secrets = ["password-of-", MISTYPED, BASIC_OF_ANN, SECRET, FIXED_TOKEN].map(str::to_owned).to_vec();
    secrets.extend([site.token(), secret_line(&site.read("node.pem"))]);
    assert_lacks("the full backup", &full, &secrets);
    assert_lacks("the store", &text_below(&site.path("node-1/db")), &secrets);

    assert!(full.contains(HASH));
    secrets.extend([HASH.to_owned(), secret_line(&full)]);
    secrets.extend(scram_keys(&full));
    for (name, output) in &outputs {
        assert_lacks(name, output, &secrets);
    }
    for file in ["node-1/admin.token", "node-1/db", "full", "contexts.toml"] {
        let mode = site.path(file).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "others may read {file}");
    }
}

/// Fails at every listener, with secrets in the right and in the wrong fields.
fn errors(site: &Site, admin: &Who) -> String {
    let node = site.node();
    let mut errors = String::new();
    for (name, password) in [("ann", MISTYPED), (MISTYPED, "ann")] {
        errors += &amqp::rejection(Amqp::plain(node.amqp()).log_in(name, password));
        errors += &site.get(&Who::default().login(name, password), "/v1/users").expect(401).body;
    }
    for login in [
        json!({"user": "ann", "pass": MISTYPED}),
        json!({"auth_token": MISTYPED}),
        json!({"user": "ann", "protocol": MISTYPED}),
    ] {
        errors += &Nats::plain(node.nats()).unwrap().connect(login).err().expect("the login is refused");
    }
    Nats::plain(node.nats()).unwrap().connect(json!({"user": MISTYPED, "pass": "ann"})).unwrap().flush().unwrap();
    errors += &site.fails("login require --dry-run --user ann");
    errors += &site.get(&Who::token(MISTYPED), "/v1/users").expect(401).body;
    site.write("mistyped", MISTYPED);
    errors += &site.fails("topic ls --user ann --password-file mistyped");

    for (method, path, body) in [
        ("POST", "/v1/users", r#"{"name": "ann", "password": "SECRET"}"#),
        ("POST", "/v1/users", r#"{"name": "bob", "password": "SECRET", "role": "king"}"#),
        ("POST", "/v1/users", r#"{"name": "bob", "password": ["SECRET"]}"#),
        ("POST", "/v1/users", r#"{"name": "bob", "password": "SECRET"#),
        ("PUT", "/api/users/bob", r#"{"password": ["SECRET"]}"#),
        ("PUT", "/api/users/bob", r#"{"password_hash": "SECRET"}"#),
        ("POST", "/api/definitions", r#"{"users": [{"password": "SECRET"}, {"name": "guest", "password": "SECRET"}]}"#),
    ] {
        let answer = site.send(admin, method, path, &body.replace("SECRET", MISTYPED));
        assert!(answer.status >= 400 || answer.body.contains("left_out"), "{body}: {answer:?}");
        errors += &answer.body;
    }
    errors
}

/// Adds a context with a password, and lists it.
fn contexts(site: &Site) -> String {
    site.ok(&format!(
        "context add shop --bootstrap {} --admin {} --user ann",
        site.node().kafka(),
        site.node().admin()
    ));
    site.ok("context use shop");
    let mut in_context = site.command("user ls");
    assert!(feed(in_context.env_remove("FLOTILLA_ADMIN"), "").status.success());
    // Any other address may be a stranger's, and does not get the password.
    assert_has(
        &site.fails(&format!("user ls --admin localhost:{}", site.node().admin().port())),
        "authentication is required",
    );
    site.ok("context ls -o json")
}

/// Every page that an administrator can get, except the endless stream of events.
fn pages(site: &Site, admin: &Who) -> String {
    let value_of = |parameter: &str| match parameter {
        "{topic}" => "orders",
        "{queue}" => "jobs",
        "{vhost}" => "%2F",
        "{user}" | "{name}" => "ann",
        "{node}" => "1",
        _ => "0",
    };
    let mut calls = Vec::new();
    for row in table().iter().filter(|row| row.method == "GET" && row.path != "/console/events") {
        let query = if row.path.starts_with("/console/") { "?topic=orders&queue=jobs&node=1" } else { "" };
        calls.push(Call::new("GET", &(row.path_with(value_of) + query), ""));
    }

    // Few at a time, since a node ends a handshake that waits too long.
    let answers = calls.chunks(10).flat_map(|calls| admin.call_all(site.node().admin(), calls));
    let pages: String =
        answers.inspect(|answer| assert_ne!(answer.status, NO_ANSWER)).map(|answer| answer.body).collect();
    for part in ["flotilla_certificate_days_left", "SCRAM-SHA-512", "BEGIN CERTIFICATE", "Logged in as <b>ann</b>"] {
        assert!(pages.contains(part), "no page has {part}");
    }
    pages
}

/// The second line of the first P-256 key in `text`. The first is mostly the same in all keys.
fn secret_line(text: &str) -> String {
    private_key(text).lines().nth(2).expect("a second line").to_owned()
}

/// The stored and the server keys in a backup: two users have two mechanisms each.
fn scram_keys(backup: &str) -> Vec<String> {
    let values = [r#""stored":""#, r#""server":""#].into_iter().flat_map(|field| backup.split(field).skip(1));
    let keys: Vec<String> = values.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())).collect();
    assert_eq!(keys.len(), 8, "{keys:?}");
    keys
}

fn assert_lacks(name: &str, output: &str, secrets: &[String]) {
    assert!(!output.is_empty(), "{name} is empty");
    for secret in secrets {
        let line = output.lines().find(|line| line.contains(secret));
        assert!(line.is_none(), "{name} has {secret}: {:.500}", line.unwrap_or_default());
    }
}

#[test]
fn a_full_backup_restores_users_rules_ca_and_switches_and_dev_runs_on_it() {
    let site = Site::started(&[]);
    let ann = site.add_user("ann", "admin").trusting(&site.init_tls());
    site.ok_with("topic produce orders", "order\n");
    site.add_user("bob", "none");
    site.as_owner("acl allow bob read --topic orders");
    site.as_owner("user grant bob --read ^jobs$");
    site.as_owner("user grant bob --exchange amq.topic --write ^eu");
    let rules = site.as_owner("acl ls");
    site.ok("backup anonymous");
    assert_lacks("the anonymous backup", &text_below(&site.path("anonymous")), &["^jobs$".into(), "User:bob".into()]);
    site.as_owner("tls require --force");
    site.as_owner("login require --force");
    site.as_owner("acl mode closed --force");
    site.fails("backup refused --ca ca.pem");
    site.ok("backup full --ca ca.pem --user ann");
    assert_has(&site.ok("restore anonymous --dry-run"), "no users and no CA");

    assert_has(&site.ok("restore full closed"), "even if they were removed or changed later");
    let closed = Dev::start(&site, "closed");
    assert_has(&site.read("closed.log"), "this cluster requires TLS or authentication");
    assert!(!kafka::serves_strangers(closed.kafka));
    let switches = ann.call(closed.admin, Call::new("GET", "/v1/security", "")).json();
    assert!(switches["tls_required"] == true && switches["login_required"] == true, "{switches}");
    assert_eq!(site.ok(&format!("acl ls --admin {} --ca ca.pem --user ann", closed.admin)), rules);
    let as_bob = format!("-b {} --ca ca.pem --user bob", closed.kafka);
    assert_has(&site.ok(&format!("topic consume orders -e {as_bob}")), "order\n");
    assert_has(&site.fails(&format!("topic rm orders {as_bob}")), "TOPIC_AUTHORIZATION_FAILED");
    drop(closed);

    site.ok("restore full open --open");
    let open = Dev::start(&site, "open");
    assert!(!site.read("open.log").contains("requires"));
    assert_has(&site.ok(&format!("topic consume orders -e -b {}", open.kafka)), "order\n");
    assert_eq!(site.ok(&format!("acl ls --admin {} --ca ca.pem --user ann", open.admin)), rules);
}

/// `flotilla dev` on a directory of one node. Its standard error goes to `DIRECTORY.log`. The node ends with the
/// program.
struct Dev {
    _program: Program,
    kafka: SocketAddr,
    admin: SocketAddr,
}

impl Dev {
    fn start(site: &Site, directory: &str) -> Self {
        let first = free_ports(4);
        let [kafka, admin, amqp, peer] = [0, 1, 2, 3].map(|offset| first + offset);
        let ports = format!("--kafka-port {kafka} --admin-port {admin} --amqp-port {amqp} --peer-port {peer}");
        let mut dev = site.command(&format!("dev --plain --data {directory} {ports}"));
        let mut program = Program::start(dev.stderr(File::create(site.path(&format!("{directory}.log"))).unwrap()));
        while !program.line().expect("flotilla dev gets ready").contains(r#""event":"ready""#) {}

        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Self { _program: program, kafka: at(kafka), admin: at(admin) }
    }
}
