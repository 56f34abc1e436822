//! Gathers the statistics of queues from their leaders.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::GroupId;
use model::controller::topology::Queue;
use tokio::time::timeout;

use super::Queues;
use super::leader::Now;
use super::types::QueueStanding;
use crate::base::Ask;
use crate::peer::channels::ConsumerKey;
use crate::peer::questions::{Answered, Channels, Question};

/// How long a node may take to answer.
const DEADLINE: Duration = Duration::from_secs(2);

impl Ask for Queues {
    async fn answer(&self, question: Question) -> Result<Answered, String> {
        match question {
            Question::Queues(of) => {
                let led = self.queues_led_here(of).into_iter();
                Ok(Answered::Queues(led.map(|(queue, standing)| (queue.partition_group, standing)).collect()))
            }
            Question::Channels(queue) => Ok(Answered::Channels(Channels {
                by_connection: self.0.cluster.channels_here(queue),
                single_active: self.single_active_here(queue),
            })),
            other => Err(format!("{other:?} is no question about queues")),
        }
    }
}

impl Queues {
    /// All queues of the cluster whose leader answers.
    pub async fn queue_standings(&self) -> BTreeMap<GroupId, QueueStanding> {
        let answers = self.ask_all(Question::Queues(None), DEADLINE).await;
        answers.into_iter().flat_map(standings).collect()
    }

    /// One queue, if its leader answers.
    pub async fn queue_standing(&self, queue: &Queue) -> Option<QueueStanding> {
        let group = queue.partition_group;
        let leader = self.leader(group).node?;
        let answer = timeout(DEADLINE, self.ask(leader, Question::Queues(Some(group)))).await;
        standings(answer.ok()?.ok()?).pop().map(|(_, standing)| standing)
    }

    /// The queues that are led here: all, or that of one group.
    pub fn queues_led_here(&self, of: Option<GroupId>) -> Vec<(Arc<Queue>, QueueStanding)> {
        let leaders = self.0.leaders.lock();
        let wanted = of.map_or_else(|| leaders.range(..), |of| leaders.range(of..=of));
        let handles: Vec<_> = wanted.map(|(_, handle)| handle.clone()).collect();
        drop(leaders);
        let now = self.queue_now();
        handles.into_iter().filter_map(|handle| Some((handle.queue.clone(), handle.standing(now)?))).collect()
    }

    /// The channels of all nodes that answer: all, or those that consume from `queue`.
    pub async fn channels(&self, queue: Option<GroupId>) -> Channels {
        let mut all = Channels::default();
        for answer in self.ask_all(Question::Channels(queue), DEADLINE).await {
            if let Answered::Channels(of_node) = answer {
                all.by_connection.extend(of_node.by_connection);
                all.single_active.extend(of_node.single_active);
            }
        }
        all
    }

    /// The single active consumers of the queues that are led here: all queues, or only the one in group `of`.
    fn single_active_here(&self, of: Option<GroupId>) -> BTreeMap<GroupId, ConsumerKey> {
        let leaders = self.0.leaders.lock();
        let wanted = of.map_or_else(|| leaders.range(..), |of| leaders.range(of..=of));
        wanted.filter_map(|(group, handle)| Some((*group, handle.single_active()?))).collect()
    }

    pub(super) fn queue_now(&self) -> Now {
        let steady = i64::try_from(self.clock().monotonic().as_millis()).unwrap_or(i64::MAX);
        Now { wall: self.clock().wall_ms(), steady }
    }
}

fn standings(answer: Answered) -> Vec<(GroupId, QueueStanding)> {
    match answer {
        Answered::Queues(standings) => standings,
        _ => Vec::new(),
    }
}
