//! Real nodes suffer kills, pauses, network cuts, full disks, damaged files and power loss under idempotent producers.
//! Afterwards every acknowledged record must be read back once, at its acknowledged offset. This file covers kill -9.
//! `make test-long` does 40 kills of single nodes, 10 of all three, 30 of a queue's leader, 20 power losses and 30
//! rounds of the mixed schedule; the other targets do a few of each.

mod chaos;
mod damage;
mod faults;
mod few_files;
mod full_disk;
mod nats;
mod outage;
mod power;
mod queues;
mod small_disk;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use harness::load::Load;
use harness::{Cluster, Options, count, silence_max};

/// How long a killed node stays down.
const DOWN: Duration = Duration::from_millis(1_500);
/// How long all nodes run between two kills.
const WHOLE: Duration = Duration::from_millis(2_500);

static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

fn turn() -> MutexGuard<'static, ()> {
    ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn a_killed_node_costs_no_record_and_only_a_pause() {
    let _turn = turn();
    let kills = count(4, 40);
    let pause = under_load(kills, |cluster, number| {
        // Every node in turn, beginning anywhere: leaders of all partitions die sooner or later.
        let node = (number as u32 * 2) % 3 + 1;
        cluster.kill(node);
        sleep(DOWN);
        cluster.restart(node);
    });
    assert!(pause <= silence_max(), "a producer waited for {pause:?}");
}

#[test]
fn all_three_nodes_killed_at_once_lose_no_record() {
    let _turn = turn();
    under_load(count(2, 10), |cluster, _| {
        (1..=3).for_each(|node| cluster.kill(node));
        sleep(DOWN);
        // A node alone cannot become ready: its group needs a majority. So all three come back together.
        cluster.restart_all(&[1, 2, 3]);
    });
}

/// Produces while `kill` is done `kills` times; returns the longest time that a producer waited.
fn under_load(kills: usize, mut kill: impl FnMut(&mut Cluster, usize)) -> Duration {
    let mut cluster = Cluster::start(Options::default());
    let load = Load::start(&cluster.bootstrap(), Duration::ZERO);
    for number in 0..kills {
        sleep(WHOLE);
        kill(&mut cluster, number);
    }
    sleep(WHOLE);
    let pause = load.finish();
    cluster.stop();
    pause
}
