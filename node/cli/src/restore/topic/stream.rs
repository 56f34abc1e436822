//! Brings a RabbitMQ, Redis or JetStream stream, a bucket or Redis' strings back as its kind, through the admin port
//! (ADR 018). Invariant: the stream takes no write and deletes nothing before the last step, so an unfinished one holds
//! nothing that the backup lacks.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow, bail, ensure};
use indicatif::ProgressBar;
use model::controller::topology::{DEFAULT_VHOST, LogKind, Queue};
use model::retention::Rules;
use node_archive::backup::ExpiredRecords;
use node_base::retry::Retry;
use node_client::ConfigChange;
use node_delivery::LoadStep;
use node_queues::{RestorePlan, RestoreRequest, RestoredStream};
use node_tools::{api, client_of, output, terminal};
use serde_json::json;
use wire::kafka::batch::Batch;

use super::admin::{self, NO_ADDRESS, STEP_BATCHES, STEP_BYTES};
use super::bindings::Bindings;
use super::positions::Positions;
use super::records::{Overdue, SavedLog};
use super::{DELETING, Options, Saved, Target};
use crate::restore::{STRINGS_WARNING, losses};

/// How often a step is sent while no node can say whether it was made.
const TRIES: u32 = 5;

/// Returns false, after a warning and without any change, if the cluster can take the records only as a topic.
pub async fn run(options: &Options, saved: &Saved, old: &Queue, declared: &RestoredStream) -> anyhow::Result<bool> {
    let is_strings = declared.is_strings();
    ensure!(
        !is_strings || options.new_name.is_none(),
        "Redis strings cannot be restored under another name: omit --as"
    );
    let group = saved.topic.partitions.first().context("the topic has no partition")?.group;
    let reading = terminal::spinner("reading")?;
    let mut log = saved.directory.replay(group)?;
    drop(reading);
    ensure!(!log.machine().stream().status.is_loading(), "{} was backed up mid-restore: use another backup", old.name);
    ensure!(!log.machine().stream().status.has_expired(), "{} had already expired: use an earlier backup", old.name);

    let client = client_of(&options.bootstrap.bootstrap);
    let cluster_id = admin::cluster_id(&client).await?;
    let Some(admin) = &admin::address(options, &client).await? else {
        return fall_back(old, NO_ADDRESS).map(|()| false);
    };
    let outline = log.machine().outline();
    let mut request = RestoreRequest {
        cluster_id,
        stream: wanted(options, declared),
        outline,
        retention: BTreeMap::new(),
        dry_run: true,
    };
    let Some(mut plan) = preview(admin, &request, old).await? else { return Ok(false) };
    let mut overdue = find_overdue(options, saved, &request.stream, &plan)?;
    if options.expired.keep && remove_broken_limits(&mut request.stream, &overdue) {
        plan = api::begin_restore(admin, &request).await?;
        overdue = find_overdue(options, saved, &request.stream, &plan)?;
    }
    confirm_losses(options, &request.stream, overdue.losses(&plan.topic), &log)?;

    let keeps_expired = options.expired.keep && !is_strings;
    let mut configs: BTreeMap<_, _> =
        saved.topic.configs.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    if keeps_expired {
        configs.insert("retention.ms".to_owned(), "-1".to_owned());
    }
    if !options.dry_run {
        request.dry_run = false;
        request.retention = retention_of(&configs);
        plan = api::begin_restore(admin, &request).await.context("the restore did not begin; run the command again")?;
    }
    warn(options, old, &request.stream, &plan);

    if let Some(id) = &plan.topic_id {
        let target = Target { configs: configs.clone(), ..Target::of_log(client, &plan.topic) };
        let bar = terminal::bytes_bar("restoring", saved.manifest.parts[&group].bytes)?;
        let loader = Loader { admin, topic_id: id, target: (!is_strings).then_some(target), bar };
        loader.restore(saved, &mut log, keeps_expired).await?;
        if old.kind() == LogKind::RabbitStream {
            Bindings::of(saved, old, request.stream.name()).create(admin).await;
        }
    }

    Report { old, new: &request.stream, plan, configs, expired: overdue.by_age }.print(options, saved, &log)?;
    Ok(true)
}

/// What the restore has created, or would create in a dry run.
struct Report<'a> {
    old: &'a Queue,
    new: &'a RestoredStream,
    plan: RestorePlan,
    configs: BTreeMap<String, String>,
    expired: Option<ExpiredRecords>,
}

impl Report<'_> {
    fn print(self, options: &Options, saved: &Saved, log: &SavedLog) -> anyhow::Result<()> {
        let Self { old, new, plan, configs, expired } = self;
        let (stream, extent) = (log.machine().stream(), log.machine().extent());
        let (vhost, name) = (new.vhost(), new.name());
        let time = &saved.manifest.time;
        let left_out = saved.left_out();
        let mut lines = vec![("backup", format!("{} {}, as it was at {time}", old.kind(), old.name))];
        if vhost != DEFAULT_VHOST {
            lines.push(("virtual host", vhost.to_owned()));
        }
        lines.extend(left_out.values().map(|part| ("missing", part.to_string())));
        let mut report = json!({ "time": time, "topic": plan.topic, "partitions": 1, "configs": configs,
            "expired": expired.as_slice(), "left_out": left_out, "kind": new.kind().key(), "vhost": vhost,
            "stream": name, "consumers": stream.own_cursor_count(), "unbound_subjects": plan.unbound });
        if !options.dry_run {
            let records = stream.count(extent.start, extent.next);
            lines.push(restored_line(new, records, stream.own_cursor_count() as u64));
            report["records"] = json!(records);
        }

        let lifted = match old.kind() {
            LogKind::JetStream | LogKind::Bucket => Some("max_age of the stream"),
            LogKind::RedisStrings => None,
            LogKind::RabbitStream if !saved.topic.configs.contains_key("retention.ms") => None,
            _ => Some("retention.ms of the topic"),
        };
        if let Some(limit) = lifted.filter(|_| options.expired.keep) {
            lines.push(("retention", format!("off: set {limit} again")));
        }
        output::print(options.output.output, &report, |_| output::pairs(&lines))?;
        Ok(())
    }
}

fn retention_of(configs: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    DELETING.into_iter().filter_map(|key| Some((key.to_owned(), configs.get(key)?.clone()))).collect()
}

fn restored_line(new: &RestoredStream, records: u64, cursors: u64) -> (&'static str, String) {
    if new.is_strings() {
        return ("keys", records.to_string());
    }
    let cursors = output::counted(cursors, if new.kind().has_subjects() { "consumer" } else { "group" });
    ("new stream", format!("{}, {} and {cursors}", new.name(), output::counted(records, "record")))
}

/// Finds the records that the limits of the new stream would delete at once.
fn find_overdue(options: &Options, saved: &Saved, new: &RestoredStream, plan: &RestorePlan) -> anyhow::Result<Overdue> {
    let own_age_ms = match new {
        RestoredStream::RedisOrNats(stream) if stream.is_strings() => return Ok(Overdue::default()),
        RestoredStream::RedisOrNats(stream) => stream.rules.as_ref().and_then(|rules| rules.limits.age_ms),
        RestoredStream::Rabbitmq(_) => None,
    };

    // The stream returns with its cursors, so its topic's size limit deletes no more than before.
    let own = saved.image.configs().retention(&saved.topic, None);
    let own = Rules { ms: own.ms.filter(|_| !options.expired.keep), bytes: None, ..own };
    let rules = own.within(own_age_ms, None).within(plan.max_age_ms, plan.max_bytes.map(u64::cast_signed));
    Overdue::find(saved, &plan.topic, rules, false)
}

/// Removes the arguments of a RabbitMQ stream that would delete the `overdue` records, and returns whether it had any.
/// The other limits stay, because arguments never change and the application's declaration must match them.
fn remove_broken_limits(new: &mut RestoredStream, overdue: &Overdue) -> bool {
    let RestoredStream::Rabbitmq(stream) = new else { return false };
    let count = stream.arguments.len();
    let limits = [("x-max-age", overdue.by_age.is_some()), ("x-max-length-bytes", overdue.exceeded_bytes.is_some())];
    for (argument, is_broken) in limits {
        if is_broken && let Some(value) = stream.arguments.remove(argument) {
            output::warn(format!("stream {} is declared without {argument}={value}", stream.name));
        }
    }
    stream.arguments.len() < count
}

/// Fails if retention, which `lost` describes, or a TTL would delete some of the new stream's data at once, unless the
/// operator accepts that.
fn confirm_losses(
    options: &Options,
    new: &RestoredStream,
    mut lost: Vec<String>,
    log: &SavedLog,
) -> anyhow::Result<()> {
    // No option keeps a string beyond its TTL, so there is nothing to choose.
    if !new.is_strings() && !options.expired.keep && log.machine().stream().deadlines.has_one_by(losses::soon_ms()) {
        lost.push(format!("a TTL will expire {}, or messages in it", new.name()));
    }
    losses::confirm(options, &lost)
}

fn wanted(options: &Options, old: &RestoredStream) -> RestoredStream {
    let name = options.new_name.as_deref().unwrap_or(old.name()).to_owned();
    let mut new = old.clone();
    match &mut new {
        RestoredStream::Rabbitmq(stream) => stream.name = name,
        RestoredStream::RedisOrNats(stream) => {
            stream.name = name;
            if let Some(rules) = stream.rules.as_mut().filter(|_| options.expired.keep) {
                rules.limits.age_ms = None;
            }
        }
    }
    new
}

/// Asks for a dry run. `None`, after a warning, if the cluster or the caller's permissions allow only a topic.
async fn preview(admin: &str, request: &RestoreRequest, old: &Queue) -> anyhow::Result<Option<RestorePlan>> {
    let why = match admin::ask(admin, api::begin_restore(admin, request)).await {
        Err(error) => format!("{error:#}; use --admin to specify the admin address"),
        Ok(response) => match (response.json(), response.status) {
            (Ok(plan), _) => return Ok(Some(plan)),
            (Err(error), 401 | 403 | 412) => format!("{error:#}"),
            (Err(error), 409) if !request.stream.is_strings() => {
                bail!("virtual host {}: {error:#}: choose another name with --as NAME", request.stream.vhost())
            }
            (Err(error), _) => return Err(error.context(format!("{} cannot be created", request.stream.name()))),
        },
    };
    fall_back(old, &why).map(|()| None)
}

/// Warns that the records return as a topic. Strings never do, since the topic's readers would see every key.
fn fall_back(old: &Queue, why: &str) -> anyhow::Result<()> {
    let lost = match old.kind() {
        LogKind::RedisStrings => bail!("Redis strings cannot be restored: {why}"),
        LogKind::JetStream | LogKind::Bucket => "sequences, config and consumers",
        LogKind::RabbitStream => "offsets, arguments and bindings",
        _ => "ids and groups",
    };
    output::warn(format!("{} {} is restored as a plain topic, without its {lost}: {why}", old.kind(), old.name));
    Ok(())
}

/// Says before the first record what will differ from the stream in the backup.
fn warn(options: &Options, old: &Queue, new: &RestoredStream, plan: &RestorePlan) {
    for (subject, other) in &plan.unbound {
        output::warn(format!("{} does not listen to {subject}, which overlaps with stream {other}", new.name()));
    }
    if old.kind() == LogKind::Bucket && new.name() != old.name {
        output::warn(format!(
            "the keys keep the subjects of {}: read {} as a stream, not as a bucket",
            old.name,
            new.name()
        ));
    }
    if new.is_strings() && options.expired.keep {
        output::warn(STRINGS_WARNING);
    }
}

struct Loader<'a> {
    admin: &'a str,
    topic_id: &'a str,
    /// `None` for Redis' strings, whose topic no client can change or delete.
    target: Option<Target>,
    bar: ProgressBar,
}

impl Loader<'_> {
    async fn restore(&self, saved: &Saved, log: &mut SavedLog, lifts_deadlines: bool) -> anyhow::Result<()> {
        let remedy = match &self.target {
            Some(topic) => format!("run `flotilla topic rm {}` and try again", topic.name),
            None => "run the command again".to_owned(),
        };
        let filled = tokio::select! {
            filled = self.fill(log) => filled,
            _ = tokio::signal::ctrl_c() => Err(anyhow!("interrupted")),
        };
        filled.with_context(|| format!("the stream is incomplete and remains sealed; {remedy}"))?;

        let mut contents = log.machine().contents();
        if lifts_deadlines {
            contents.lift_deadlines();
        }
        let ended = self.send(LoadStep::End(contents)).await;
        ended.with_context(|| {
            format!(
                "the end of the restore was not confirmed. If you can read the stream, it is complete; if it \
                 is sealed, {remedy}"
            )
        })?;

        // The loaded cursor of a share group is closed, unless that group still exists and learns of the stream.
        if let Some(target) = &self.target {
            let mut positions = Positions::of_consumer_groups(saved, &target.name);
            positions.add_cursors(0, log.machine());
            positions.set(&target.client, &target.name).await;
        }
        Ok(())
    }

    async fn fill(&self, log: &mut SavedLog) -> anyhow::Result<()> {
        let extent = log.machine().extent();
        let mut batches = Vec::new();
        let mut bytes = 0;
        while let Some(mut live) = log.next_batch()? {
            self.bar.inc(live.bytes.len() as u64);
            // The last batch of a log stays, so that a reader's position can reach the end.
            let present = log.machine().stream().count(live.base_offset.max(extent.start), live.next_offset);
            if present == 0 && live.next_offset < extent.next {
                continue;
            }

            bytes += live.bytes.len();
            batches.push(Batch::take(&mut live.bytes)?.placed(live.base_offset, live.leader_epoch).to_vec());
            if bytes >= STEP_BYTES || batches.len() == STEP_BATCHES {
                self.send(LoadStep::Records(std::mem::take(&mut batches))).await?;
                bytes = 0;
            }
        }
        if !batches.is_empty() {
            self.send(LoadStep::Records(batches)).await?;
        }

        let Some(target) = &self.target else { return Ok(()) };
        let changes = target.configs.iter().map(|(key, value)| ConfigChange::Set(key.clone(), value.clone()));
        Ok(target.alter(&Vec::from_iter(changes)).await?)
    }

    async fn send(&self, step: LoadStep) -> anyhow::Result<()> {
        let request =
            api::continue_restore(self.admin, self.topic_id, &admin::step_body(&storage::codec::encode(&step)));
        let mut retry = Retry::BACKGROUND.attempts(TRIES);
        loop {
            let response = request.response().await;
            if response.as_ref().is_ok_and(|response| response.status != 503) || !retry.again().await {
                return response?.json().map(drop);
            }
        }
    }
}
