//! The inter-node port: order on a lane, broken connections and reconnects, and bytes from unknown senders.
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use model::{GroupId, NodeId, StoreId};
use node::config::Limits;
use node::memory::Memory;
use node::metrics::Metrics;
use node::peer::Peers;
use node::peer::connector::Connector;
use node::peer::directory::{Directory, Member};
use node::peer::hello::{self, Hello};
use node::peer::listener::{self, Server, Services};
use node::peer::messages::{BootstrapRequest, BootstrapResponse, Heartbeat};
use node::peer::rejection::RemoteError;
use node::platform::formats::HELLO;
use node::platform::{Net, Stop, Stopper, TcpNet};
use node::tasks::Tasks;
use raft::{Frame, Lane, Transport, TransportError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::cluster::world::{WAIT_TIMEOUT, World, append, eventually, read_all, ready, topic};
use crate::support::node::until;

/// Answers each request with its own bytes and notes the order in which they came.
#[derive(Default)]
struct Echo {
    seen: Arc<Mutex<Vec<Bytes>>>,
}

impl Services for Echo {
    fn raft(&self, _: NodeId, _: GroupId, request: Frame) -> BoxFuture<'static, Result<Frame, RemoteError>> {
        self.seen.lock().unwrap().push(request.head.clone());
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(u64::from(request.head[0]) % 5)).await;
            if request.head[0] == 255 { Err(RemoteError::failed("no")) } else { Ok(request) }
        })
    }
    fn control(&self, _: NodeId, command: Bytes) -> BoxFuture<'static, Result<Bytes, RemoteError>> {
        Box::pin(async move { Ok(command) })
    }
    fn probe(&self) -> Bytes {
        Bytes::new()
    }
    fn heartbeat(&self, _: NodeId, _: Heartbeat, _: node::peer::messages::Outlook) {}
    fn bootstrap(&self, _: Hello, _: BootstrapRequest) -> BoxFuture<'static, Result<BootstrapResponse, RemoteError>> {
        Box::pin(async { Ok(BootstrapResponse::Founded) })
    }
}

fn directory(node: u32, address: SocketAddr) -> Arc<Directory> {
    let directory = Directory::new(NodeId(node), StoreId(u64::from(node)), 1);
    directory.set_cluster("c".to_owned());
    let member = |node: u32| Member { node: NodeId(node), store: StoreId(node.into()), address: address.to_string() };
    directory.learn([member(1), member(2)]);
    Arc::new(directory)
}

fn memory() -> Memory {
    Memory::new(&Limits { peer_append_bytes: 1 << 20, ..Limits::default() })
}

/// Starts node 2 as an echo server at `address` (port 0 picks a free port). The address may still be in use until its
/// previous listener has ended.
async fn echo(address: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<Bytes>>>, Stopper) {
    let mut bound = TcpNet.bind(&address.to_string()).await;
    let until = tokio::time::Instant::now() + WAIT_TIMEOUT;
    while bound.is_err() && tokio::time::Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(20)).await;
        bound = TcpNet.bind(&address.to_string()).await;
    }
    let listener = bound.unwrap();
    let address = listener.local_addr().unwrap();
    let services = Echo::default();
    let seen = services.seen.clone();
    let server = Server {
        directory: directory(2, address),
        services: Arc::new(services),
        handlers: Arc::default(),
        adapter: None,
        memory: memory(),
        bootstrap_slots: Arc::new(Semaphore::new(4)),
        metrics: Arc::new(Metrics::new()),
    };
    let (stopper, stop) = Stop::channel();
    tokio::spawn(listener::serve(Arc::new(server), listener, stop));
    (address, seen, stopper)
}

fn frame(head: &[u8], body: Vec<Bytes>) -> Frame {
    Frame { head: Bytes::copy_from_slice(head), body }
}

async fn connected(peers: &Peers) {
    peers.note_heartbeat();
    let until = tokio::time::Instant::now() + WAIT_TIMEOUT;
    while peers.call(NodeId(2), Lane::Append, GroupId(7), frame(&[0], vec![])).await.is_err() {
        assert!(tokio::time::Instant::now() < until, "no connection");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_arrive_in_order_and_large_bodies_come_back() {
    let (address, seen, _server) = echo("127.0.0.1:0".parse().unwrap()).await;
    let (_stopper, stop) = Stop::channel();
    let peers = Peers::new(directory(1, address), Arc::new(TcpNet), memory(), Tasks::default(), stop);
    connected(&peers).await;
    seen.lock().unwrap().clear();
    let heads: Vec<[u8; 2]> = (0..2_000_u16).map(|place| [(place % 200) as u8, (place / 200) as u8]).collect();
    let calls: Vec<_> =
        heads.iter().map(|head| peers.call(NodeId(2), Lane::Append, GroupId(7), frame(head, vec![]))).collect();
    let answers = join_all(calls).await;
    assert!(answers.iter().zip(&heads).all(|(answer, head)| answer.as_ref().unwrap().head[..] == head[..]));
    assert!(seen.lock().unwrap().iter().zip(&heads).all(|(seen, head)| seen[..] == head[..]), "arrival is call order");
    let body = vec![Bytes::from(vec![1; 3 << 20]), Bytes::from_static(b"tail")];
    let answer = peers.call(NodeId(2), Lane::Append, GroupId(7), frame(&[9], body.clone())).await.unwrap();
    assert_eq!(answer.body.concat(), body.concat(), "a frame above the budget passes too");
    let refused = peers.call(NodeId(2), Lane::Control, GroupId(7), frame(&[255], vec![]));
    assert!(matches!(refused.await, Err(TransportError::Broken { .. } | TransportError::Unreachable { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_controller_gets_answers_before_a_heartbeat_has_checked_the_clock() {
    let (address, _, _server) = echo("127.0.0.1:0".parse().unwrap()).await;
    let (_stopper, stop) = Stop::channel();
    let peers = Peers::new(directory(1, address), Arc::new(TcpNet), memory(), Tasks::default(), stop);
    let call = |group| peers.call(NodeId(2), Lane::Append, group, frame(&[0], vec![]));
    until("an answer for the controller", || async { call(GroupId::CONTROLLER).await.ok() }).await;

    let mut held = call(GroupId(7));
    assert!(timeout(Duration::from_millis(200), &mut held).await.is_err());
    peers.note_heartbeat();
    assert!(held.await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_connection_fails_its_requests_and_mends() {
    let (address, _, server) = echo("127.0.0.1:0".parse().unwrap()).await;
    let (_stopper, stop) = Stop::channel();
    let peers = Peers::new(directory(1, address), Arc::new(TcpNet), memory(), Tasks::default(), stop);
    connected(&peers).await;
    server.stop();
    let failing = async {
        while peers.call(NodeId(2), Lane::Append, GroupId(7), frame(&[1], vec![])).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_TIMEOUT, failing).await.expect("requests fail once the other side is gone");
    let (_, _, _server) = echo(address).await;
    connected(&peers).await;
}

/// A leader that loses power in the middle of a large frame leaves a half-open connection, which holds memory that
/// the appends of other leaders need.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_connects_anew_ends_the_connection_that_it_left_behind() {
    let (address, _, _server) = echo("127.0.0.1:0".parse().unwrap()).await;
    let connector = Connector::new(Arc::new(TcpNet), directory(1, address));
    let (mut left, _) =
        connector.connect(&address.to_string(), hello::Lane::Append, Some(NodeId(2))).await.expect("a member");
    let half: Vec<u8> = [&(1_u32 << 20).to_le_bytes()[..], &[7; 1_000]].concat();
    left.write_all(&half).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    let (_stopper, stop) = Stop::channel();
    let peers = Peers::new(directory(1, address), Arc::new(TcpNet), memory(), Tasks::default(), stop);
    let replaced = async {
        connected(&peers).await;
        let _closed_or_reset = left.read_to_end(&mut Vec::new()).await;
    };
    timeout(Duration::from_secs(5), replaced).await.expect("long before a pause within a frame is too long");
}

#[tokio::test(flavor = "multi_thread")]
async fn any_bytes_close_the_connection_and_the_node_lives() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    ready(node.handles()).await;
    let partition = topic(&[node.handles()], "calm", 1, 1).await[0];
    let hello = [b"FLTP".as_slice(), &HELLO.to_le_bytes(), &[0xff, 0xff]].concat();
    let noise: [&[u8]; 5] = [b"GET / HTTP/1.1\r\n\r\n", &[0; 64], &[0xff; 4096], &hello, b"FLTP\x09\x00\x00\x00"];
    for bytes in noise {
        let mut stream = TcpStream::connect(node.addresses().peer).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        let mut rest = Vec::new();
        let closed = timeout(WAIT_TIMEOUT, stream.read_to_end(&mut rest)).await;
        assert!(closed.is_ok(), "the connection stays open");
    }
    let silent = TcpStream::connect(node.addresses().peer).await.unwrap();
    append(&[node.handles()], partition, "still here").await;
    assert_eq!(read_all(&[node.handles()], partition).await.len(), 1);
    drop(silent);
    eventually("it is still ready", || node.handles().cluster.health().readiness().ready).await;
    node.stop().await;
}
