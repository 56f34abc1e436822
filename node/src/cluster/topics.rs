//! Creates and deletes one topic for an operator. Errors are words for a person.

use model::TopicId;
use model::controller::{
    Command, ConfigResource, CreateTopics, CreatedTopic, DeleteTopics, NewTopic, Outcome, TopicRef,
};

use super::Cluster;

impl Cluster {
    /// With `dry_run` the controller only checks the topic and fills in its defaults.
    pub async fn create_topic(&self, mut topic: NewTopic, dry_run: bool) -> Result<CreatedTopic, String> {
        let intake = self.config_intake().await;
        let resource = ConfigResource::Topic(topic.name.clone());
        for (name, value) in std::mem::take(&mut topic.configs) {
            let (name, value) = intake.entry(&resource, &name, &value).map_err(|error| error.message)?;
            topic.configs.insert(name, value);
        }
        let create = CreateTopics { topics: vec![topic], validate_only: dry_run, auto: false };
        match self.change_topics(Command::CreateTopics(create)).await? {
            Outcome::Created(mut each) if each.len() == 1 => each.remove(0).map_err(|error| error.message),
            other => Err(format!("unexpected outcome {other:?}")),
        }
    }

    pub async fn delete_topic(&self, topic: TopicId) -> Result<(), String> {
        match self.change_topics(Command::DeleteTopics(DeleteTopics { topics: vec![TopicRef::Id(topic)] })).await? {
            Outcome::Deleted(mut each) if each.len() == 1 => each.remove(0).map(drop).map_err(|error| error.message),
            other => Err(format!("unexpected outcome {other:?}")),
        }
    }

    async fn change_topics(&self, command: Command) -> Result<Outcome, String> {
        let reply = self.control(command).await.map_err(|error| format!("the controller does not answer: {error}"))?;
        self.spread(reply.version).await;
        Ok(reply.outcome)
    }
}
