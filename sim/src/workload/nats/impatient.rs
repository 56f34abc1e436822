//! The only worker of a consumer with `max_deliver: 1`. Before healing it gives each pull an inbox of its own, and
//! drops that inbox whether or not an answer has come. It reads whatever was sent until then, and acknowledges nothing.

use std::time::Duration;

use rand::RngExt;
use serde_json::{Value, json};

use super::client::{Client, Message, publication};
use crate::history::nats::TICKETS;
use crate::plan::heal_time;
use crate::workload::now;

const EXPIRES: Duration = Duration::from_millis(400);
/// Longer than any jump of a clock, so that no lease ends.
const ACK_WAIT: Duration = Duration::from_hours(30 * 24);

struct Worker {
    client: Client,
    /// The pulls of the present connection that have had no answer. Each asks for one message.
    unanswered: usize,
}

pub fn creation() -> (String, Value) {
    let config =
        json!({"durable_name": "once", "ack_policy": "explicit", "ack_wait": ACK_WAIT.as_nanos(), "max_deliver": 1});
    (format!("CONSUMER.CREATE.{TICKETS}.once"), json!({"config": config}))
}

pub async fn work(client: Client) {
    let mut worker = Worker { client, unanswered: 0 };
    loop {
        let pulled = if now() < heal_time() { worker.pull_and_leave().await } else { worker.pull_and_wait().await };
        if pulled.is_err() {
            worker.client.history.borrow_mut().nats.pulls_cut += std::mem::take(&mut worker.unanswered);
        }
        worker.client.pause(0..20).await;
    }
}

impl Worker {
    async fn pull_and_leave(&mut self) -> Result<(), String> {
        // The connection's own subscription covers only inboxes of three words.
        let inbox = format!("{}.own", self.client.inbox());
        self.flush(&format!("SUB {inbox} own\r\n")).await?;
        let pull = self.begin_pull(&inbox);
        self.flush(&pull).await?;
        if self.client.rng.random_bool(0.75) {
            self.client.pause(500..600).await;
        }
        self.flush("UNSUB own\r\n").await
    }

    async fn pull_and_wait(&mut self) -> Result<(), String> {
        let inbox = self.client.inbox();
        let pull = self.begin_pull(&inbox);
        self.exchange(&pull, |_| true).await
    }

    fn begin_pull(&mut self, inbox: &str) -> String {
        self.unanswered += 1;
        let request = json!({"batch": 1, "expires": EXPIRES.as_nanos()}).to_string();
        publication(&format!("$JS.API.CONSUMER.MSG.NEXT.{TICKETS}.once"), inbox, "", &request)
    }

    /// Returns once the node has carried the operations out.
    async fn flush(&mut self, operations: &str) -> Result<(), String> {
        self.exchange(&format!("{operations}PING\r\n"), |message| message.subject.is_empty()).await
    }

    async fn exchange(&mut self, operations: &str, is_last: fn(&Message) -> bool) -> Result<(), String> {
        let history = self.client.history.clone();
        let unanswered = &mut self.unanswered;
        let take = |message: Message| {
            if !message.subject.is_empty() {
                *unanswered = unanswered.saturating_sub(1);
            }
            // A status has no reply subject.
            if !message.reply.is_empty() {
                history.borrow_mut().nats.tickets.push(message.number());
            }
            is_last(&message)
        };
        self.client.exchange(operations, take).await
    }
}
