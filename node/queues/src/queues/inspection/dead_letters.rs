//! Shows which queues have received the dead letters of a queue, and to which queues a redrive would return the dead
//! letters that a queue holds.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::controller::topology::Queue;
use node_base::PeerCallError;
use node_base::rpc::requests::DeadLetterRoutes;
use node_base::rpc::tools::DeadLetterRoute;
use node_cluster::access::Permit;

use crate::queues::{PEEK_MAX, PeekState, QueueInspection};

impl QueueInspection {
    /// Examines up to `count` ready messages at the start of the queue, and counts them by the queue that dead-lettered
    /// them. The key `None` counts the messages that are not dead letters. The result is empty for a stream, because
    /// dead letters cannot be moved out of a stream.
    pub async fn origins(
        &self,
        queue: &Arc<Queue>,
        count: usize,
    ) -> Result<BTreeMap<Option<String>, u64>, PeerCallError> {
        if queue.is_stream() {
            return Ok(BTreeMap::new());
        }

        let messages = self
            .delivery
            .reports()
            .cursor_with_records(&Permit::node(queue.clone()), 0, PEEK_MAX)
            .await?
            .messages
            .into_iter();
        let ready = messages.filter(|message| message.peeked.state == PeekState::Ready);

        let mut origins = BTreeMap::new();
        for record in ready.take(count).filter_map(|message| message.record) {
            *origins.entry(record.death.map(|death| death.queue)).or_default() += 1;
        }
        Ok(origins)
    }

    /// Returns the queues that have received dead letters from `source`. A queue whose leader does not respond is
    /// omitted.
    pub async fn dead_letter_targets(&self, source: &Queue) -> Vec<Arc<Queue>> {
        let routes = self.dead_letter_routes().await;
        let image = self.cluster.image();

        let mut targets = Vec::new();
        for route in routes {
            if route.source == source.partition_group
                && let Some((topic, _)) = image.partition_of_group(route.target)
            {
                targets.extend(image.queue_of_topic(topic.id).cloned());
            }
        }
        targets
    }

    /// Asks all live nodes which logs have sent dead letters to which other logs, and returns the (source, target)
    /// pairs.
    pub async fn dead_letter_routes(&self) -> Vec<DeadLetterRoute> {
        self.cluster.call_all(DeadLetterRoutes {}).await.concat()
    }

    /// Returns the (source, target) pairs of logs between which dead letters have been sent, for the targets that this
    /// node leads. A target's replicated state records the sources of its dead letters.
    #[doc(hidden)]
    pub fn dead_letter_routes_here(&self) -> Vec<DeadLetterRoute> {
        let mut routes = Vec::new();
        for local in self.cluster.router.locals().iter().filter(|local| local.role().is_leader) {
            let target = local.group();
            local.raft().partition(|machine| {
                let sources = machine.inbox().sources();
                routes.extend(sources.map(|(source, _)| DeadLetterRoute { source: source.group, target }));
            });
        }
        routes
    }
}
