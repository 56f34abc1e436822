//! Working clients of all four protocols, while their cluster is closed by the steps of docs/security.md and
//! docs/permissions.md. They have their logins from the start, since a client without one holds up closing for 70 s.

use std::process::{Command, Output};
use std::time::Duration;

use harness::nats::{Message, Nats};
use harness::program::Program;
use harness::{Servers, binary, feed, repository};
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
    Client { program: "nats-go", user: "go-own", inbox: "_INBOX.own" },
    Client { program: "nats-py", user: "py-own", inbox: "_INBOX.own.eu" },
    Client { program: "nats-js", user: "js-own", inbox: "replies" },
];

/// Runs a script in which `flotilla` has the token of node 1.
fn shell(servers: &Servers, script: &str) -> Output {
    let mut shell = Command::new("sh");
    shell.arg("-e").current_dir(servers.home.path()).env("BINARY", binary());
    shell.env("FLOTILLA_CONTEXTS", servers.home.path().join("contexts.toml"));
    feed(&mut shell, &format!("flotilla() {{ \"$BINARY\" \"$@\" --token-file node-1/admin.token; }}\n{script}\n"))
}

#[track_caller]
fn run(servers: &Servers, script: &str) -> String {
    let Output { status, stdout, stderr } = shell(servers, script);
    let said = String::from_utf8_lossy(&stdout).into_owned();
    assert!(status.success(), "{script}\n{said}{}", String::from_utf8_lossy(&stderr));
    said
}

/// Spreads the clients over the nodes.
fn start(servers: &Servers) -> Vec<Program> {
    let mut programs = Vec::new();
    for (client, node) in CLIENTS.iter().zip(servers.nodes.iter().cycle()) {
        let mut command = Command::new(repository().join("tests/clients/run"));
        command.args(["--closing", client.program]).env("FLOTILLA_INBOX", client.inbox);
        command.env("FLOTILLA_USER", client.user).env("FLOTILLA_PASSWORD", PASSWORD);
        command.env("FLOTILLA_BOOTSTRAP", servers.bootstrap()).env("FLOTILLA_AMQP", node.amqp().to_string());
        command.env("FLOTILLA_REDIS", node.redis().to_string()).env("FLOTILLA_NATS", node.nats().to_string());
        programs.push(Program::start(&mut command));
    }
    programs
}

fn work(programs: &mut [Program], when: &str) {
    for (program, client) in programs.iter_mut().zip(&CLIENTS) {
        println!("{} {when}", client.user);
        assert_eq!(program.ask("work"), "ok");
    }
}

fn restart(servers: &Servers, programs: Vec<Program>) -> Vec<Program> {
    for program in programs {
        program.finish();
    }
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

    run(servers, &format!("echo {PASSWORD} | flotilla user add ann --role admin --password-stdin"));
    run(servers, "flotilla cluster config set group.initial.rebalance.delay.ms=0");
    for Client { user, .. } in CLIENTS {
        run(servers, &format!("echo {PASSWORD} | flotilla user add {user} --password-stdin"));
    }
    let mut programs = start(servers);
    work(&mut programs, "in the open cluster");
    run(servers, "flotilla login require");

    run(servers, "flotilla acl mode watch");
    programs = restart(servers, programs);
    work(&mut programs, "while it is watched");
    println!("{}", run(servers, "flotilla acl missing | tee allow.sh"));
    run(servers, ". ./allow.sh\nflotilla acl mode closed");

    work(&mut programs, "on its old connection");
    programs = restart(servers, programs);
    work(&mut programs, "with new names");
    assert_eq!(run(servers, "flotilla acl missing"), "");

    for client in &CLIENTS {
        reads_no_other_log(servers, client);
        reads_no_other_subject(servers, client);
    }
}

fn reads_no_other_log(servers: &Servers, Client { user, .. }: &Client) {
    let mut questions = Vec::new();
    for Client { user: other, inbox, .. } in CLIENTS.iter().filter(|other| other.user != *user) {
        questions.extend([format!("--topic {other}"), format!("--queue {other}")]);
        if !inbox.is_empty() {
            questions.push(format!("--topic KV_{other}"));
        }
    }
    for question in questions {
        let answer = shell(servers, &format!("flotilla acl check {user} read {question}")).stdout;
        assert!(answer.starts_with(b"refused"), "{user} {question}: {}", String::from_utf8_lossy(&answer));
    }
}

/// Subscribes to everything, while the administrator publishes to every client's subjects and inboxes.
fn reads_no_other_subject(servers: &Servers, client: &Client) {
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
}
