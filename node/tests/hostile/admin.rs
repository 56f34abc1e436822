//! The most expensive input that fits each kind of route of the admin port, under a cap on memory and time.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use crate::hostile::{resident_kib, turn};
use crate::support::node::{Node, produce, produced, start};

const GROWTH_KIB_MAX: u64 = 256 << 10;
/// For a debug build on a busy machine.
const TIME_MAX: Duration = Duration::from_secs(30);

const PEEK: &str = "GET /v1/queues/q/messages?limit=1000&body=true";
const GET: &str = "POST /api/queues/%2F/q/get";
const TAKE_ALL: &str = r#"{"count": 1000, "ackmode": "ack_requeue_true", "encoding": "auto"}"#;

async fn send(node: &Node, what: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.running.addresses().admin).await.unwrap();
    let head = format!(
        "{what} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(body.as_bytes()).await.unwrap();
    stream
}

/// Returns the status and the first megabyte of the body.
async fn ask(node: &Node, what: &str, body: &str) -> (u16, String) {
    let mut stream = send(node, what, body).await;
    let mut start = Vec::new();
    (&mut stream).take(1 << 20).read_to_end(&mut start).await.unwrap();
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.unwrap();

    let start = String::from_utf8_lossy(&start);
    let (head, body) = start.split_once("\r\n\r\n").expect("a response");
    (head[9..12].parse().unwrap(), body.to_owned())
}

/// Fails if the process grows beyond the cap at any moment of `work`, or `work` takes too long.
async fn capped<T>(what: &str, work: impl Future<Output = T>) -> T {
    std::fs::write("/proc/self/clear_refs", "5").expect("Linux resets the peak");
    let before = resident_kib();
    let began = Instant::now();
    let result = timeout(TIME_MAX, work).await.unwrap_or_else(|_| panic!("{what:.60} does not end"));

    let grown = crate::hostile::memory_kib("VmHWM:").saturating_sub(before);
    let took = began.elapsed();
    assert!(grown < GROWTH_KIB_MAX && took < TIME_MAX, "{what:.60} grows by {grown} KiB in {took:?}");
    result
}

/// A node whose queue `q` has `count` copies of a batch.
async fn queue_of(batch: &Bytes, count: usize) -> Node {
    let node = start().await;
    // The simulated disk is memory too, so the target of redrives rejects what it gets.
    let full = r#"{"arguments": {"x-max-length": 0, "x-overflow": "reject-publish"}}"#;
    for (queue, settings) in [("q", ""), ("full", full)] {
        assert_eq!(ask(&node, &format!("PUT /api/queues/%2F/{queue}"), settings).await.0, 201);
        node.led(queue).await;
    }

    let mut client = node.client().await;
    for _ in 0..count {
        assert_eq!(produced(&client.call(9, &produce("q", 0, batch.clone())).await).error_code, 0);
    }
    node
}

async fn read_in_every_way(node: &Node) {
    for (what, body) in [
        (PEEK, ""),
        (GET, TAKE_ALL),
        ("GET /v1/queues/q/cursor", ""),
        ("GET /v1/queues/q/dead-letters", ""),
        ("GET /v1/topics/q/records?limit=1000&key=absent", ""),
        ("GET /v1/topics/q/tail", ""),
        ("GET /v1/topics/q/partitions/0/records/0", ""),
        ("GET /console/queue?queue=q", ""),
        ("POST /v1/queues/q/redrive", r#"{"to": "full"}"#),
    ] {
        let (status, text) = capped(what, ask(node, what, body)).await;
        assert_eq!(status, 200, "{what}: {text:.200}");
    }
}

fn compressed(value: &[u8], count: usize) -> Bytes {
    let mut batch = BatchBuilder::new(Compression::Zstd);
    (0..count).for_each(|_| batch.push(1, None, Some(value)));
    batch.build().unwrap()
}

#[tokio::test]
async fn bodies_that_decompress_to_hundreds_of_megabytes() {
    let _turn = turn().await;
    let node = queue_of(&compressed(&vec![1; 8 << 20], 1), 60).await;
    read_in_every_way(&node).await;
}

#[tokio::test]
async fn headers_that_would_become_millions_of_values() {
    let _turn = turn().await;
    // AMQP properties with only headers: the one array `a` of void values.
    let voids = 12u32 << 20;
    let lengths = [(voids + 7).to_be_bytes(), voids.to_be_bytes()];
    let properties = [&[0x20, 0], &lengths[0][..], b"\x01aA", &lengths[1], &vec![b'V'; voids as usize]].concat();
    let mut batch = BatchBuilder::new(Compression::Zstd);
    batch.push_with_headers(1, None, None, &[(&b"amqp.properties"[..], Some(&properties[..]))]);

    let node = queue_of(&batch.build().unwrap(), 3).await;
    read_in_every_way(&node).await;
}

#[tokio::test]
async fn an_ordinary_compressed_batch_is_shown_whole() {
    let _turn = turn().await;
    let node = queue_of(&compressed(&[b'a'; 500], 500), 2).await;
    for (what, body) in [(PEEK, ""), (GET, TAKE_ALL)] {
        let rows: Vec<Value> = serde_json::from_str(&capped(what, ask(&node, what, body)).await.1).unwrap();
        assert_eq!(rows.len(), 1_000, "{what}");
    }
}

#[tokio::test]
async fn large_responses_that_nobody_reads_leave_room_for_probes() {
    let _turn = turn().await;
    let node = queue_of(&compressed(&vec![b'a'; 16 << 20], 1), 1).await;
    let unread = async {
        let waiting = join_all((0..40).map(|_| send(&node, PEEK, ""))).await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(ask(&node, "GET /readyz", "").await.0, 200);

        assert_eq!(ask(&node, "POST /v1/queues/q/purge", "{}").await.0, 200);
        drop(waiting);
        assert_eq!(ask(&node, PEEK, "").await.0, 200);
    };
    capped("40 peeks", unread).await;
}

#[tokio::test]
async fn json_that_would_multiply_in_memory_is_rejected() {
    let _turn = turn().await;
    let node = start().await;
    let list = |name: &str, row: &str, count: usize| format!(r#"{{"{name}": [{}0]}}"#, format!("{row},").repeat(count));
    let long_vhost =
        format!(r#"{{"original_vhost_name": "{}", "queues": [{}0]}}"#, "v".repeat(1 << 20), "{},".repeat(999));

    for (what, body, status) in [
        ("POST /api/definitions", list("queues", r#"{"":0}"#, 4_000_000), 413),
        ("POST /api/definitions", list("queues", "0", 2_000_000), 400),
        ("POST /api/definitions", long_vhost, 400),
        ("PUT /api/queues/%2F/q", list("arguments", "[0]", 7_000_000), 413),
        ("POST /v1/messages", list("properties", r#"{"":0}"#, 290_000), 413),
    ] {
        assert_eq!(capped(what, ask(&node, what, &body)).await.0, status, "{what} {body:.40}");
    }

    let large = list("queues", r#"{"":0}"#, 4_000_000);
    let all = capped("20 large bodies", join_all((0..20).map(|_| ask(&node, "PUT /api/vhosts/v", &large)))).await;
    assert!(all.iter().all(|(status, _)| *status == 413));
}

#[tokio::test]
async fn costly_patterns_and_columns_are_rejected() {
    let _turn = turn().await;
    let node = start().await;
    let policy = r#"{"name": "p", "pattern": "\\w{200}", "definition": {"max-length": 1}}"#;
    let policies = format!(r#"{{"policies": [{}]}}"#, vec![policy; 30_000].join(","));

    for (what, body) in [
        (format!("GET /api/exchanges?page=1&use_regex=true&name={}", "%5CpL".repeat(10_000)), ""),
        (format!("GET /api/exchanges?columns={}", "a,".repeat(30_000)), ""),
        ("POST /api/definitions?dry_run".to_owned(), &policies),
    ] {
        assert_eq!(capped(&what, ask(&node, &what, body)).await.0, 400, "{what:.60}");
    }
}
