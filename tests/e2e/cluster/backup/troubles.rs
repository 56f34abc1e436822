//! A backup goes on through failed requests, a moved replica, a dead node and a slow disk, and keeps its moment.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use harness::{Servers, binary, feed};

use super::{ok, page, records, started};
use crate::{READY_WITHIN, together, within};

/// Makes the first fsync of a process outlast the minute for which an idle node keeps a backup.
const SLOW_SYNC: &str = "#include <unistd.h>
#include <sys/syscall.h>
int fsync(int fd) { static int calls; if (!calls++) sleep(65); return syscall(SYS_fsync, fd); }";

/// A request that a relay holds until the test passes or drops it.
struct Held {
    line: String,
    head: Vec<u8>,
    client: TcpStream,
    node: SocketAddr,
}

#[test]
fn a_backup_keeps_its_moment_through_failed_requests_a_moved_replica_and_a_dead_node() {
    let _room = together();
    let mut source = started(Servers::new(3, &[]));
    let reads = [("moved", "1"), ("shared", "3,1,2")].map(|(topic, nodes)| {
        ok(&source, &format!("topic create {topic} --partitions 1 --replication {}", nodes.split(',').count()), "");
        ok(&source, &format!("partition move {topic} 0 --to {nodes} --watch"), "");
        ok(&source, &format!("topic produce {topic}"), "a\nb\n");
        let topics = page(&source, "/v1/topics");
        let found = topics.as_array().unwrap().iter().find(|one| one["name"] == topic).unwrap();
        format!("/rafts/{}/", found["partitions"][0]["group"])
    });
    // The controller has no past to show, so its copy must not depend on the node that dies.
    ok(&source, "raft transfer --to 1", "");
    ok(&source, "leader transfer shared 0 --to 3", "");

    let (holder, requests) = mpsc::channel();
    let relays: Vec<String> = source.nodes.iter().map(|node| relay(node.admin(), holder.clone()).to_string()).collect();
    let mut backup = Command::new(binary());
    backup.args(["backup", "copy", "--admin", &relays.join(",")]).current_dir(source.home.path());
    let backup = thread::spawn(move || feed(&mut backup, ""));

    let mut to_drop = vec!["/pause", "/resume", "/rafts/0/"];
    let mut has_moved = false;
    let mut has_killed = false;
    while !backup.is_finished() {
        let Ok(held) = requests.recv_timeout(Duration::from_millis(100)) else { continue };
        if let Some(place) = to_drop.iter().position(|path| held.line.contains(path)) {
            to_drop.remove(place);
            continue;
        }
        if !has_moved && reads.iter().any(|path| held.line.contains(path)) {
            for topic in ["moved", "shared"] {
                ok(&source, &format!("topic produce {topic}"), "too late\n");
            }
            ok(&source, "partition move moved 0 --to 2 --watch", "");
            within(READY_WITHIN, || match page(&source, "/v1/partitions").to_string() {
                replicas if replicas.contains("\"moved\"") => Err(replicas),
                _ => Ok(()),
            });
            has_moved = true;
        }
        if !has_killed && held.line.contains(&reads[1]) {
            source.node(3).kill();
            has_killed = true;
        }
        thread::spawn(|| held.pass());
    }
    let done = backup.join().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    assert!(to_drop.is_empty() && has_moved && has_killed);

    let restored = Servers::new(1, &[]);
    ok(&source, &format!("restore copy {} --nodes 1", restored.home.path().display()), "");
    let restored = started(restored);
    assert_eq!(["moved", "shared"].map(|topic| records(&restored, topic).len()), [2, 2]);
}

#[test]
#[ignore = "test-all: slow"]
fn a_backup_outlasts_an_fsync_of_more_than_a_minute() {
    let _room = together();
    let source = started(Servers::new(1, &[]));
    ok(&source, "topic produce ships", "a\n");
    let library = source.home.path().join("slow.so");
    let compiled = feed(Command::new("cc").args(["-shared", "-fPIC", "-xc", "-", "-o"]).arg(&library), SLOW_SYNC);
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));

    let mut backup = Command::new(binary());
    backup.args(["backup", "copy", "--admin", &source.nodes[0].admin().to_string()]);
    let done = feed(backup.current_dir(source.home.path()).env("LD_PRELOAD", library), "");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    assert!(!source.nodes[0].said(0).contains("canceled an abandoned backup"));
}

/// Listens in place of an admin port, and hands each request to the test.
fn relay(node: SocketAddr, holder: mpsc::Sender<Held>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut head = vec![0; 4096];
            let count = client.read(&mut head).unwrap_or(0);
            head.truncate(count);
            let line = String::from_utf8_lossy(&head).lines().next().unwrap_or_default().to_owned();
            drop(holder.send(Held { line, head, client, node }));
        }
    });
    address
}

impl Held {
    fn pass(mut self) -> io::Result<u64> {
        let mut node = TcpStream::connect(self.node)?;
        node.write_all(&self.head)?;
        let (mut from, mut to) = (self.client.try_clone()?, node.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to));
        io::copy(&mut node, &mut self.client)
    }
}
