//! Test messages: produced to a partition or published to an exchange, under the rules that hold for clients.

use std::sync::Arc;

use bytes::Bytes;
use model::GroupId;
use model::controller::Topic;
use model::controller::topology::Queue;
use wire::amqp::{Properties, ShortStr, TableBuilder, Value};
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use super::{Tools, words};
use crate::base::PartitionRef;
use crate::log::AppendRequest;
use crate::peer::requests::{Append, Request};
use crate::queues::Message;
use crate::queues::publication::Publication;

/// Keeps a batch within the size of a question.
const BATCH_BYTES_MAX: usize = 60 << 10;
/// AMQP's delivery mode of a persistent message.
const PERSISTENT: u8 = 2;

pub struct TestMessage<'a> {
    /// The record's key, where empty means none; or the routing key.
    pub key: &'a str,
    pub headers: Vec<(&'a str, &'a str)>,
    pub body: &'a str,
}

impl Tools {
    /// The message as a batch that `topic` accepts.
    pub fn batch(&self, topic: &Topic, message: &TestMessage<'_>) -> Result<Bytes, String> {
        let image = self.image();
        let key = Some(message.key.as_bytes()).filter(|key| !key.is_empty());
        if topic.is_internal() {
            return Err(format!("topic {} is internal and takes no records", topic.name));
        }
        if key.is_none() && image.cleans_up_by("compact", topic, None) {
            return Err(format!("topic {} is compacted, so a record needs a key", topic.name));
        }
        let headers = message.headers.iter().map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push_with_headers(self.clock.wall_ms(), key, Some(message.body.as_bytes()), &Vec::from_iter(headers));
        let batch = batch.build().map_err(words)?;
        let most = image.max_message_bytes(topic, None).min(BATCH_BYTES_MAX);
        if batch.len() > most {
            return Err(format!("the record has {} bytes, and a test record may have {most} here", batch.len()));
        }
        Ok(batch)
    }

    /// Appends a batch made by [`Self::batch`], and returns its offset.
    pub async fn produce(&self, log: GroupId, batch: Bytes) -> Result<i64, String> {
        self.ask_leader(log, Append { log, batch: batch.into() }).await.map_err(words)
    }

    /// Routes the message, and returns a copy to publish to each queue.
    pub fn copies(
        &self,
        vhost: &str,
        exchange: &str,
        message: &TestMessage<'_>,
    ) -> Result<Vec<(Arc<Queue>, Message)>, String> {
        if self.queues.exchange(vhost, exchange).is_some_and(|exchange| exchange.spec.internal) {
            return Err(format!("exchange {exchange} is internal and takes messages only from other exchanges"));
        }
        let short = |text: &str| ShortStr::new(text.to_owned()).map_err(words);
        let mut headers = TableBuilder::default();
        for (name, value) in &message.headers {
            headers = headers.put(&*short(name)?, &Value::text(value));
        }
        let headers = Some(headers.build().map_err(words)?).filter(|headers| !headers.is_empty());
        let properties = Properties { headers, delivery_mode: Some(PERSISTENT), ..Properties::default() };
        let body = Bytes::copy_from_slice(message.body.as_bytes());
        let publication =
            Publication::new(short(exchange)?, short(message.key)?, properties.to_raw(), properties, body);
        self.queues.copies(vhost, &publication.map_err(words)?, false).map_err(words)
    }

    pub(crate) async fn append_here(&self, log: GroupId, batch: Vec<u8>) -> Result<i64, String> {
        let local = self.led(log)?;
        let partition = PartitionRef { topic: local.placement().id, index: local.placement().index };
        let request = AppendRequest { partition, batches: vec![batch.into()], timeout: Append::WITHIN };
        Ok(self.log.append(request).await.map_err(words)?.base_offset)
    }
}
