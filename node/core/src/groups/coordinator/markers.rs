//! Sends the markers of decided transactions to the leaders of their participants, until each is applied.
//! Nothing here is replicated: a new leader sends all markers of a transaction that is not complete.
//! Bounded: a participant's marker is in one list or one question at a time.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use model::NodeId;
use model::assign::TopicPartition;
use model::controller::Image;
use tokio::time::{Instant, sleep};

use super::Coordinator;
use super::volatile::Alarm;
use crate::base::Context;
use crate::rpc::requests::WriteMarkers;
use crate::rpc::transactions::{AddressedMarker, ITEMS_PER_QUESTION};

/// The delay before markers are sent again, and how often a slow receiver is checked for life.
const RESEND_DELAY: Duration = Duration::from_millis(50);

/// A marker with its transactional id.
pub(super) type Outgoing = (String, AddressedMarker);
/// The markers of one question, each with whether it is applied.
type Answers = Vec<(Outgoing, bool)>;

#[derive(Default)]
pub(super) struct Outbox {
    /// Of the transactions that one proposal has decided.
    pub(super) fresh: Vec<Outgoing>,
    /// These travel apart from fresh markers, so that a stuck partition delays no further transactions.
    failed: Vec<Outgoing>,
    in_flight: FuturesUnordered<BoxFuture<'static, Answers>>,
}

impl Outbox {
    /// The next answer. Stays pending if no question is in flight. Cancel safe.
    pub(super) async fn answered(&mut self) -> Answers {
        match self.in_flight.next().await {
            Some(answers) => answers,
            None => std::future::pending().await,
        }
    }
}

impl Coordinator {
    /// Sends one question to each node, unless the markers need more.
    pub(super) fn send_markers(&mut self, markers: Vec<Outgoing>, now: Instant) {
        let image = self.context.image.borrow().clone();
        let mut by_node = BTreeMap::<NodeId, Vec<Outgoing>>::new();
        for outgoing in markers {
            match self.receiver(&image, outgoing.1.to) {
                Some(node) => by_node.entry(node).or_default().push(outgoing),
                None => self.send_later(outgoing, now),
            }
        }

        for (node, markers) in by_node {
            for some in markers.chunks(ITEMS_PER_QUESTION) {
                self.outbox.in_flight.push(Box::pin(send(self.context.clone(), node, some.to_vec())));
            }
        }
    }

    /// The participant's leader. For a partition that the image lacks it is this node, which finds out whether the
    /// topic is deleted.
    fn receiver(&self, image: &Image, to: TopicPartition) -> Option<NodeId> {
        match image.topic_by_id(to.topic).and_then(|topic| topic.partition(to.partition)) {
            Some(partition) => self.context.router.leader(partition.group).node,
            None => Some(self.context.node),
        }
    }

    fn send_later(&mut self, outgoing: Outgoing, now: Instant) {
        if self.outbox.failed.is_empty() {
            self.alarms.set(now + RESEND_DELAY, Alarm::Markers);
        }
        self.outbox.failed.push(outgoing);
    }

    pub(super) fn resend_markers(&mut self, now: Instant) {
        let failed = std::mem::take(&mut self.outbox.failed);
        self.send_markers(failed, now);
    }

    pub(super) fn markers_answered(&mut self, answers: Answers) {
        let now = Instant::now();
        for (outgoing, is_applied) in answers {
            if is_applied {
                self.marker_applied(outgoing.0, now);
            } else {
                self.send_later(outgoing, now);
            }
        }
    }
}

async fn send(context: Arc<Context>, node: NodeId, markers: Vec<Outgoing>) -> Answers {
    let request = WriteMarkers { markers: markers.iter().map(|(_, marker)| *marker).collect() };
    // The partitions of a silent node have new leaders long before the question times out.
    let died = async {
        while context.router.is_alive(node) {
            sleep(RESEND_DELAY).await;
        }
    };
    let mut applied = tokio::select! {
        biased;
        answer = context.peers.request(node, request) => answer.unwrap_or_default(),
        () = died => Vec::new(),
    };
    applied.resize(markers.len(), false);
    markers.into_iter().zip(applied).collect()
}
