//! A run of its own: two of three nodes are put back to old copies of their disks, and serve before the third returns.
//! Such a fork loses acknowledged records by design, so the run has no clients and only the checker `fork_named`.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use model::GroupId;
use model::controller::NewTopic;
use node_cluster::access::{Caller, Permit};
use node_cluster::log::NewRecord;
use node_cluster::random_topic_id;
use node_services::handles::NodeHandles;
use rand::RngExt;

use super::World;
use crate::checker::fork_named::NewerLogs;
use crate::cluster::{State, View};
use crate::history::History;
use crate::panics;
use crate::plan::NODES;
use crate::report::{HOST_FAILED, PROVES_NOTHING};
use crate::schedule::Schedule;
use crate::workload::SharedHistory;

const TOPIC: &str = "forked";
const WRITE_EVERY: Duration = Duration::from_millis(10);
/// The longest that one step of the run may take.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Long enough for a replica to be quarantined and replaced.
const TOGETHER: Duration = Duration::from_secs(10);

/// Runs the fork of `seed`, writes it into `history` and checks it.
pub fn run(seed: u64, history: History) -> History {
    let history: SharedHistory = Rc::new(RefCell::new(history));
    panics::watch();
    let mut world = World::new(seed, &Schedule::default(), history.clone());
    if let Err(failure) = world.fork() {
        world.violate(failure);
    }
    drop(world);
    history.take()
}

impl World {
    fn fork(&mut self) -> Result<(), String> {
        let all: Vec<u32> = (1..=NODES).collect();
        let newer = self.rng.random_range(1..=NODES);
        let older: Vec<u32> = (1..=NODES).filter(|node| *node != newer).collect();

        let group = self.serve(&all)?;
        self.end_all()?;
        for node in &older {
            self.disks.backup(*node);
        }
        self.serve(&all)?;
        self.end_all()?;

        let logs = NewerLogs::read(&self.disks, newer, &[GroupId::CONTROLLER, group]);
        let reached: Vec<(u32, u64)> = older.iter().map(|node| (*node, self.disks.synced(*node))).collect();
        for node in &older {
            let is_put_back = if self.rng.random() { self.disks.restore(*node) } else { self.disks.roll_back(*node) };
            assert!(is_put_back, "the disk has a copy");
        }
        self.tell(format!("nodes {older:?} are put back to old copies"));

        // With lower sync positions the copies would be rejected as merely old.
        self.serve(&older)?;
        self.wait_until("the copies pass their originals", |world| {
            reached.iter().all(|(node, reached)| world.disks.synced(*node) > *reached)
        })?;

        self.tell(format!("node {newer} returns"));
        self.machine(newer).start();
        self.pass(TOGETHER)?;
        for violation in logs.check(&self.views(), &self.disks) {
            self.violate(violation);
        }
        Ok(())
    }

    /// Starts `nodes`, and lets the first write from now on. Returns the topic's group after a while.
    fn serve(&mut self, nodes: &[u32]) -> Result<GroupId, String> {
        for node in nodes {
            self.machine(*node).start();
        }
        self.wait_until("the nodes are ready", |world| {
            world.views().iter().filter(|view| nodes.contains(&view.node)).all(View::is_ready)
        })?;

        let writer = self.machine(nodes[0]);
        let handles = writer.view().handles.expect("a ready node runs");
        writer.spawn(write(handles.clone()));
        let group = || handles.image().topic(TOPIC).map(|topic| topic.partitions[0].group);
        self.wait_until("every node has records", |world| {
            group().is_some_and(|group| nodes.iter().all(|node| world.disks.durable(*node, group, 5).is_some()))
        })?;

        let busy = Duration::from_millis(self.rng.random_range(500..3_000));
        self.pass(busy)?;
        Ok(group().expect("nothing deletes the topic"))
    }

    /// Kills each node or stops it in order.
    fn end_all(&mut self) -> Result<(), String> {
        for node in 1..=NODES {
            if self.rng.random() {
                self.machine(node).kill();
            } else {
                self.machine(node).stop();
            }
        }
        self.wait_until("the nodes are down", |world| world.views().iter().all(|view| view.state == State::Down))
    }

    pub(super) fn pass(&mut self, time: Duration) -> Result<(), String> {
        let until = self.now() + time;
        self.wait_until("time passes", |world| world.now() >= until)
    }

    pub(super) fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        let until = self.now() + WAIT_TIMEOUT;
        while !holds(self) {
            if self.now() >= until {
                return Err(format!("the run stalls: {WAIT_TIMEOUT:?} pass before {what}; {PROVES_NOTHING}"));
            }
            self.step().map_err(|error| format!("{HOST_FAILED}: {error}"))?;
        }
        Ok(())
    }
}

/// Creates the topic and appends to it, until the process ends.
async fn write(handles: NodeHandles) {
    let topic = loop {
        if let Some(topic) = handles.image().topic(TOPIC) {
            break Permit::node(topic.clone());
        }
        let topic = NewTopic { partitions: 1, replication: 3, ..NewTopic::named(TOPIC, random_topic_id()) };
        let _created_or_not = handles.cluster.topics().create(&Caller::owner(), topic, false).await;
        tokio::time::sleep(WRITE_EVERY).await;
    };

    let writer = &Caller::owner();
    for number in 0..=u64::MAX {
        let value = number.to_be_bytes();
        let record = NewRecord {
            topic: topic.clone(),
            writer,
            partition: None,
            key: None,
            value: Some(&value),
            headers: Vec::new(),
        };
        if let Ok(admitted) = handles.log.admit_record(&record) {
            let _stored_or_not = admitted.send().await;
        }
        tokio::time::sleep(WRITE_EVERY).await;
    }
}
