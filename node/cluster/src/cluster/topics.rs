//! Creates and deletes one topic for an operator.

use model::TopicId;
use model::controller::{
    Command, ConfigResource, CreateTopics, CreatedTopic, DeleteTopics, NewTopic, Outcome, TopicRef,
};

use super::{Cluster, NotSet, outcome};
use crate::access::{Caller, Run};

impl Cluster {
    /// With `dry_run` the controller only checks the topic and fills in its defaults.
    pub async fn create_topic(
        &self,
        caller: &Caller,
        mut topic: NewTopic,
        dry_run: bool,
    ) -> Result<CreatedTopic, NotSet> {
        let intake = self.config_intake().await;
        let resource = ConfigResource::Topic(topic.name.clone());
        for (name, value) in std::mem::take(&mut topic.configs) {
            let (name, value) = intake.entry(&resource, &name, &value)?;
            topic.configs.insert(name, value);
        }

        let create = CreateTopics { topics: vec![topic], validate_only: dry_run, auto: false };
        let created = outcome::created(self.change_topics(caller, Command::CreateTopics(create)).await?)?;
        Ok(outcome::only(created)??)
    }

    pub async fn delete_topic(&self, caller: &Caller, topic: TopicId) -> Result<(), NotSet> {
        let delete = DeleteTopics { topics: vec![TopicRef::Id(topic)] };
        let deleted = outcome::deleted(self.change_topics(caller, Command::DeleteTopics(delete)).await?)?;
        outcome::only(deleted)??;
        Ok(())
    }

    async fn change_topics(&self, caller: &Caller, command: Command) -> Result<Outcome, NotSet> {
        let reply = self.control_for(caller, self.access().authorize(caller, Run, command)?).await?;
        self.spread(reply.version).await;
        Ok(reply.outcome)
    }
}
