//! The workload of Kafka's transactions. A producer of each protocol writes to a plain topic with a Redis group, to a
//! queue and to a compacted topic. A copier makes an output of each record of the first, and commits its offsets in its
//! transactions.

mod consumer;
mod producer;
pub mod session;
mod workers;

use std::time::Duration;

use futures::future::{FutureExt, join_all};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use super::{SharedHistory, admin, now};
use crate::checker::transaction_whole;
use crate::history::transactions::{Reader, Record};
use crate::plan::{BALANCES, GRACE, NODES, ORDERS, RECEIPTS, SHIPMENTS, TRANSACTION_TOPICS, heal_time};
use consumer::Consumer;
pub use producer::Ending;
use producer::Producer;
use session::{Protocol, Session};

/// How long after healing the clients wait for their goals.
const GOAL_TIMEOUT: Duration = Duration::from_secs(20);
/// Between two looks at the goals.
const GOAL_INTERVAL: Duration = Duration::from_millis(500);
const RECORDS_MAX: usize = 5;

/// The ending that the producers of `seed` choose far more often than those of other seeds.
pub fn favourite_of(seed: u64) -> Ending {
    [Ending::Commit, Ending::Abort, Ending::HeldBatches, Ending::Fenced][(seed % 4) as usize]
}

pub async fn run(seed: u64, history: SharedHistory) {
    for topic in TRANSACTION_TOPICS {
        let mut configs = vec![("retention.ms", "-1".to_owned()), ("segment.bytes", "4096".to_owned())];
        if topic == BALANCES {
            configs.push(("cleanup.policy", "compact".to_owned()));
            configs.push(("min.cleanable.dirty.ratio", "0.2".to_owned()));
        }
        if topic == SHIPMENTS {
            Box::pin(workers::prepare_queue(&configs)).await;
        } else {
            admin::create(NODES, topic, 1, &configs).await;
        }
    }

    let mut first = Session::new("first".to_owned(), Protocol::V1, history.clone());
    let left = (heal_time() + GRACE).saturating_sub(now());
    let _judged_by_the_goals = timeout(left, Box::pin(first.init())).await;
    drop(first);

    let left = (heal_time() + GOAL_TIMEOUT).saturating_sub(now());
    let _judged_by_the_checkers = timeout(left, Box::pin(play(seed, history))).await;
}

async fn play(seed: u64, history: SharedHistory) {
    history.borrow_mut().tell(now(), "transactions begin");
    let mut rng = SmallRng::seed_from_u64(seed ^ 0x7A05);
    let mut fresh = || SmallRng::seed_from_u64(rng.random());
    let mut producer = |name, protocol| Producer::new(name, protocol, favourite_of(seed), history.clone(), fresh());
    let writers = [producer("old", Protocol::V1), producer("new", Protocol::V2)];
    let copier = producer("copier", if seed % 8 < 4 { Protocol::V1 } else { Protocol::V2 });

    let endless = [
        copy(copier, Consumer::new(Reader::Follower, history.clone())).boxed_local(),
        Consumer::new(Reader::Follower, history.clone()).follow(BALANCES, fresh()).boxed_local(),
        Consumer::new(Reader::Follower, history.clone()).follow(RECEIPTS, fresh()).boxed_local(),
        workers::of_queue(history.clone(), fresh()).boxed_local(),
        workers::of_cursor(history.clone(), fresh()).boxed_local(),
    ];
    let finishing = async {
        note_goal(&history, "each producer commits after healing".to_owned());
        join_all(writers.map(write)).await;
        finish(&history).await;
    };
    tokio::select! {
        biased;
        () = finishing.boxed_local() => history.borrow_mut().tell(now(), "every transaction has reached its readers"),
        _ = join_all(endless) => {}
    }
}

/// Ends with the first transaction that begins after healing, and commits.
async fn write(mut producer: Producer) {
    producer.session.init().await;
    loop {
        let is_healed = now() >= heal_time();
        let mut records = Vec::new();
        for _ in 0..producer.rng.random_range(1..=RECORDS_MAX) {
            let topic = *[ORDERS, SHIPMENTS, BALANCES].choose(&mut producer.rng).expect("there are topics");
            records.push(Record::new(topic, None));
        }
        if producer.transact(records, None).await && is_healed {
            return;
        }
        producer.pause().await;
    }
}

/// After anything but a confirmed commit, the copier goes back to its committed offset.
async fn copy(mut producer: Producer, mut consumer: Consumer) {
    producer.session.init().await;
    let mut position = producer.session.committed_offset().await;
    loop {
        producer.pause().await;
        let Ok(page) = consumer.fetch(ORDERS, position).await else { continue };
        let outputs: Vec<Record> = page.records.iter().map(|input| Record::new(RECEIPTS, Some(*input))).collect();
        let is_done = outputs.is_empty() || producer.transact(outputs, Some(page.next)).await;
        position = if is_done { page.next } else { producer.session.committed_offset().await };
    }
}

/// Waits until every transaction has ended, and then until the readers have got everything.
async fn finish(history: &SharedHistory) {
    // A fetch asks no quorum, so until then a replaced leader may answer it.
    sleep((heal_time() + GRACE).saturating_sub(now())).await;
    let mut session = Session::new("last".to_owned(), Protocol::V1, history.clone());
    let mut consumer = Consumer::new(Reader::Replay, history.clone());
    note_goal(history, "the copier's offset is stable".to_owned());
    let offset = loop {
        let offset = session.committed_offset().await;
        match replay(&mut consumer, offset, history).await {
            Ok(()) => break offset,
            Err(goal) => note_goal(history, goal),
        }
        sleep(GOAL_INTERVAL).await;
    };

    history.borrow_mut().groups.transactions.end(offset);
    while !transaction_whole::check(&history.borrow()).is_empty() {
        sleep(GOAL_INTERVAL).await;
    }
}

/// Reads every topic from its start. The error is a goal that is not reached, given the copier's offset.
async fn replay(consumer: &mut Consumer, offset: i64, history: &SharedHistory) -> Result<(), String> {
    history.borrow_mut().groups.transactions.readings.remove(&Reader::Replay);
    for topic in TRANSACTION_TOPICS {
        let mut position = 0;
        loop {
            let page = consumer.fetch(topic, position).await.map_err(|error| format!("{topic} is read: {error}"))?;
            if page.last_stable < page.high_watermark {
                return Err(format!("{topic} is stable from {} to {}", page.last_stable, page.high_watermark));
            }
            if topic == ORDERS && page.last_offset >= Some(offset) {
                return Err(format!("the copier passes offset {offset}"));
            }
            if page.next >= page.high_watermark {
                break;
            }
            if page.next == position {
                return Err(format!("a consumer of {topic} passes offset {position}"));
            }
            position = page.next;
        }
    }
    Ok(())
}

fn note_goal(history: &SharedHistory, goal: String) {
    history.borrow_mut().groups.transactions.awaited = Some(goal);
}
