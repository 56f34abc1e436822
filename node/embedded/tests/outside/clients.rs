//! lapin and rdkafka on a `Temporary`, as the tests of a user's project. The script beside this file compiles them.

#![cfg(test)]

use std::time::Duration;

use flotilla::Temporary;
use lapin::options::{BasicGetOptions, BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Confirmation, Connection, ConnectionProperties};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Message};

/// Only catches hangs.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn lapin_gets_what_it_has_published() {
    let broker = Temporary::start().await.unwrap();
    let connection = Connection::connect(broker.amqp(), ConnectionProperties::default()).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    channel.confirm_select(ConfirmSelectOptions::default()).await.unwrap();
    channel.queue_declare("orders".into(), QueueDeclareOptions::durable(), FieldTable::default()).await.unwrap();

    let options = BasicPublishOptions::default();
    let sent = channel.basic_publish("".into(), "orders".into(), options, b"ship", BasicProperties::default());
    assert_eq!(sent.await.unwrap().await.unwrap(), Confirmation::Ack(None));

    let got = channel.basic_get("orders".into(), BasicGetOptions::default()).await.unwrap();
    assert_eq!(got.expect("a message").delivery.data, b"ship");
}

/// The consumer blocks the test's only thread.
#[tokio::test]
async fn rdkafka_reads_in_a_group_what_it_has_produced() {
    let broker = Temporary::start().await.unwrap();
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker.kafka());

    let producer: FutureProducer = config.create().unwrap();
    producer.send(FutureRecord::to("orders").key("ann").payload("ship"), WAIT_TIMEOUT).await.unwrap();

    config.set("group.id", "shippers").set("auto.offset.reset", "earliest");
    let consumer: BaseConsumer = config.create().unwrap();
    consumer.subscribe(&["orders"]).unwrap();
    // A poll also ends at an event that is no record, such as a rebalance.
    let record = std::iter::repeat_with(|| consumer.poll(WAIT_TIMEOUT)).take(3).flatten().next();
    let record = record.expect("a record").unwrap();
    assert_eq!(record.payload(), Some(&b"ship"[..]));
    consumer.commit_message(&record, CommitMode::Sync).unwrap();
}
