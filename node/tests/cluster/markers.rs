//! The log's side of a transaction: batches that are pipelined behind their first one, and markers.
use futures::future::join_all;
use model::machine::{AppendError, TransactionRefusal};
use model::record::BatchKind;
use model::transaction::{Begin, End, Outcome, ProducerEpoch, digest};
use node::base::Error;
use node::log::AppendRequest;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use crate::cluster::world::{World, append, read_request, ready, request, topic};

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_ends_its_transaction_once() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    let rooms = node.rooms();
    ready(rooms).await;
    let partition = topic(&[rooms], "ledger", 1, 1).await[0];
    append(&[rooms], partition, "plain").await;

    let producer = ProducerEpoch { id: 7, epoch: 0 };
    let begin = Begin { number: 5, shard: 0, digest: digest("till") };
    let send = |sequence, begin| {
        let mut batch = BatchBuilder::new(Compression::None).producer(producer.id, 0, sequence).transactional();
        batch.push(1_000, None, Some(b"booked"));
        rooms.log.append(AppendRequest { begin, ..request(partition, vec![batch.build().unwrap()]) })
    };
    assert_eq!(send(0, None).await, Err(Error::Rejected(AppendError::Transactional)));
    let pipelined = join_all([send(0, Some(begin)), send(1, None), send(2, Some(begin))]).await;
    assert_eq!(Vec::from_iter(pipelined.into_iter().map(|appended| appended.unwrap().base_offset)), [1, 2, 3]);
    assert_eq!(rooms.log.producers(partition).unwrap()[0].transaction_first_offset, Some(1));

    for coordinator_epoch in [1, 2] {
        let end = End { number: begin.number, outcome: Outcome::Abort, next_epoch: 0 };
        assert_eq!(rooms.log.end_transaction(partition, producer, end, coordinator_epoch).await, Ok(()));
    }
    assert_eq!(send(3, Some(begin)).await, Err(Error::Rejected(TransactionRefusal::NotOpen.into())));

    let read = rooms.log.read(read_request(partition, 3)).await.unwrap();
    assert_eq!(Vec::from_iter(read.batches.iter().map(|batch| batch.kind)), [BatchKind::Aborted, BatchKind::Marker]);
    node.stop().await;
}
