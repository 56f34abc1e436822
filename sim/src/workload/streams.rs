//! The workload of streams, over the Redis protocol: two writers, a reader, a group with a delivery limit and dead
//! letters, a group that is ordered by key, a group that nobody reads, and two that come and go. The seed picks the
//! stream's limit. In the end, a Kafka consumer reads the stream.
//! `moves`, `trims` and `invoices` play on streams of their own beside it.

mod adoption;
pub mod channels;
pub mod client;
mod consume;
mod fetch;
mod invoices;
mod moves;
pub mod restores;
mod trims;
mod write;

use std::time::Duration;

use futures::future::{FutureExt, join_all};
use model::controller::topology::DEFAULT_VHOST;
use node_cluster::access::{AlterConfigs, Caller};
use node_delivery::CursorAddress;
use node_services::handles::NodeHandles;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::timeout;

use super::{SharedHistory, admin, now, probes};
use crate::checker::streams_drain;
use crate::history::streams::{KEYED, LIMITED};
use crate::operator::ServiceCalls;
use crate::plan::{GRACE, NODES, heal_time};
use client::{Client, LogOf};

const STREAM: &str = "events";
const STREAM_LOG: LogOf = |streams| &mut streams.stream;
const DEAD_LETTERS: &str = "rejects";
const KEYS: u32 = 6;
/// When the clients stop waiting for the groups to finish.
const GIVE_UP: Duration = Duration::from_secs(46);
/// Each limit is twice as much as these entries need, since a duplicate takes bytes too.
const SPARED: usize = 12;
const PADDING_BYTES: usize = 400;
const RETENTION_BYTES: usize = 13 << 10;

const LIMITED_RULES: &[(&str, &str)] = &[("delivery.limit", "2"), ("dead.letter.topic", DEAD_LETTERS)];
const KEYED_RULES: &[(&str, &str)] = &[("ordered.by", "header:lane")];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    None,
    /// `MAXLEN` in every XADD.
    Length,
    /// `retention.bytes` of the stream's topic.
    Bytes,
}

pub fn limit_of(seed: u64) -> Limit {
    [Limit::None, Limit::Length, Limit::Bytes, Limit::None][(seed / 6 % 4) as usize]
}

/// When the writers end.
fn writing_end() -> Duration {
    heal_time() + GRACE
}

/// With `adopts`, the stream of `trims` begins as an automatically created topic.
pub async fn run(seed: u64, adopts: bool, calls: ServiceCalls, history: SharedHistory) {
    let limit = limit_of(seed);
    history.borrow_mut().streams.stream.spared = (limit != Limit::None).then_some(SPARED);
    history.borrow_mut().streams.is_played = true;
    let _judged_by_the_checkers =
        timeout(GIVE_UP.saturating_sub(now()), Box::pin(play(seed, limit, adopts, calls, history))).await;
}

async fn play(seed: u64, limit: Limit, adopts: bool, calls: ServiceCalls, history: SharedHistory) {
    let mut rng = SmallRng::seed_from_u64(seed ^ 0x57E4);
    let of_queue = SmallRng::seed_from_u64(rng.random());
    let mut client = || Client::new(history.clone(), SmallRng::seed_from_u64(rng.random()));
    prepare(client(), limit, &calls).await;
    history.borrow_mut().tell(now(), format!("the stream exists, with the limit {limit:?}"));

    let mut endless = vec![
        consume::read(client()).boxed_local(),
        consume::replace([client(), client(), client()]).boxed_local(),
        probes::ordered::run(history.clone(), of_queue).boxed_local(),
    ];
    endless.extend([LIMITED, LIMITED, KEYED, KEYED].map(|group| consume::consume(client(), group).boxed_local()));
    endless.push(moves::run([client(), client(), client()]).boxed_local());
    let mut writer = client();
    let at_nodes = [client(), client(), client()];
    let trimming = async move {
        if adopts {
            Box::pin(adoption::run(&mut writer, &calls)).await;
        }
        trims::run(writer, at_nodes).await;
    };
    endless.push(trimming.boxed_local());
    endless.push(invoices::run([client(), client(), client()]).boxed_local());
    let finishing = async {
        join_all([client(), client()].map(|writer| write::run(writer, limit))).await;
        drain(client()).await;
    };
    tokio::select! {
        biased;
        () = finishing => history.borrow_mut().tell(now(), "every group of the stream has finished"),
        _ = join_all(endless) => {}
    }
    Box::pin(fetch::run(&history)).await;
}

async fn prepare(mut client: Client, limit: Limit, calls: &ServiceCalls) {
    admin::create(NODES, DEAD_LETTERS, 1, &[("retention.ms", "-1".to_owned())]).await;
    for group in [LIMITED, KEYED, "abandoned"] {
        client.create_group(STREAM, group).await;
    }

    let mut configs = vec![("segment.bytes", "4096".to_owned())];
    if limit == Limit::Bytes {
        configs.push(("retention.bytes", RETENTION_BYTES.to_string()));
    }
    admin::configure_topic(NODES, STREAM, &configs).await;

    for (group, rules) in [(LIMITED, LIMITED_RULES), (KEYED, KEYED_RULES)] {
        while !calls.succeeds(move |handles| set_rules(handles, group, rules).boxed()).await {
            client.pause(100..300).await;
        }
    }
}

/// Returns whether the node confirms the rules, for which Redis has no command.
async fn set_rules(handles: NodeHandles, group: &'static str, rules: &'static [(&'static str, &'static str)]) -> bool {
    let owner = Caller::owner();
    let address = CursorAddress { vhost: DEFAULT_VHOST, stream: STREAM, partition: None, name: group };
    let administration = handles.queues.delivery().administration();
    let Ok(cursor) = administration.cursor_for(&owner, AlterConfigs, address) else { return false };

    let rules = rules.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    administration.set_rules(&owner, &cursor, rules).await.is_ok()
}

/// Reads the stream and its dead letters until nothing is left to do.
async fn drain(mut client: Client) {
    let numbers = |entries: Vec<_>| entries.into_iter().map(|(_, number)| number).collect::<Vec<usize>>();
    loop {
        client.pause(500..700).await;
        let Ok(remaining) = client.entries(STREAM_LOG, &format!("XRANGE {STREAM} - +")).await else { continue };
        let Ok(dead) = client.call(&format!("XRANGE {DEAD_LETTERS} - +")).await else { continue };

        let mut history = client.history.borrow_mut();
        history.streams.remaining = Some(numbers(remaining));
        history.streams.dead = numbers(dead.entries());
        if streams_drain::check(&history).is_empty() {
            let dead = history.streams.dead.len();
            (0..dead).for_each(|_| history.count("entries dead-lettered"));
            return;
        }
    }
}
