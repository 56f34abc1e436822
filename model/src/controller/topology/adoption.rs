//! Makes an automatically created topic a Redis stream.
//!
//! A Kafka client creates a topic merely by asking for its name. A Redis client that writes to this name must get the
//! same stream as if it had come first, and not a topic's retention. `takeover` decides which topics qualify. The
//! controller cannot see the log, so the proposer checks that the topic never had a record.
//!
//! Invariant: the topic keeps its id and its log. A record that a Kafka producer writes after the proposer's check is
//! therefore a record of the stream, and Kafka consumers continue to read.

use super::{DEFAULT_VHOST, NewStream, Origin, Queue, STREAM_CONFIGS, TopologyError, links, streams};
use crate::controller::placement::Terms;
use crate::controller::{Image, Topic, topics};
use crate::ids::TopicId;

pub(super) fn adopt_as_redis_stream(image: &mut Image, id: TopicId, terms: &Terms) -> Result<bool, TopologyError> {
    let adoptable = image.topic_by_id(id).filter(|_| image.streams().is_adoptable(id));
    let Some(topic) = adoptable.cloned() else { return Ok(false) };
    let new = NewStream { may_take_topic: true, ..NewStream::of_own_topic(&topic.name, id, Origin::Redis) };
    streams::declare_stream(image, DEFAULT_VHOST, new, terms)?;
    let Some(declared) = image.queue_of_topic(id).cloned() else { return Ok(false) };

    // A declaration only shares an existing topic, but a Redis stream owns its topic.
    links::forget_queue(image, &declared);
    links::put_queue(image, Queue { made_topic: true, ..Queue::clone(&declared) });
    let configs = STREAM_CONFIGS.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    image.put_topic(Topic { configs, ..Topic::clone(&topic) });
    topics::forget_auto_creation(image, declared.partition_group);
    Ok(true)
}
