//! Publishes JetStream's advisory for each message that has had all its deliveries, at most once.
use futures::future::join_all;
use serde_json::json;

use super::{SubjectSession, Subjects};
use crate::access::Caller;
use crate::cursors::SpentMessages;

impl Subjects {
    /// Announces the messages that the leaders on this node retire without a pull. Only a node that serves subjects may
    /// run this, since no other learns of subscribers. Never returns.
    pub async fn keep_advising(&self) {
        let mut reports = self.cursors().listen_for_spent();
        while let Some(spent) = reports.recv().await {
            let session = self.session_of(Caller::owner(), &spent.cursor.stream.queue().vhost);
            session.advise(spent).await;
        }
        std::future::pending().await
    }
}

impl SubjectSession {
    /// Waits until the stream and the queues that listen to the advisories have them.
    pub async fn advise(&self, spent: SpentMessages) {
        let SpentMessages { cursor, offsets, delivery_limit } = spent;
        let stream = self.name_of(&cursor.stream);
        let subject = format!("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.{stream}.{}", cursor.name);
        let now = jiff::Timestamp::from_millisecond(self.subjects.clock().wall_ms()).unwrap_or_default();

        let mut announcements = Vec::new();
        for offset in offsets {
            let advisory = json!({
                "type": "io.nats.jetstream.advisory.v1.max_deliver",
                "id": format!("{:032x}", rand::random::<u128>()), "timestamp": format!("{now:.3}"),
                "stream": stream, "consumer": cursor.name, "stream_seq": offset + 1, "deliveries": delivery_limit,
            });
            let subject = &subject;
            announcements.push(async move { self.announce(subject, advisory.to_string().as_bytes()).await });
        }
        join_all(announcements).await;
    }
}
