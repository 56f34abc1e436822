//! Clients of all four protocols keep working while their cluster is secured as docs/enable-security.md describes.
//! The commands use `--force`, because they would otherwise wait 70 s for the clients that have migrated.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use harness::nats::{Message, Nats};
use harness::program::Program;
use harness::{Server, Servers, binary, feed, repository};
use serde_json::json;

const PASSWORD: &str = "the-password-of-all";
const DEFAULT_INBOX: &str = "_INBOX";
const NUID: &str = "x7GkP2mQvR9sLw4ZbN1cYd";

/// A program of `run --closing`. Its logs and the first word of its subjects have its user's name.
struct Client {
    program: &'static str,
    user: &'static str,
    /// Empty for the other protocols.
    inbox: &'static str,
}

const CLIENTS: [Client; 9] = [
    Client { program: "confluent", user: "shop", inbox: "" },
    Client { program: "pika", user: "billing", inbox: "" },
    Client { program: "redis-py", user: "mailer", inbox: "" },
    Client { program: "nats-go", user: "go-default", inbox: DEFAULT_INBOX },
    Client { program: "nats-py", user: "py-default", inbox: DEFAULT_INBOX },
    Client { program: "nats-js", user: "js-default", inbox: DEFAULT_INBOX },
    Client { program: "nats-go", user: "go-own", inbox: "_INBOX.own:" },
    Client { program: "nats-py", user: "py-own", inbox: "_INBOX.own.eu:" },
    Client { program: "nats-js", user: "js-own", inbox: "_INBOX.js:" },
];

/// Runs a script in which `flotilla` has the token of node 1, and the CA once that is saved.
fn shell(servers: &Servers, script: &str) -> Output {
    let mut shell = Command::new("sh");
    shell.arg("-e").current_dir(servers.home.path()).env("BINARY", binary());
    shell.env("FLOTILLA_CONTEXTS", servers.home.path().join("contexts.toml"));
    shell.env("FLOTILLA_ADMIN", servers.nodes[0].admin().to_string()).envs(saved_ca(servers));
    shell.env("FLOTILLA_BOOTSTRAP", servers.bootstrap());
    feed(&mut shell, &format!("flotilla() {{ \"$BINARY\" \"$@\" --token-file node-1/admin.token; }}\n{script}\n"))
}

/// The variable that names `ca.pem`, if that file exists.
fn saved_ca(servers: &Servers) -> Option<(&'static str, PathBuf)> {
    Some(("FLOTILLA_CA", servers.home.path().join("ca.pem"))).filter(|(_, file)| file.exists())
}

#[track_caller]
fn run(servers: &Servers, script: &str) -> String {
    let Output { status, stdout, stderr } = shell(servers, script);
    let said = String::from_utf8_lossy(&stdout).into_owned();
    assert!(status.success(), "{script}\n{said}{}", String::from_utf8_lossy(&stderr));
    said
}

/// With the CA, a client uses TLS and logs in. Without it, only NATS' clients give their names.
fn program(servers: &Servers, node: &Server, name: &str, client: &Client) -> Program {
    let mut command = Command::new(repository().join("tests/clients/run"));
    command.args(["--closing", name]).env("FLOTILLA_INBOX", client.inbox).envs(saved_ca(servers));
    command.env("FLOTILLA_USER", client.user).env("FLOTILLA_PASSWORD", PASSWORD);
    command.env("FLOTILLA_BOOTSTRAP", servers.bootstrap()).env("FLOTILLA_AMQP", node.amqp().to_string());
    command.env("FLOTILLA_REDIS", node.redis().to_string()).env("FLOTILLA_NATS", node.nats().to_string());
    Program::start(&mut command)
}

/// Spreads the clients over the nodes.
fn start(servers: &Servers) -> Vec<Program> {
    let placed = CLIENTS.iter().zip(servers.nodes.iter().cycle());
    placed.map(|(client, node)| program(servers, node, client.program, client)).collect()
}

fn work(programs: &mut [Program], when: &str) {
    for (program, client) in programs.iter_mut().zip(&CLIENTS) {
        println!("{} {when}", client.user);
        assert_eq!(program.ask("work"), "ok");
    }
}

fn finish(programs: Vec<Program>) {
    for program in programs {
        program.finish();
    }
}

fn restart(servers: &Servers, programs: Vec<Program>) -> Vec<Program> {
    finish(programs);
    start(servers)
}

#[test]
#[ignore = "test-all: needs go and node"]
fn working_clients_go_from_an_open_cluster_to_a_closed_one_by_the_manual() {
    let _turn = crate::turn();
    let mut servers = Servers::new(3, &["cluster.secret=the-secret-of-all-nodes"]).with_redis().with_nats();
    servers.start_all();
    servers.ready_within(Duration::from_secs(60));
    let servers = &servers;

    run(servers, "flotilla cluster config set group.initial.rebalance.delay.ms=0");
    let mut programs = start(servers);
    work(&mut programs, "in the open cluster");

    run(servers, &format!("echo {PASSWORD} | flotilla user add ann --role admin --password-stdin"));
    run(servers, "flotilla tls init");
    programs = restart(servers, programs);
    work(&mut programs, "beside the first user and the CA");

    for Client { user, .. } in CLIENTS {
        run(servers, &format!("echo {PASSWORD} | flotilla user add {user} --password-stdin"));
    }
    run(servers, "flotilla tls ca > ca.pem\nflotilla acl mode watch");
    programs = restart(servers, programs);
    run(servers, "flotilla tls require --force\nflotilla login require --force");
    work(&mut programs, "with TLS and a login, while it is watched");
    println!("{}", run(servers, "flotilla acl missing | tee allow.sh"));
    run(servers, ". ./allow.sh\nflotilla acl mode closed");

    work(&mut programs, "on its old connection");
    programs = restart(servers, programs);
    work(&mut programs, "with new names");
    assert_eq!(run(servers, "flotilla acl missing"), "");

    // The harness speaks NATS in plain text.
    run(servers, "flotilla tls require --off");
    reads_no_other_log(servers);
    for client in &CLIENTS {
        reads_no_other_subject_or_stream(servers, client);
    }
    finish(programs);
}

/// Every user tries the logs of the clients of Kafka, AMQP and Redis, each through its protocol.
fn reads_no_other_log(servers: &Servers) {
    let mut reader = program(servers, &servers.nodes[0], "reader", &CLIENTS[0]);
    for Client { user, .. } in CLIENTS {
        let options = format!("-n 1 --start earliest --user {user}");
        let read = shell(servers, &format!("FLOTILLA_PASSWORD={PASSWORD} \"$BINARY\" topic consume shop {options}"));
        assert_eq!(read.status.success(), user == "shop", "{user}: {read:?}");

        let own = if matches!(user, "billing" | "mailer") { user } else { "" };
        assert_eq!(reader.ask(user), own, "{user}");
    }
    reader.finish();
}

/// Subscribes to everything, while the administrator publishes to every client's subjects and inboxes. Then asks
/// for the first message of every client's stream.
fn reads_no_other_subject_or_stream(servers: &Servers, client: &Client) {
    let enter = |user: &str| Nats::plain(servers.nodes[0].nats())?.connect(json!({"user": user, "pass": PASSWORD}));
    let subscribed = enter(client.user).and_then(|mut reader| {
        reader.subscribe(">");
        reader.flush().map(|_| reader)
    });
    assert_eq!(subscribed.is_ok(), !client.inbox.is_empty(), "{}", client.user);
    let Ok(mut reader) = subscribed else { return };

    let mut ann = enter("ann").unwrap();
    let mut expected = Vec::new();
    for other in CLIENTS.iter().filter(|other| !other.inbox.is_empty()) {
        let is_own = other.user == client.user;
        let is_shared = client.inbox == DEFAULT_INBOX && other.inbox.starts_with(DEFAULT_INBOX);
        for (subject, is_heard) in [
            (format!("{}.events.new", other.user), is_own),
            (format!("{}.unused", other.user), false),
            (format!("{}.{NUID}", other.inbox), is_own || is_shared),
        ] {
            ann.publish(&Message::new(&subject, "x"));
            if is_heard {
                expected.push(subject);
            }
        }
    }
    ann.flush().unwrap();

    // A client with default inboxes also hears what the running clients are sent.
    let heard = reader.flush().unwrap().into_iter().filter(|message| message.body == "x" && message.reply.is_empty());
    assert_eq!(heard.map(|message| message.subject).collect::<Vec<_>>(), expected, "{}", client.user);

    for Client { user: other, .. } in CLIENTS.iter().filter(|other| !other.inbox.is_empty()) {
        let inbox = format!("{}.{NUID}.{other}", client.inbox);
        reader.publish(&Message::new(&format!("$JS.API.STREAM.MSG.GET.{other}"), r#"{"seq":1}"#).replying_to(&inbox));
        let answer = std::iter::repeat_with(|| reader.receive().unwrap()).find(|it| it.subject == inbox).unwrap();
        let rejection = (*other != client.user).then_some(403);
        assert_eq!(answer.json()["error"]["code"].as_u64(), rejection, "{} reads {other}: {answer:?}", client.user);
    }
}
