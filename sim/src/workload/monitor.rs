//! Polls every node for the end offsets of all partitions, as lag monitors do. It asks followers too, so it reaches
//! deposed leaders that still believe they lead, and leaders that were just elected.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use wire::kafka::ErrorCode;

use super::client::Client;
use super::read::{EPOCH_END_VERSION, LATEST, LIST_OFFSETS_VERSION, epoch_request, offsets_request};
use super::{SharedHistory, now};
use crate::checker::end_linearizable::Known;
use crate::history::{History, Partition, partitions};

/// Pause between two rounds of requests to a node, milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 20..100;

/// What a monitor asks for.
#[derive(Clone, Copy)]
pub enum Query {
    /// ListOffsets, which the leader confirms with a quorum.
    Ends,
    /// OffsetForLeaderEpoch, which the leader answers alone.
    Epochs,
}

/// Polls `node` until `until`. The timeout is short, so that a paused node finds a recent request when it resumes.
pub async fn run(question: Query, node: u32, nodes: u32, history: SharedHistory, mut rng: SmallRng, until: Duration) {
    let mut monitor = Monitor { node, client: Client::impatient(nodes, node), history };
    while now() < until {
        // An error means that the node is down or cut off; the next round tries again.
        let _unheard = match question {
            Query::Ends => monitor.ask_ends().await,
            Query::Epochs => monitor.ask_epochs().await,
        };
        tokio::time::sleep(Duration::from_millis(rng.random_range(PAUSE_MS))).await;
    }
}

struct Monitor {
    node: u32,
    client: Client,
    history: SharedHistory,
}

impl Monitor {
    fn known(&self) -> Vec<(Partition, Known)> {
        let history = self.history.borrow();
        partitions().map(|partition| (partition, Known::of(&history, partition, now()))).collect()
    }

    async fn ask_ends(&mut self) -> anyhow::Result<()> {
        let known = self.known();
        let request = offsets_request(partitions(), LATEST);
        let answer = self.client.call_node(self.node, LIST_OFFSETS_VERSION, &request).await?;
        for (partition, known) in known {
            let mut topics = answer.topics.iter().filter(|topic| topic.name.as_str() == partition.topic);
            let found =
                topics.find_map(|topic| topic.partitions.iter().find(|found| found.partition_index == partition.index));
            let history = &mut *self.history.borrow_mut();
            if found.is_some_and(|found| found.error_code == ErrorCode::OffsetNotAvailable as i16) {
                history.count("end refused by a leader that does not know it yet");
            }
            let Some(found) = found.filter(|found| found.error_code == 0) else { continue };
            history.count("ends told to monitors");
            let words = known.end(history, &format!("node {}", self.node), found.offset);
            violate(history, words);
            // Only this answer is recorded, because a quorum confirmed it.
            // A deposed leader may not know where its epoch ended.
            history.record_epoch_end(partition, found.leader_epoch, found.offset, self.node, now());
        }
        Ok(())
    }

    async fn ask_epochs(&mut self) -> anyhow::Result<()> {
        let known = self.known();
        let request = epoch_request(known.iter().map(|(partition, known)| (*partition, known.epoch())), -1);
        let answer = self.client.call_node(self.node, EPOCH_END_VERSION, &request).await?;
        for (partition, known) in known {
            let mut topics = answer.topics.iter().filter(|topic| topic.topic.as_str() == partition.topic);
            let found =
                topics.find_map(|topic| topic.partitions.iter().find(|found| found.partition == partition.index));
            let Some(found) = found.filter(|found| found.error_code == 0) else { continue };
            let history = &mut *self.history.borrow_mut();
            let words = known.epoch_end(history, &format!("node {}", self.node), found.leader_epoch, found.end_offset);
            violate(history, words);
        }
        Ok(())
    }
}

fn violate(history: &mut History, words: Option<String>) {
    if let Some(words) = words {
        history.violate(now(), format!("S5 EndLinearizable: {words}"));
    }
}
