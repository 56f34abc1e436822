//! Promises that only a running cluster shows: events, metrics, RabbitMQ's `/api`, Kafka's versions, queue arguments.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Output};
use std::time::Duration;

use harness::{Cluster, binary, feed, http};
use serde_json::Value;

use crate::{Promises, kind};

/// Answers of RabbitMQ's management API that have something in them after [`use_everything`].
const API: [&str; 12] = [
    "/api/overview",
    "/api/whoami",
    "/api/vhosts",
    "/api/nodes",
    "/api/queues",
    "/api/queues/%2F/promised",
    "/api/queues/%2F/promised/bindings",
    "/api/exchanges",
    "/api/bindings",
    "/api/policies",
    "/api/definitions",
    "/api/health/checks/alarms",
];

pub fn admin(cluster: &Cluster) -> SocketAddr {
    cluster.nodes[0].admin.trim_start_matches("http://").parse().expect("an address")
}

fn run(cluster: &Cluster, arguments: &[&str], input: &str) -> bool {
    output(cluster, arguments, input).status.success()
}

pub fn output(cluster: &Cluster, arguments: &[&str], input: &str) -> Output {
    let mut command = Command::new(binary());
    command
        .args(arguments)
        .env("FLOTILLA_ADMIN", &cluster.nodes[0].admin)
        .env("FLOTILLA_BOOTSTRAP", cluster.bootstrap());
    feed(&mut command, input)
}

/// Makes one of each thing that a cluster shows.
pub fn use_everything(cluster: &Cluster) {
    for (arguments, input) in [
        (&["queue", "declare", "promised", "-a", "x-max-length=1000"][..], ""),
        (&["exchange", "declare", "events", "--type", "topic"], ""),
        (&["queue", "bind", "events", "promised", "--key", "a.#"], ""),
        (&["policy", "set", "short", "^promised$", "max-length=5"], ""),
        (&["topic", "produce", "promised"], "one\ntwo\n"),
        (&["topic", "produce", "read"], "one\ntwo\n"),
    ] {
        assert!(run(cluster, arguments, input), "flotilla {}", arguments.join(" "));
    }
    let group = ["-b", &cluster.bootstrap(), "-G", "readers", "-c", "2", "-X", "auto.offset.reset=earliest", "read"];
    assert!(feed(Command::new("kcat").args(group), "").status.success(), "kcat reads as a group");

    // A frame of negative length, so that a connection has failed.
    let mut stream = TcpStream::connect(&cluster.nodes[0].kafka).expect("the Kafka port answers");
    stream.write_all(&[0xff; 16]).expect("the node reads");
    let _closed = stream.read(&mut [0]);
}

/// The fields of the events that `flotilla dev --plain` prints.
pub fn events(cluster: &mut Cluster) -> Promises {
    const WITHIN: Duration = Duration::from_secs(60);
    let mut found = Promises::new();
    let ready = &cluster.ready;
    fields(ready, "event ready ", &mut found);
    for (line, event) in [("kill 2", "killed"), ("restart 2", "restarted"), ("dance", "refused")] {
        cluster.say(line);
        fields(&cluster.expect(event, WITHIN), &format!("event {event} "), &mut found);
    }
    found
}

/// The promised queue arguments with which a queue can be declared.
pub fn arguments(cluster: &Cluster, promised: &Promises) -> Promises {
    let known = promised.iter().filter(|promise| kind(promise) == "argument");
    let declared = known.enumerate().filter(|(number, promise)| {
        let arguments: Vec<&str> = promise.split(' ').skip(1).flat_map(|argument| ["-a", argument]).collect();
        run(cluster, &[&["queue", "declare", &format!("with-{number}")], &arguments[..]].concat(), "")
    });
    declared.map(|(_, promise)| promise.clone()).collect()
}

/// Every version of every request that the node takes from Kafka's clients.
pub fn kafka(cluster: &Cluster) -> Promises {
    // ApiVersions, version 0, correlation 1, no client id.
    const REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff];
    let mut stream = TcpStream::connect(&cluster.nodes[0].kafka).expect("the Kafka port answers");
    stream.write_all(&REQUEST).expect("the node reads");
    let mut length = [0; 4];
    stream.read_exact(&mut length).expect("an answer");
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut answer).expect("all of it");
    // Correlation, error and count stand before the rows.
    let number = |row: &[u8], at: usize| i16::from_be_bytes([row[at], row[at + 1]]);
    let rows = answer[10..].as_chunks::<6>().0.iter().map(|row| (number(row, 0), number(row, 2), number(row, 4)));
    rows.flat_map(|(key, min, max)| (min..=max).map(move |version| format!("kafka {key} version {version}"))).collect()
}

/// Metrics with their labels, and the fields of `/api`.
pub fn told(cluster: &Cluster) -> Promises {
    let mut found = Promises::new();
    let (_, metrics) = http::ask(admin(cluster), "/metrics");
    for line in metrics.lines().filter(|line| !line.starts_with('#')) {
        let series = line.rsplit_once(' ').map_or(line, |(series, _)| series);
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let labels = labels.split("\",").filter_map(|label| label.split_once("=\""));
        found.extend(labels.map(|(label, _)| format!("metric {name} {label}")));
        found.insert(format!("metric {name}"));
    }
    for path in API {
        let (status, text) = http::ask_as_guest(admin(cluster), path);
        assert_eq!(status, 200, "{path}: {text}");
        fields(&serde_json::from_str(&text).expect("JSON"), &format!("api {path} "), &mut found);
    }
    found
}

/// Every field with its path. User-chosen names (arguments, policies) count as fields too, so [`use_everything`] always
/// creates the same ones.
fn fields(value: &Value, at: &str, found: &mut Promises) {
    match value {
        Value::Object(inner) => {
            for (name, value) in inner {
                let place = format!("{at}.{name}");
                fields(value, &place, found);
                found.insert(place);
            }
        }
        Value::Array(inner) => inner.iter().for_each(|value| fields(value, &format!("{at}[]"), found)),
        _ => {}
    }
}
