//! `flotilla restore --topic`: produces the records of one topic in a backup to a new topic of a running cluster.
//! Invariants: no existing topic is written to; each committed record is written once, to its partition, in its order,
//! and outside any transaction; the new topic stamps and deletes nothing until all records are there.
//! `queue` and `stream` restore the other kinds of log.

mod admin;
mod bindings;
mod positions;
mod queue;
mod records;
mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use indicatif::ProgressBar;
use model::GroupId;
use model::controller::topology::LogKind;
use model::controller::{ControllerMachine, Image, Topic, desired};
use node_archive::backup::{BackupDirectory, ExpiredRecords, LeftOut, Manifest, find_topic};
use node_base::message::{Content, PROPERTIES};
use node_base::retry::Retry;
use node_client::{COMMAND_TIMEOUT, Client, ConfigChange, Error, Producer};
use node_queues::RestoredStream;
use node_tools::{client_of, output, terminal};
use serde_json::json;
use wire::compression::Compression;
use wire::kafka::ErrorCode;
use wire::kafka::batch::{BatchBuilder, HEADER_BYTES, Record};

use self::positions::Positions;
use self::queue::NewQueue;
use self::records::{Overdue, SavedRecords, push};
use super::{Options, TORN_WARNING, losses, verify};

/// The configs while the records arrive. The topic's own may be younger than its records, and reject them.
const WHILE_LOADING: [(&str, &str); 6] = [
    ("cleanup.policy", "delete"),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
    ("message.timestamp.type", "CreateTime"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
    ("message.timestamp.after.max.ms", "9223372036854775807"),
];
/// Raised only when a record needs it, since each cluster has its own ceiling for it.
const SIZE_LIMIT: &str = "max.message.bytes";
/// The keys that decide what is deleted. The topic keeps their values even where it had them from its cluster.
const DELETING: [&str; 3] = ["cleanup.policy", "retention.ms", "retention.bytes"];
/// Records are batched anew, since a queue's log has a batch for each message.
const BATCH_BYTES: usize = 512 << 10;
/// The most that a record takes beyond its key, value and headers.
const RECORD_FRAME_BYTES: usize = 36;

/// A topic in a backup.
struct Saved {
    directory: BackupDirectory,
    manifest: Manifest,
    image: Arc<Image>,
    topic: Arc<Topic>,
}

/// The topic to create.
struct Target {
    client: Client,
    name: String,
    partitions: i32,
    /// -1 takes the cluster's default.
    replication: i16,
    configs: BTreeMap<String, String>,
}

/// What the new topic has got.
#[derive(Default)]
struct Restored {
    records: u64,
    /// The open transactions whose records are left out, by producer id and number.
    aborted: BTreeSet<(i64, u64)>,
}

pub async fn run(options: &Options, name: &str) -> anyhow::Result<ExitCode> {
    let saved = Saved::open(BackupDirectory(options.backup.clone()), name, options.vhost.as_deref())?;
    verify(&saved.directory, &saved.manifest, |group| saved.has(group))?;
    let is_shard = |group| saved.image.partition_of_group(group).is_some_and(|(topic, _)| topic.is_internal());
    if saved.manifest.left_out.keys().any(|group| saved.has(*group) || is_shard(*group)) {
        output::warn(TORN_WARNING);
    }

    let mut new_queue = None;
    if let Some(old) = saved.image.queue_of_topic(saved.topic.id) {
        if options.as_topic {
            // The topic's readers would see every key.
            ensure!(old.kind() != LogKind::RedisStrings, "Redis strings cannot be restored as a topic");
        } else if let Some(declaration) = RestoredStream::of(&saved.image, old) {
            if Box::pin(stream::run(options, &saved, old, &declaration)).await? {
                return Ok(ExitCode::SUCCESS);
            }
        } else if old.is_stream() {
            output::warn(format!(
                "RabbitMQ stream {} was declared on a topic, and only that topic is restored: declare the stream again",
                old.name
            ));
        } else if old.made_topic {
            Box::pin(queue::run(options, &saved, old)).await?;
            return Ok(ExitCode::SUCCESS);
        } else {
            new_queue = Some(Box::pin(NewQueue::plan(options, &saved, old)).await?);
        }
    }
    Box::pin(restore_topic(options, &saved, new_queue.as_ref())).await?;
    Ok(ExitCode::SUCCESS)
}

/// Restores the records as a Kafka topic, and declares `queue` on that topic.
async fn restore_topic(options: &Options, saved: &Saved, queue: Option<&NewQueue>) -> anyhow::Result<()> {
    let mut target = Target::plan(options, saved).await?;
    let expired = target.confirm_losses(options, saved, queue)?;
    let lacked_replicas = saved.topic.partitions.iter().any(|one| desired::lacks_replicas(&saved.image, one));
    if target.replication == -1 && !lacked_replicas {
        output::warn("the cluster has too few nodes for the topic's replication factor, so the default is used");
    }

    let name = &saved.topic.name;
    let time = &saved.manifest.time;
    let left_out = saved.left_out();
    let mut lines = vec![("backup", format!("topic {name}, as it was at {time}"))];
    lines.extend(left_out.values().map(|part| ("missing", part.to_string())));
    let mut report = json!({ "time": time, "topic": target.name, "partitions": target.partitions,
        "configs": target.configs, "expired": expired.as_slice(), "left_out": left_out });
    if !options.dry_run {
        let Restored { records, aborted } = target.restore(saved, queue).await?;
        let partitions = output::counted(saved.topic.partitions.len() as u64, "partition");
        lines.push(("new topic", format!("{}, {} in {partitions}", target.name, output::counted(records, "record"))));
        if queue.is_some() {
            lines.push(("new queue", format!("{}, from its oldest waiting message on", target.name)));
        }
        report["records"] = json!(records);
        report["aborted_transactions"] = json!(aborted.len());
        if !aborted.is_empty() {
            lines.push(("transactions", format!("{} open, left out", aborted.len())));
        }
    }
    if options.expired.keep {
        lines.push(("retention", "off: set retention.ms of the topic again".to_owned()));
    }
    output::print(options.output.output, &report, |_| output::pairs(&lines))?;
    Ok(())
}

impl Saved {
    fn open(directory: BackupDirectory, name: &str, vhost: Option<&str>) -> anyhow::Result<Self> {
        let manifest = directory.manifest()?;
        verify(&directory, &manifest, |group| group == GroupId::CONTROLLER)?;
        let image = ControllerMachine::restore(directory.controller()?.1).image();

        let Some(topic) = find_topic(&image, name, vhost)?.cloned() else {
            bail!("the backup has no topic {name}; its manifest.json lists all partitions");
        };
        ensure!(!topic.is_internal(), "topic {name} is internal, and can be restored only with the whole cluster");

        let saved = Self { directory, manifest, image, topic };
        let is_deleted = saved.manifest.deleted.iter().any(|group| saved.has(*group));
        ensure!(!is_deleted, "topic {name} was deleted while the backup was made: use an earlier backup");
        if !saved.manifest.parts.keys().any(|group| saved.has(*group)) {
            match saved.left_out().values().next() {
                Some(part) => bail!("the backup is partial, and lacks {part}"),
                None => bail!(
                    "the backup has no records of {name}: the topic had just been created, or \
                     stored an exclusive queue"
                ),
            }
        }
        Ok(saved)
    }

    /// Whether `group` is a partition of the topic.
    fn has(&self, group: GroupId) -> bool {
        self.image.partition_of_group(group).is_some_and(|(topic, _)| topic.id == self.topic.id)
    }

    fn left_out(&self) -> BTreeMap<&GroupId, &LeftOut> {
        self.manifest.left_out.iter().filter(|(group, _)| self.has(**group)).collect()
    }
}

impl Target {
    /// The topic that the cluster has created for a queue or stream.
    fn of_log(client: Client, name: &str) -> Self {
        Self { client, name: name.to_owned(), partitions: 1, replication: -1, configs: BTreeMap::new() }
    }

    /// Asks the cluster whether it would create the topic, and changes nothing.
    async fn plan(options: &Options, saved: &Saved) -> anyhow::Result<Self> {
        let Saved { image, topic, .. } = saved;
        let replicas = topic.partitions.iter().map(|partition| desired::replicas(image, partition)).max().unwrap_or(1);
        let mut target = Self {
            client: client_of(&options.bootstrap.bootstrap),
            name: options.new_name.clone().unwrap_or_else(|| topic.name.clone()),
            partitions: topic.partitions.len().try_into()?,
            replication: replicas.try_into()?,
            configs: topic.configs.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
        };

        let mut preview = target.preview().await;
        if let Err(Error::Code { code: ErrorCode::InvalidReplicationFactor, .. }) = preview {
            target.replication = -1;
            preview = target.preview().await;
        }
        let values = preview.map_err(|error| target.not_created(error))?;

        for key in DELETING {
            let before = image.configs().topic_value(topic, key, None);
            if values.get(key).is_none_or(|value| value != before) {
                target.configs.insert(key.to_owned(), before.to_owned());
            }
        }
        if options.expired.keep && image.configs().cleans_up_by("delete", topic, None) {
            target.configs.insert("retention.ms".to_owned(), "-1".to_owned());
        }
        Ok(target)
    }

    /// Fails if the topic or its `queue` would delete some of the data at once, unless the operator has chosen to keep
    /// or drop that data. Returns the records that are too old.
    fn confirm_losses(
        &mut self,
        options: &Options,
        saved: &Saved,
        queue: Option<&NewQueue>,
    ) -> anyhow::Result<Option<ExpiredRecords>> {
        let mut rules = saved.image.configs().retention(&saved.topic, None);
        rules.ms = rules.ms.filter(|_| !options.expired.keep);
        let mut overdue = Overdue::find(saved, &self.name, rules, queue.is_some())?;
        if options.expired.keep && overdue.exceeded_bytes.take().is_some() {
            output::warn(format!("topic {} exceeds its size limit, so it gets retention.bytes=-1", self.name));
            self.configs.insert("retention.bytes".to_owned(), "-1".to_owned());
        }

        let mut lost = overdue.losses(&self.name);
        lost.extend(queue.into_iter().flat_map(|queue| queue.losses(options)));
        losses::confirm(options, &lost)?;
        Ok(overdue.by_age)
    }

    async fn preview(&self) -> Result<BTreeMap<String, String>, Error> {
        let configs = Vec::from_iter(self.configs.clone());
        self.client.preview_topic(&self.name, self.partitions, self.replication, &configs).await
    }

    fn not_created(&self, error: Error) -> anyhow::Error {
        let name = &self.name;
        match error {
            Error::Code { code: ErrorCode::TopicAlreadyExists, .. } => anyhow!(
                "topic {name} exists, and a restore writes only to a new topic: choose another name with --as NAME"
            ),
            error => anyhow!(error).context(format!("topic {name} cannot be created")),
        }
    }

    /// Creates and fills the topic.
    async fn restore(&self, saved: &Saved, queue: Option<&NewQueue>) -> anyhow::Result<Restored> {
        let name = &self.name;
        let mut configs = self.configs.clone();
        configs.extend(WHILE_LOADING.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let configs = Vec::from_iter(configs);
        let created = self.client.create_topic(name, self.partitions, self.replication, &configs).await;
        created.map_err(|error| self.not_created(error))?;

        let filled = tokio::select! {
            filled = Box::pin(self.fill(saved, queue)) => filled,
            _ = tokio::signal::ctrl_c() => Err(anyhow!("interrupted")),
        };
        filled.with_context(|| format!("topic {name} is incomplete; run `flotilla topic rm {name}` and try again"))
    }

    async fn fill(&self, saved: &Saved, queue: Option<&NewQueue>) -> anyhow::Result<Restored> {
        let parts = || saved.manifest.parts.iter().filter(|(group, _)| saved.has(**group));
        let mut loader = Loader {
            producer: Producer::new(self.client.clone(), 2 * COMMAND_TIMEOUT).await?,
            target: self,
            batch_bytes_max: BATCH_BYTES.min(saved.image.configs().max_message_bytes(&saved.topic, None)),
            bar: terminal::bytes_bar("restoring", parts().map(|(_, part)| part.bytes).sum())?,
            has_user_ids: false,
            positions: Positions::of_consumer_groups(saved, &self.name),
            restored: Restored::default(),
        };

        for (index, partition) in (0..).zip(&saved.topic.partitions) {
            if saved.manifest.parts.contains_key(&partition.group) {
                let loaded = loader.partition(saved, partition.group, index).await;
                loaded.with_context(|| format!("partition {index}"))?;
            } else {
                for (owner, _) in loader.positions.in_partition(index) {
                    loader.positions.put(owner, index, 0);
                }
            }
        }
        // Before retention acts, so that every position lies within the log and the queue keeps its messages.
        loader.positions.set(&self.client, &self.name).await;
        if let Some(queue) = queue {
            queue.declare_on_topic(loader.positions.of_queue()).await?;
        }
        self.set_own_configs().await?;

        // Kafka's protocol tells a client nothing of its roles.
        if loader.has_user_ids && self.client.may_log_in() {
            loader.bar.suspend(|| {
                output::warn(
                    "the backup has messages with a user_id; if the cluster requires authentication, the user_id \
                     of other users' messages was removed, unless you have the admin role or the impersonator tag",
                );
            });
        }
        Ok(loader.restored)
    }

    async fn set_own_configs(&self) -> Result<(), Error> {
        let keys = WHILE_LOADING.iter().map(|(key, _)| *key).chain([SIZE_LIMIT]);
        let change = |key: &str| match self.configs.get(key) {
            Some(value) => ConfigChange::Set(key.to_owned(), value.clone()),
            None => ConfigChange::Unset(key.to_owned()),
        };
        self.alter(&Vec::from_iter(keys.map(change))).await
    }

    async fn alter(&self, changes: &[ConfigChange]) -> Result<(), Error> {
        let alter = || self.client.alter_topic(&self.name, changes);
        Retry::KAFKA_CLIENT.within(COMMAND_TIMEOUT).run(alter, Error::is_retriable).await
    }
}

/// Produces records under a producer id of its own: the ids and sequences in the backup mean nothing to a new topic.
struct Loader<'a> {
    producer: Producer,
    target: &'a Target,
    batch_bytes_max: usize,
    bar: ProgressBar,
    has_user_ids: bool,
    /// A position is an offset in the backup until its partition is copied, and then an offset in the new topic.
    positions: Positions,
    restored: Restored,
}

impl Loader<'_> {
    /// Copies the committed records of `group` to the partition `index`.
    async fn partition(&mut self, saved: &Saved, group: GroupId, index: i32) -> anyhow::Result<()> {
        // The bar stands still while the replay reads the whole log.
        self.bar.set_message(format!("restoring partition {index}"));
        let mut reader = SavedRecords::open(saved, group)?;
        let log = reader.log.machine();
        let aborted = log.transactions().open().filter(|open| !reader.committed.contains(&open.producer.id));
        self.restored.aborted.extend(aborted.map(|open| (open.producer.id, open.begin.number)));

        // The new offsets have no gaps, so a group continues at the number of records before its old position.
        self.positions.add_cursors(index, log);
        let old_starts = self.positions.in_partition(index);
        let mut new_starts = vec![0; old_starts.len()];

        let mut open = BatchBuilder::new(Compression::None);
        while let Some(batch) = reader.next_batch()? {
            self.bar.inc(batch.bytes);
            for record in batch.records {
                let offset = record.offset;
                let is_full = HEADER_BYTES + open.uncompressed_bytes() + bytes_of(&record) > self.batch_bytes_max;
                if is_full || open.is_empty() {
                    let full = std::mem::replace(&mut open, BatchBuilder::new(batch.compression));
                    self.send(index, full).await?;
                }
                self.has_user_ids = self.has_user_ids || has_user_id(&record);
                push(&mut open, record);
                self.restored.records += 1;
                for (new, (_, old)) in new_starts.iter_mut().zip(&old_starts) {
                    *new += i64::from(offset < *old);
                }
            }
        }

        for ((owner, _), start) in old_starts.into_iter().zip(new_starts) {
            self.positions.put(owner, index, start);
        }
        Ok(self.send(index, open).await?)
    }

    async fn send(&mut self, index: i32, batch: BatchBuilder) -> Result<(), Error> {
        if batch.is_empty() {
            return Ok(());
        }

        let mut retry = Retry::KAFKA_CLIENT.within(COMMAND_TIMEOUT);
        loop {
            match self.producer.send(&self.target.name, index, batch.clone()).await {
                Err(error @ Error::Code { code: ErrorCode::MessageTooLarge, .. }) => {
                    let bytes = batch.clone().build()?.len();
                    self.target.alter(&[ConfigChange::Set(SIZE_LIMIT.to_owned(), bytes.to_string())]).await?;
                    // The partition's leader may learn of the change a little later.
                    retry.again_or(error).await?;
                }
                outcome => return outcome.map(drop),
            }
        }
    }
}

fn has_user_id(record: &Record) -> bool {
    record.headers.names().any(|name| name == PROPERTIES)
        && Content::from_record(record.clone(), "").properties.read().user_id.is_some()
}

fn bytes_of(record: &Record) -> usize {
    let key_and_value: usize = record.key.iter().chain(&record.value).map(|bytes| bytes.len()).sum();
    RECORD_FRAME_BYTES + key_and_value + record.headers.bytes()
}
