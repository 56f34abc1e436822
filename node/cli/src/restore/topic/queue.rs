//! Brings a queue back with its waiting messages, through the admin port (ADR 018).
//!
//! A queue with its own topic is declared first, and its waiting messages are then published to it. A queue that was
//! declared on an existing topic shares the records with Kafka consumers. That topic is restored first, and the queue
//! is then declared on it and moved to its oldest waiting message.
//!
//! Invariant: a message that was neither acknowledged nor dead-lettered in the backup is waiting after the restore.

use anyhow::{Context, anyhow, bail};
use model::controller::topology::{DEFAULT_VHOST, Queue};
use model::cursor::ackset::AckSet;
use node_base::message::marked;
use node_base::platform::{Clock, SystemClock};
use node_client::{Client, ConfigChange};
use node_queues::{PublishOptions, QueueDeclaration, QueueRestorePlan, QueueRestoreRequest, RestoredMessage, SeekTo};
use node_tools::{api, client_of, output, terminal};
use serde_json::json;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use super::admin::{self, STEP_BATCHES, STEP_BYTES};
use super::bindings::Bindings;
use super::records::{SavedRecords, push};
use super::{Options, Saved, Target};
use crate::restore::losses::{self, SOON_MS};

const AS_TOPIC: &str = "use --as-topic to restore the records as a plain topic";

/// A queue that the cluster would declare.
pub struct NewQueue {
    client: Client,
    admin: String,
    request: QueueRestoreRequest,
    plan: QueueRestorePlan,
    backlog: Backlog,
    bindings: Bindings,
}

/// The messages that the new queue gets.
#[derive(Default)]
struct Backlog {
    messages: u64,
    /// The messages without a delay, and the size of their bodies. Length limits count only these.
    ready: u64,
    ready_bytes: u64,
    /// The messages whose TTL ends within an hour.
    expiring: u64,
    /// The acknowledged and other settled messages, which are left out.
    settled: u64,
    /// Whether the messages are published to the queue. `x-message-ttl` does not apply to the records of a topic on
    /// which the queue is declared later.
    is_published: bool,
}

impl Backlog {
    fn count(saved: &Saved, queue: &Queue) -> anyhow::Result<Self> {
        let _reading = terminal::spinner("reading")?;
        let now_ms = SystemClock::new().wall_ms();
        let mut reader = SavedRecords::open(saved, queue.partition_group)?;
        // A queue that is declared on a topic begins with all of the topic's records.
        let cursor = cursor_of(&reader).filter(|_| queue.made_topic);

        let mut backlog = Self { is_published: queue.made_topic, ..Self::default() };
        while let Some(batch) = reader.next_batch()? {
            for record in batch.records {
                let Some(options) = waiting(cursor.as_ref(), record.offset, now_ms) else {
                    backlog.settled += 1;
                    continue;
                };
                backlog.messages += 1;
                let lasts_ms = options.ttl_ms.map(|ttl_ms| ttl_ms.saturating_add(options.delay_ms.unwrap_or(0)));
                backlog.expiring += u64::from(lasts_ms.is_some_and(|ms| ms <= SOON_MS));
                if options.delay_ms.is_none() {
                    backlog.ready += 1;
                    backlog.ready_bytes += record.value.map_or(0, |body| body.len() as u64);
                }
            }
        }
        Ok(backlog)
    }

    /// The limits of the new queue that would delete some of the messages within an hour, by their argument's name.
    fn broken_limits(&self, plan: &QueueRestorePlan) -> Vec<(&'static str, i64)> {
        let is_short = |ms: &i64| self.messages > 0 && *ms <= SOON_MS;
        let limits = [
            ("x-message-ttl", plan.message_ttl_ms.filter(|ms| self.is_published && is_short(ms))),
            ("x-expires", plan.expires_ms.filter(is_short)),
            ("x-max-length", plan.max_length.filter(|max| self.ready > max.unsigned_abs())),
            ("x-max-length-bytes", plan.max_length_bytes.filter(|max| self.ready_bytes > max.unsigned_abs())),
        ];
        limits.into_iter().filter_map(|(argument, limit)| Some((argument, limit?))).collect()
    }
}

/// `None` if the queue had not opened its cursor yet.
fn cursor_of(reader: &SavedRecords) -> Option<AckSet> {
    reader.log.machine().cursors().next().map(|(_, cursor)| cursor.clone())
}

/// How to publish the message at `offset`, or `None` if it is settled. A dead message whose dead letter has not left
/// counts as waiting.
fn waiting(cursor: Option<&AckSet>, offset: i64, now_ms: i64) -> Option<PublishOptions> {
    let Some(cursor) = cursor else { return Some(PublishOptions::default()) };
    if cursor.needed_in(offset, offset + 1) == 0 {
        return None;
    }
    let due_ms = cursor.exception(offset).not_before.filter(|due_ms| *due_ms > now_ms);
    Some(PublishOptions {
        priority: cursor.priority(offset),
        delay_ms: due_ms.map(|due_ms| due_ms - now_ms),
        ttl_ms: cursor.expires_at(offset).map(|end_ms| end_ms.saturating_sub(due_ms.unwrap_or(now_ms)).max(0)),
        ..PublishOptions::default()
    })
}

/// Restores a queue that has its own topic.
pub async fn run(options: &Options, saved: &Saved, old: &Queue) -> anyhow::Result<()> {
    let mut new = NewQueue::plan(options, saved, old).await?;
    losses::confirm(options, &new.losses(options))?;
    if !options.dry_run {
        new.request.dry_run = false;
        new.plan = begin(&new.admin, &new.request).await?;
        let filled = tokio::select! {
            filled = Box::pin(new.fill(options, saved, old)) => filled,
            _ = tokio::signal::ctrl_c() => Err(anyhow!("interrupted")),
        };
        let remedy = format!("run `flotilla topic rm {}` and try again", new.plan.topic);
        filled.with_context(|| format!("queue {} is incomplete; {remedy}", new.request.queue.name))?;
        new.bindings.create(&new.admin).await;
    }

    let QueueDeclaration { vhost, name, .. } = &new.request.queue;
    let time = &saved.manifest.time;
    let left_out = saved.left_out();
    let mut lines = vec![("backup", format!("queue {}, as it was at {time}", old.name))];
    if vhost != DEFAULT_VHOST {
        lines.push(("virtual host", vhost.clone()));
    }
    lines.extend(left_out.values().map(|part| ("missing", part.to_string())));
    let mut report = json!({ "time": time, "topic": new.plan.topic, "partitions": 1, "configs": saved.topic.configs,
        "expired": [], "left_out": left_out, "kind": old.kind().key(), "vhost": vhost, "queue": name,
        "settled": new.backlog.settled });
    if !options.dry_run {
        lines.push(("new queue", format!("{name}, {}", output::counted(new.backlog.messages, "message"))));
        report["records"] = json!(new.backlog.messages);
    }
    if new.backlog.settled > 0 {
        let settled = output::counted(new.backlog.settled, "settled message");
        lines.push(("history", format!("{settled}, which only --as-topic restores")));
    }
    output::print(options.output.output, &report, |_| output::pairs(&lines))?;
    Ok(())
}

impl NewQueue {
    /// Asks the cluster whether it would declare the queue, and changes nothing.
    pub async fn plan(options: &Options, saved: &Saved, old: &Queue) -> anyhow::Result<Self> {
        let mut queue = QueueDeclaration::of(old);
        queue.name = options.new_name.as_ref().unwrap_or(&old.name).clone();
        // This type would make a stream.
        if old.is_stream_in_name_only() {
            queue.arguments.remove("x-queue-type");
        }
        let bindings = Bindings::of(saved, old, &queue.name);

        let client = client_of(&options.bootstrap.bootstrap);
        let cluster_id = admin::cluster_id(&client).await?;
        let admin = admin::address(options, &client).await?;
        let admin = admin.with_context(|| format!("{}; or {AS_TOPIC}", admin::NO_ADDRESS))?;
        let mut request = QueueRestoreRequest { cluster_id, queue, dry_run: true, takes_topic: false };
        let mut plan = begin(&admin, &request).await?;

        let backlog = Backlog::count(saved, old)?;
        let broken = backlog.broken_limits(&plan);
        if options.expired.keep && !broken.is_empty() {
            for (argument, _) in broken {
                if let Some(value) = request.queue.arguments.remove(argument) {
                    output::warn(format!("queue {} is declared without {argument}={value}", request.queue.name));
                }
            }
            plan = begin(&admin, &request).await?;
        }
        Ok(Self { client, admin, request, plan, backlog, bindings })
    }

    /// Describes the messages that the new queue would delete or dead-letter within an hour.
    pub fn losses(&self, options: &Options) -> Vec<String> {
        let name = &self.request.queue.name;
        let mut found = Vec::new();
        if self.backlog.expiring > 0 && !options.expired.keep {
            let messages = output::counted(self.backlog.expiring, "message");
            found.push(format!("a TTL will expire {messages} of queue {name}"));
        }
        for (argument, limit) in self.backlog.broken_limits(&self.plan) {
            let messages = output::counted(self.backlog.messages, "message");
            found.push(format!("queue {name} ({argument}={limit}) loses up to {messages}"));
        }
        found
    }

    /// Publishes the waiting messages, and gives the queue's topic its configs.
    async fn fill(&self, options: &Options, saved: &Saved, old: &Queue) -> anyhow::Result<()> {
        let bar = terminal::bytes_bar("restoring", saved.manifest.parts[&old.partition_group].bytes)?;
        let mut reader = SavedRecords::open(saved, old.partition_group)?;
        let cursor = cursor_of(&reader);
        let clock = SystemClock::new();
        // A length limit is still broken here only if the operator has accepted the loss.
        let broken = self.backlog.broken_limits(&self.plan);
        let overflows = broken.iter().any(|(argument, _)| argument.starts_with("x-max-length"));

        let mut step = Vec::new();
        let mut step_bytes = 0;
        while let Some(batch) = reader.next_batch()? {
            bar.inc(batch.bytes);
            for record in batch.records {
                let Some(mut publish) = waiting(cursor.as_ref(), record.offset, clock.wall_ms()) else { continue };
                publish.is_kept = !overflows;
                if options.expired.keep {
                    publish.ttl_ms = None;
                }
                // Consumers trust the headers of a marked batch, so a Kafka client's record gets no mark.
                let builder = BatchBuilder::new(Compression::None);
                let mut builder = if batch.is_marked { marked(builder) } else { builder };
                push(&mut builder, record);
                let message = RestoredMessage { batch: builder.build()?.to_vec(), options: publish };

                step_bytes += message.batch.len();
                step.push(message);
                if step_bytes >= STEP_BYTES || step.len() == STEP_BATCHES {
                    self.publish(std::mem::take(&mut step)).await?;
                    step_bytes = 0;
                }
            }
        }
        self.publish(step).await?;

        let configs = saved.topic.configs.iter().map(|(key, value)| ConfigChange::Set(key.clone(), value.clone()));
        let changes = Vec::from_iter(configs);
        if !changes.is_empty() {
            Target::of_log(self.client.clone(), &self.plan.topic).alter(&changes).await?;
        }
        Ok(())
    }

    /// Sends a step only once, because the queue would store its messages again.
    async fn publish(&self, step: Vec<RestoredMessage>) -> anyhow::Result<()> {
        let id = self.plan.topic_id.as_ref().context("the node did not name the queue's topic")?;
        api::continue_restore(&self.admin, id, &admin::step_body(&storage::codec::encode(&step))).await.map(drop)
    }

    /// Declares the queue on the restored topic of the same name, and lets it deliver from `offset` on.
    pub async fn declare_on_topic(&self, offset: i64) -> anyhow::Result<()> {
        let queue = &self.request.queue;
        let request = QueueRestoreRequest { dry_run: false, takes_topic: true, ..self.request.clone() };
        api::begin_queue_restore(&self.admin, &request).await?;
        api::seek_queue(&self.admin, &queue.name, &json!({ "to": SeekTo::Offset(offset) })).await?;
        self.bindings.create(&self.admin).await;
        Ok(())
    }
}

async fn begin(address: &str, request: &QueueRestoreRequest) -> anyhow::Result<QueueRestorePlan> {
    let QueueDeclaration { vhost, name, .. } = &request.queue;
    let failed = |why: String| anyhow!("queue {name} cannot be restored: {why}; or {AS_TOPIC}");
    let response = admin::ask(address, api::begin_queue_restore(address, request)).await;
    let response = response.map_err(|error| failed(format!("{error:#}; use --admin to specify the admin address")))?;
    match (response.json(), response.status) {
        (Ok(plan), _) => Ok(plan),
        (Err(error), 409) => bail!("virtual host {vhost}: {error:#}: choose another name with --as NAME"),
        (Err(error), _) => Err(failed(format!("{error:#}"))),
    }
}
