//! The library on a network that fails at a chosen moment.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

use flotilla::{Flotilla, Temporary};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;

use crate::support::{PATIENCE, Pool, soon};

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
    let jobs = soon(flotilla.queue("jobs").dedup(PATIENCE * 10)).await.unwrap();
    soon(jobs.publish("job")).await.unwrap();

    cuts.store(true, Ordering::Relaxed);
    soon(jobs.publish("job")).await.unwrap();
    assert!(!cuts.load(Ordering::Relaxed), "the first confirm was lost");
    assert_eq!(jobs.depth().await, Ok(2));

    let mut pool = Pool::accepting(jobs.workers(1));
    let delivered = pool.next().await;
    assert_eq!((delivered.id(), delivered.header("x-dedup-key")), (None, None));
}
