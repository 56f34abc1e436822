//! The simulated clients. They speak Kafka, AMQP, RESP and NATS to the real listeners, and record what they see.
//! Idempotent producers fill `ledger`, which retention trims; producers that never retry fill `audit`, which
//! DeleteRecords trims; `table` is compacted; groups read `jobs`. Readers follow and replay, monitors ask every node
//! for end offsets, admins create, change and delete topics, and queue clients publish and consume.

pub mod admin;
pub mod client;
mod disk_quota;
pub mod groups;
pub mod library;
pub mod locks;
pub mod logins;
pub mod loose;
mod mirror;
pub mod monitor;
pub mod nats;
pub mod probes;
pub mod process;
pub mod produce;
pub mod queues;
mod quotas;
mod racks;
pub mod read;
pub mod round_trips;
pub mod shares;
pub mod sticky;
pub mod streams;
mod subjects;
pub mod table;
pub mod tenant;
pub mod transactions;
pub mod trim;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::draw::{Workload, Workloads};
use crate::history::History;
use crate::operator::ServiceCalls;
use crate::plan::{AUDIT, JOBS, LEDGER, LEDGER_BYTES, TABLE, TOPICS, heal_time, workload_end};

/// Pause between two requests of one client, and before a retry.
pub const PAUSE: Duration = Duration::from_millis(40);

/// Idempotent producers. The next number is that of the producer whose batches overtake each other.
const PRODUCERS: u32 = 3;
/// The numbers of the producers without idempotence.
const LOOSE: std::ops::Range<u32> = 10..12;
/// Clients that write the compacted topic.
const WRITERS: u32 = 2;
/// When the reader that follows the compacted topic begins.
const FOLLOW_FROM: Duration = Duration::from_secs(9);
/// Clients that change topics.
const ADMINS: u32 = 3;
/// When the reader that replays begins.
const REPLAY_FROM: Duration = Duration::from_secs(12);
/// The least time from the last write to the end of a run, at which no append may be in flight.
const SETTLE_DELAY: Duration = Duration::from_secs(1);

/// The history that all clients of a run share; the simulation has one thread.
pub type SharedHistory = Rc<RefCell<History>>;

/// Simulated time.
pub fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

/// Admins stop before the other clients, because a request that timed out may still take effect.
fn admins_end() -> Duration {
    heal_time() + Duration::from_secs(2)
}

/// Timestamps mean nothing here, so retention by time is off. Logs are short, so segments are small.
fn configs(topic: &str) -> Vec<(&'static str, String)> {
    if topic == TABLE.name {
        return table::configs();
    }
    let mut configs = vec![("retention.ms", "-1".to_owned()), ("segment.bytes", "4096".to_owned())];
    if topic == LEDGER {
        configs.push(("retention.bytes", LEDGER_BYTES.to_string()));
    }
    if topic == AUDIT {
        // All other logs use the default codec, LZ4.
        configs.push(("compression.type", "zstd".to_owned()));
    }
    configs
}

/// Starts the workloads that create their own logs.
fn spawn_before_topics(
    seed: u64,
    workloads: &Workloads,
    calls: &ServiceCalls,
    history: &SharedHistory,
    tasks: &mut JoinSet<()>,
) {
    let has = |workload: Workload| workloads.contains(&workload);
    if has(Workload::Transactions) {
        tasks.spawn_local(transactions::run(seed, history.clone()));
    }
    if has(Workload::Shares) {
        tasks.spawn_local(shares::run(seed, calls.clone(), history.clone()));
    }
    // First, so that the streams are among the partitions that faults pick.
    if has(Workload::Nats) {
        tasks.spawn_local(nats::run(seed, calls.clone(), history.clone()));
    }
    if has(Workload::Redis) {
        tasks.spawn_local(streams::run(seed, has(Workload::Adoption), calls.clone(), history.clone()));
    }
    if has(Workload::Locks) {
        tasks.spawn_local(locks::run(seed, history.clone()));
        if has(Workload::Nats) {
            tasks.spawn_local(nats::ttls::run(seed, history.clone()));
        }
    }
}

/// All clients of a run, from the first topic to the last read.
pub async fn run(
    seed: u64,
    nodes: u32,
    workloads: Workloads,
    calls: ServiceCalls,
    history: SharedHistory,
) -> turmoil::Result {
    let has = |workload: Workload| workloads.contains(&workload);
    if has(Workload::Logins) {
        logins::prepare(&history).await;
    }
    let mut tasks = JoinSet::new();
    if has(Workload::Transactions) || has(Workload::Shares) {
        // The shards become the first partitions, at which the nemesis aims.
        groups::prepare(nodes).await;
    }
    spawn_before_topics(seed, &workloads, &calls, &history, &mut tasks);
    create_topics(nodes, &workloads).await;
    if has(Workload::Queues) {
        queues::prepare(seed, nodes, has(Workload::QueueRules), &calls, &history).await;
    }
    history.borrow_mut().tell(now(), "the topics exist");

    let mut rng = SmallRng::seed_from_u64(seed ^ 0xC11E);
    for workload in &workloads {
        match workload {
            Workload::Log => spawn_log(nodes, &history, &mut rng, &mut tasks),
            Workload::Table => spawn_table(nodes, &history, &mut rng, &mut tasks),
            Workload::Admins => spawn_admins(nodes, &history, &mut rng, &mut tasks),
            Workload::Groups => groups::spawn(nodes, &history, &mut rng, &mut tasks),
            Workload::Queues => queues::spawn(nodes, &history, &mut rng, &mut tasks),
            Workload::Probes => probes::spawn(nodes, &history, &mut rng, &mut tasks).await,
            Workload::Library => drop(tasks.spawn_local(library::run(seed, history.clone()))),
            Workload::Logins => {
                logins::spawn(&history, &mut rng, &mut tasks);
                if has(Workload::Grants) {
                    tenant::create_key(&calls, &history).await;
                }
                tenant::spawn(&history, &mut rng, &mut tasks).await;
            }
            Workload::Restores => {
                tasks.spawn_local(streams::restores::run(seed, calls.clone(), history.clone()));
            }
            Workload::Overtaking if has(Workload::Log) => spawn_overtaking(nodes, &history, &mut tasks),
            Workload::QueueRules if has(Workload::Queues) => queues::limited::spawn(nodes, &history, &mut tasks),
            Workload::DiskQuota => drop(tasks.spawn_local(disk_quota::run(calls.clone(), history.clone()))),
            Workload::Mirror => drop(tasks.spawn_local(mirror::run(seed, calls.clone(), history.clone()))),
            Workload::Quotas => drop(tasks.spawn_local(quotas::run(seed, calls.clone(), history.clone()))),
            Workload::Redis | Workload::Nats | Workload::Locks | Workload::Transactions | Workload::Shares => {}
            Workload::Backups | Workload::Deposed | Workload::Grants | Workload::Archive | Workload::Overtaking => {}
            Workload::QueueRules | Workload::Adoption => {}
        }
    }
    while let Some(ended) = tasks.join_next().await {
        ended?;
    }

    // Some workloads end early, but the checkers of liveness need the whole time.
    sleep(workload_end().saturating_sub(now())).await;
    let end = now() + SETTLE_DELAY;
    read_everything(nodes, &workloads, history).await;
    sleep(end.saturating_sub(now())).await;
    Ok(())
}

fn spawn_log(nodes: u32, history: &SharedHistory, rng: &mut SmallRng, tasks: &mut JoinSet<()>) {
    let mut fresh = || SmallRng::seed_from_u64(rng.random());
    for number in 0..PRODUCERS {
        let history = history.clone();
        tasks.spawn_local(
            async move { produce::Producer::start(number, nodes, history).await.run(workload_end()).await },
        );
    }
    for number in LOOSE {
        tasks.spawn_local(loose::Producer::new(number, nodes, history.clone()).run(workload_end()));
    }
    tasks.spawn_local(trim::run(nodes, 0, TOPICS[1], history.clone(), fresh(), admins_end()));

    for node in 1..=nodes {
        for question in [monitor::Query::Ends, monitor::Query::Epochs] {
            tasks.spawn_local(monitor::run(question, node, nodes, history.clone(), fresh(), workload_end()));
        }
    }
    tasks.spawn_local(read::follow::tail(nodes, history.clone(), workload_end()));
    tasks.spawn_local(read::tail(nodes, history.clone(), workload_end()));
    tasks.spawn_local(read::in_racks(nodes, history.clone()));
    tasks.spawn_local(read::replay(nodes, history.clone(), REPLAY_FROM, workload_end()));
}

fn spawn_overtaking(nodes: u32, history: &SharedHistory, tasks: &mut JoinSet<()>) {
    tasks.spawn_local(produce::run_overtaking(PRODUCERS, nodes, history.clone()));
}

fn spawn_table(nodes: u32, history: &SharedHistory, rng: &mut SmallRng, tasks: &mut JoinSet<()>) {
    let mut fresh = || SmallRng::seed_from_u64(rng.random());
    for _ in 0..WRITERS {
        tasks.spawn_local(table::write(nodes, history.clone(), fresh(), workload_end()));
    }
    tasks.spawn_local(trim::run(nodes, 1, TABLE, history.clone(), fresh(), admins_end()));
    tasks.spawn_local(table::follow(nodes, history.clone(), FOLLOW_FROM, workload_end()));
    tasks.spawn_local(table::everything(nodes, history.clone(), workload_end()));
}

fn spawn_admins(nodes: u32, history: &SharedHistory, rng: &mut SmallRng, tasks: &mut JoinSet<()>) {
    let shared = admin::Shared::default();
    for number in 0..ADMINS {
        let rng = SmallRng::seed_from_u64(rng.random());
        tasks.spawn_local(admin::Admin::new(number, nodes, history.clone(), shared.clone(), rng).run(admins_end()));
    }
}

async fn create_topics(nodes: u32, workloads: &Workloads) {
    if workloads.contains(&Workload::Groups) {
        groups::prepare(nodes).await;
    }
    let topics =
        [(Workload::Log, TOPICS[0]), (Workload::Log, TOPICS[1]), (Workload::Table, TABLE), (Workload::Groups, JOBS)];
    for (workload, topic) in topics {
        if workloads.contains(&workload) {
            admin::create(nodes, topic.name, topic.partitions, &configs(topic.name)).await;
        }
    }
}

async fn read_everything(nodes: u32, workloads: &Workloads, history: SharedHistory) {
    history.borrow_mut().tell(now(), "every batch is acknowledged; reading everything");
    if workloads.contains(&Workload::Groups) {
        groups::everything(nodes, history.clone()).await;
    }
    if workloads.contains(&Workload::Queues) {
        queues::everything(nodes, history.clone()).await;
    }
    if workloads.contains(&Workload::Table) {
        table::everything(nodes, history.clone(), Duration::ZERO).await;
    }
    if workloads.contains(&Workload::Log) {
        read::everything(nodes, history.clone()).await;
        read::follow::everything(nodes, history).await;
    }
}
