//! Publishes JetStream's advisories about consumers, each at most once.
use futures::future::join_all;
use node_cluster::access::Caller;
use node_delivery::{Advisory, ConsumerEvent, Termination};
use serde_json::{Value, json};

use super::{SubjectSession, Subjects, time_text};

impl Subjects {
    /// Announces what the leaders on this node do without a client's request. Only a node that serves subjects may run
    /// this, since no other learns of subscribers. Never returns.
    pub async fn keep_advising(&self) {
        let mut advisories = self.delivery().listen_for_advisories();
        while let Some(advisory) = advisories.recv().await {
            let session = self.session_of(Caller::owner(), &advisory.cursor.stream.queue().vhost);
            session.advise(advisory).await;
        }
        std::future::pending().await
    }
}

impl SubjectSession {
    /// Waits until the stream and the queues that listen to the advisories have them.
    pub async fn advise(&self, advisory: Advisory) {
        let Advisory { cursor, event } = advisory;
        let (word, kind) = match event {
            ConsumerEvent::Exhausted { .. } => ("MAX_DELIVERIES", "max_deliver"),
            ConsumerEvent::Terminated(_) => ("MSG_TERMINATED", "terminated"),
            ConsumerEvent::Pause { .. } => ("PAUSE", "consumer_pause"),
        };
        let stream = self.name_of(&cursor.stream);
        let subject = format!("$JS.EVENT.ADVISORY.CONSUMER.{word}.{stream}.{}", cursor.name);
        let now_ms = self.subjects.clock().wall_ms();

        let mut announcements = Vec::new();
        for mut body in bodies(event, now_ms) {
            body["type"] = format!("io.nats.jetstream.advisory.v1.{kind}").into();
            body["id"] = format!("{:032x}", rand::random::<u128>()).into();
            body["timestamp"] = time_text(Some(now_ms)).into();
            body["stream"] = json!(stream);
            body["consumer"] = json!(cursor.name);
            let subject = &subject;
            announcements.push(async move { self.announce(subject, body.to_string().as_bytes()).await });
        }
        join_all(announcements).await;
    }
}

/// For each message that announces the event, the fields of its own kind.
fn bodies(event: ConsumerEvent, now_ms: i64) -> Vec<Value> {
    match event {
        ConsumerEvent::Exhausted { offsets, delivery_limit } => {
            offsets.iter().map(|offset| json!({"stream_seq": offset + 1, "deliveries": delivery_limit})).collect()
        }
        ConsumerEvent::Terminated(all) => all.into_iter().map(terminated).collect(),
        ConsumerEvent::Pause { until_ms } => {
            let is_paused = until_ms.is_some_and(|until_ms| now_ms < until_ms);
            vec![json!({"paused": is_paused, "pause_until": time_text(until_ms)})]
        }
    }
}

fn terminated(termination: Termination) -> Value {
    let Termination { offset, deliveries, sequence, reason } = termination;
    let mut body = json!({"stream_seq": offset + 1, "consumer_seq": sequence, "deliveries": deliveries});
    if !reason.is_empty() {
        body["reason"] = reason.into();
    }
    body
}
