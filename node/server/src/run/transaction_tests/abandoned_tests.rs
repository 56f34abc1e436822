//! A producer of the older protocol that abandons a batch, aborts, and reuses the batch's sequence numbers.
use super::*;

const REUSED: Result<i64, TransactionError> = Err(TransactionError::ReusedSequence);

/// Adds partition 0 to the transaction, and writes one batch to it on `connection`.
async fn write_on(client: &Client, connection: u64, sequence: i32, values: &[&str]) -> Result<i64, TransactionError> {
    // A new coordinator makes the client retry its first request.
    if client.add(0).await.is_err() {
        client.add(0).await.unwrap();
    }
    Client { connection, ..client.clone() }.send_batch(ID, client.batch_of(0, sequence, values)).await
}

#[tokio::test(start_paused = true)]
async fn the_sequence_numbers_of_an_aborted_batch_are_rejected_in_batches_of_any_size() {
    let node = serving(SimDisk::new(1)).await;
    let mut client = Client::new(&node, false).await;
    assert_eq!(write_on(&client, 1, 0, &["a", "b"]).await, Ok(0));
    client.end(Outcome::Abort).await.unwrap();

    assert_eq!(write_on(&client, 2, 0, &["a", "b"]).await, REUSED);
    assert_eq!(write_on(&client, 2, 0, &["a"]).await, REUSED);
    assert_eq!(write_on(&client, 2, 1, &["b", "c"]).await, REUSED);
    assert_eq!(write_on(&client, 2, 2, &["c"]).await, Ok(3), "the rejected batches took no offset");
    assert_eq!(write_on(&client, 2, 0, &["a", "b"]).await, REUSED);
    assert!(matches!(write_on(&client, 2, 9, &["gap"]).await, Err(TransactionError::Log(_))));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_leader_tells_a_retry_from_a_reused_sequence_number() {
    let disk = SimDisk::new(1);
    let node = serving(disk.clone()).await;
    let mut client = Client::new(&node, false).await;
    assert_eq!(write_on(&client, 1, 0, &["aborted"]).await, Ok(0));
    client.end(Outcome::Abort).await.unwrap();
    assert_eq!(write_on(&client, 1, 1, &["open"]).await, Ok(2));
    node.stop().await;

    let node = serving(disk).await;
    client.handles = node.handles().clone();
    sleep(10 * SECOND).await;
    assert_eq!(write_on(&client, 1, 0, &["aborted"]).await, REUSED);
    assert_eq!(write_on(&client, 1, 1, &["other"]).await, REUSED);
    assert_eq!(write_on(&client, 1, 1, &["open"]).await, Ok(2));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_on_an_abandoned_connection_does_not_join_the_next_transaction() {
    let node = serving(SimDisk::new(1)).await;
    let client = Client::new(&node, false).await;
    assert_eq!(write_on(&client, 2, 0, &["new"]).await, Ok(0));

    let retry = Err(TransactionError::Coordinator(CoordinatorError::Loading));
    assert_eq!(write_on(&client, 1, 0, &["late"]).await, retry);
    assert_eq!(write_on(&client, 1, 1, &["late"]).await, retry);
    assert_eq!(write_on(&client, 2, 1, &["next"]).await, Ok(1));
    node.stop().await;
}
