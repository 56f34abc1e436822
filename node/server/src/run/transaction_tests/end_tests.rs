//! EndTxn requests of the older protocol that arrive on a new connection or at a new coordinator.
use super::*;

const REPEAT: Result<(), TransactionError> = Err(TransactionError::Coordinator(CoordinatorError::Loading));

async fn commit_one_record(client: &mut Client) {
    client.add(0).await.unwrap();
    client.send(ID, 0, 0).await.unwrap();
    client.end(Outcome::Commit).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_abort_after_a_challenged_add_succeeds_and_a_late_commit_stays_rejected() {
    let disk = SimDisk::new(1);
    let node = serving(disk.clone()).await;
    let mut abandoned = Client::new(&node, false).await;
    commit_one_record(&mut abandoned).await;
    node.stop().await;

    let node = serving(disk).await;
    abandoned.handles = node.handles().clone();
    sleep(10 * SECOND).await;
    let mut client = Client { connection: 2, ..abandoned.clone() };
    assert_eq!(client.add(0).await, REPEAT);
    assert_eq!(client.end(Outcome::Abort).await, REPEAT);
    assert_eq!(client.end(Outcome::Abort).await, Ok(()));
    assert_eq!(client.state().await, "CompleteCommit");

    // KAFKA-17754: a copy of the first commit arrives in a later transaction.
    client.add(0).await.unwrap();
    client.send(ID, 0, 1).await.unwrap();
    assert_eq!(abandoned.end(Outcome::Commit).await, REPEAT);
    assert_eq!(client.state().await, "Ongoing");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_late_add_and_abort_on_one_connection_spare_the_open_transaction() {
    let node = serving(SimDisk::new(1)).await;
    let mut client = Client::new(&node, false).await;
    client.add(0).await.unwrap();

    let mut abandoned = Client { connection: 2, ..client.clone() };
    assert_eq!(abandoned.add(0).await, REPEAT);
    assert_eq!(abandoned.end(Outcome::Abort).await, REPEAT);
    assert_eq!(client.end(Outcome::Commit).await, Ok(()));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_abort_that_may_refer_to_a_committed_transaction_never_succeeds() {
    let node = serving(SimDisk::new(1)).await;
    let mut client = Client::new(&node, false).await;
    commit_one_record(&mut client).await;
    assert_eq!(client.end(Outcome::Abort).await, Err(TransactionCode::InvalidTxnState.into()));

    client.connection = 2;
    assert_eq!(client.end(Outcome::Abort).await, REPEAT);
    assert_eq!(client.end(Outcome::Abort).await, Err(TransactionCode::InvalidProducerIdMapping.into()));

    let id = Permit::node(TransactionalId(ID));
    let init = InitProducer { id, timeout_ms: 60_000, current: Some(client.producer), connection: 2 };
    client.producer = client.handles.groups.init_producer(init).await.unwrap();
    commit_one_record(&mut client).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_older_protocol_may_repeat_only_a_commit_that_has_happened() {
    let node = serving(SimDisk::new(1)).await;
    let fenced: Result<(), TransactionError> = Err(TransactionCode::ProducerFenced.into());
    let mut writer = Client::new(&node, true).await;
    let mut recovered = Client { connection: 2, is_v2: false, ..writer.clone() };
    commit_one_record(&mut writer).await;
    assert_eq!(recovered.end(Outcome::Commit).await, Ok(()));
    assert_eq!(recovered.end(Outcome::Commit).await, Ok(()));
    assert_eq!(recovered.end(Outcome::Abort).await, fenced);

    writer.send(ID, 0, 0).await.unwrap();
    assert_eq!(recovered.end(Outcome::Commit).await, fenced);
    assert_eq!(writer.state().await, "Ongoing");

    recovered.producer = writer.producer;
    sleep(TIMEOUT + SECOND).await;
    assert_eq!(recovered.end(Outcome::Commit).await, fenced, "the transaction has timed out");
    node.stop().await;
}
