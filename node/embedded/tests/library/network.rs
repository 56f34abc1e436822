//! The library on a network that fails at a chosen moment, and on a paused clock.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

use flotilla::{Error, Flotilla, Temporary};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::support::{Pool, WAIT_TIMEOUT, soon};

/// Passes bytes both ways. Once `cuts` is set, it closes both ends in place of passing the node's next bytes.
async fn relay(client: DuplexStream, mut node: TcpStream, cuts: Arc<AtomicBool>) {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_node, mut to_node) = node.split();
    let answers = async {
        let mut bytes = vec![0; 1024];
        while let Ok(count @ 1..) = from_node.read(&mut bytes).await {
            if cuts.swap(false, Ordering::Relaxed) || to_client.write_all(&bytes[..count]).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        _ = tokio::io::copy(&mut from_client, &mut to_node) => {}
        () = answers => {}
    }
}

#[tokio::test]
async fn dedup_stores_a_message_without_an_id_once_for_each_publish() {
    let broker = Temporary::start().await.unwrap();
    let cuts = Arc::new(AtomicBool::new(false));
    let of_relays = cuts.clone();
    let connect = move |address: String| {
        let cuts = of_relays.clone();
        async move {
            let (near, far) = tokio::io::duplex(64 << 10);
            tokio::spawn(relay(far, TcpStream::connect(address).await?, cuts));
            Ok::<_, io::Error>(near)
        }
    };
    let flotilla = Flotilla::simulated(broker.amqp(), connect, || UNIX_EPOCH).unwrap();
    let jobs = soon(flotilla.queue("jobs").dedup(WAIT_TIMEOUT * 10)).await.unwrap();
    soon(jobs.publish("job")).await.unwrap();

    cuts.store(true, Ordering::Relaxed);
    soon(jobs.publish("job")).await.unwrap();
    assert!(!cuts.load(Ordering::Relaxed), "the first confirm was lost");
    assert_eq!(jobs.depth().await, Ok(2));

    let mut pool = Pool::accepting(jobs.workers(1));
    let delivered = pool.next().await;
    assert_eq!((delivered.id(), delivered.header("x-dedup-key")), (None, None));
}

#[tokio::test(start_paused = true)]
async fn a_declaration_ends_in_time_however_many_nodes_are_silent() {
    let connect = |_: String| std::future::pending::<io::Result<DuplexStream>>();
    let flotilla = Flotilla::simulated("amqp://a,b,c,d,e", connect, || UNIX_EPOCH).unwrap();
    let began = Instant::now();
    let declared = flotilla.queue("jobs").await;
    assert!(matches!(declared, Err(Error::Unconfirmed(_))), "{declared:?}");
    assert_eq!(began.elapsed().as_secs(), 30);
}

#[tokio::test]
async fn a_paused_clock_ends_no_request_to_an_embedded_node() {
    let directory = tempfile::tempdir().unwrap();
    let flotilla = Flotilla::open(&directory).await.unwrap();
    tokio::time::pause();
    let jobs = flotilla.queue("jobs").await.unwrap();
    assert_eq!(jobs.depth().await, Ok(0));
    flotilla.close().await.unwrap();
}
