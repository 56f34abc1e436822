//! Commits the declaration of a queue or stream, which may take over the Kafka topic of the same name (ADR 080).
//!
//! Only the controller knows for certain whether that topic exists. So a declaration is first proposed with the
//! condition that there is no such topic. If there is one, the node checks the caller's permissions on the topic and
//! the rule of [`Takeover`], and proposes the declaration again for exactly that topic.
//!
//! A record or a config that reaches the topic between the check and the commit counts as one that has followed the
//! declaration. If the partition's leader cannot say whether the topic has had a record, the declaration fails.

use model::PartitionIndex;
use model::controller::topology::{Takeover, TopologyChange};
use model::controller::{Image, Topic, TopologyCommand, TopologyError};
use node_cluster::access::{Caller, Permit, Run};
use node_delivery::StreamHandle;

use super::{DECLARATION_ATTEMPTS, QueueTopology, TopologyFailure};

impl QueueTopology {
    /// Commits `command`, which declares the queue or stream `name`. `apart` is the same declaration with the condition
    /// that no topic has this name. Returns the version of the metadata that has the queue.
    pub(super) async fn commit_declaration(
        &self,
        caller: &Caller,
        name: &str,
        command: &TopologyCommand,
        apart: TopologyChange,
    ) -> Result<u64, TopologyFailure> {
        let apart = TopologyCommand { vhost: command.vhost.clone(), change: apart };
        for _ in 0..DECLARATION_ATTEMPTS {
            match self.propose(caller, apart.clone()).await {
                Err(TopologyFailure::Refused(error)) if error == TopologyError::topic_exists(name) => {}
                decided => return decided,
            }
            if let Some(version) = Box::pin(self.take_topic(caller, command)).await? {
                return Ok(version);
            }
        }
        Err(TopologyFailure::Unavailable(format!("other clients keep deleting and creating topic '{name}'")))
    }

    /// Commits a takeover if the rule allows it. Returns `None` if another client has declared the queue or deleted the
    /// topic in the meantime.
    async fn take_topic(&self, caller: &Caller, command: &TopologyCommand) -> Result<Option<u64>, TopologyFailure> {
        let current = || Takeover::of(&self.cluster.image(), command);
        let Some(takeover) = current() else { return Ok(None) };
        self.cluster.access().authorize(caller, Run, command.clone())?;

        if let Err(failure) = self.decide(&takeover).await {
            // The records may be the first messages of a queue that another client has just declared.
            let _or_the_failure_stands = self.cluster.check_image_now().await;
            let is_unchanged = current().is_some_and(|now| now.topic.id == takeover.topic.id);
            return if is_unchanged { Err(failure) } else { Ok(None) };
        }

        let version = self.propose(caller, takeover.tie(command.clone())).await?;
        let has_topic = self.cluster.image().topic_by_id(takeover.topic.id).is_some();
        Ok(has_topic.then_some(version))
    }

    /// Checks that `command` takes over no topic of `image` against the rule, and changes nothing. `image` may be a
    /// draft with topics that the cluster does not have yet.
    ///
    /// # Errors
    /// The rule forbids the takeover, or the leader of the topic's partition is unreachable.
    pub async fn check_takeover(&self, image: &Image, command: &TopologyCommand) -> Result<(), TopologyFailure> {
        let Some(takeover) = Takeover::of(image, command) else { return Ok(()) };
        self.decide(&takeover).await
    }

    async fn decide(&self, takeover: &Takeover) -> Result<(), TopologyFailure> {
        let has_had_records = takeover.depends_on_records() && Box::pin(self.has_had_records(&takeover.topic)).await?;
        Ok(takeover.check(has_had_records)?)
    }

    /// Asks the leader whether a topic with one partition has ever had a record, committed or not. A topic that the
    /// cluster does not have has had none.
    ///
    /// # Errors
    /// The leader is unreachable.
    #[doc(hidden)]
    pub async fn has_had_records(&self, topic: &Topic) -> Result<bool, TopologyFailure> {
        let image = self.cluster.image();
        if image.topic_by_id(topic.id).is_none() {
            return Ok(false);
        }
        // Only an internal topic has no handle.
        let Some(log) = StreamHandle::of_partition(&image, topic, PartitionIndex(0)) else { return Ok(true) };

        let log = Permit::node(log);
        self.delivery.streams().has_had_records(&log).await.map_err(|error| {
            let name = &topic.name;
            TopologyFailure::Unavailable(format!("cannot tell whether topic '{name}' has had records: {error}"))
        })
    }
}
