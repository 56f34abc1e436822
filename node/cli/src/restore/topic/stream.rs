//! Brings a Redis stream, a JetStream stream, a bucket or Redis' strings back as its kind, through the admin port
//! (ADR 018). Invariant: the stream takes no write and deletes nothing before the last step, so an unfinished one holds
//! nothing that the backup lacks.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow, bail, ensure};
use indicatif::ProgressBar;
use model::controller::topology::{DEFAULT_VHOST, LogKind};
use model::retention::Rules;
use node_archive::backup::ExpiredRecords;
use node_base::retry::Retry;
use node_client::ConfigChange;
use node_delivery::LoadStep;
use node_queues::{RestorePlan, RestoreRequest, StreamDeclaration};
use node_tools::{api, client_of, output, terminal};
use serde_json::json;
use wire::kafka::batch::Batch;

use super::admin::{self, NO_ADDRESS, STEP_BATCHES, STEP_BYTES};
use super::positions::Positions;
use super::records::{Overdue, SavedLog};
use super::{DELETING, Options, Saved, Target};
use crate::restore::{STRINGS_WARNING, losses};

/// How often a step is sent while no node can say whether it was made.
const TRIES: u32 = 5;

/// Returns false, after a warning and without any change, if the cluster can take the records only as a topic.
pub async fn run(options: &Options, saved: &Saved, old: StreamDeclaration) -> anyhow::Result<bool> {
    let is_strings = old.is_strings();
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
        return fall_back(&old, NO_ADDRESS).map(|()| false);
    };
    let outline = log.machine().outline();
    let mut request = RestoreRequest {
        cluster_id,
        stream: wanted(options, &old),
        outline,
        retention: BTreeMap::new(),
        dry_run: true,
    };
    let Some(mut plan) = preview(admin, &request, &old).await? else { return Ok(false) };
    let expired = confirm_losses(options, saved, &request.stream, &plan, &log)?;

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
    warn(options, &old, &request.stream, &plan);

    if let Some(id) = &plan.topic_id {
        let target = Target { configs: configs.clone(), ..Target::of_log(client, &plan.topic) };
        let bar = terminal::bytes_bar("restoring", saved.manifest.parts[&group].bytes)?;
        let loader = Loader { admin, topic_id: id, target: (!is_strings).then_some(target), bar };
        loader.restore(saved, &mut log, keeps_expired).await?;
    }

    let (stream, extent) = (log.machine().stream(), log.machine().extent());
    let StreamDeclaration { vhost, name, .. } = &request.stream;
    let time = &saved.manifest.time;
    let left_out = saved.left_out();
    let mut lines = vec![("backup", format!("{} {}, as it was at {time}", old.kind(), old.name))];
    if vhost != DEFAULT_VHOST {
        lines.push(("virtual host", vhost.clone()));
    }
    lines.extend(left_out.values().map(|part| ("missing", part.to_string())));
    let mut report = json!({ "time": time, "topic": plan.topic, "partitions": 1, "configs": configs,
        "expired": expired.as_slice(), "left_out": left_out, "kind": request.stream.kind().key(), "vhost": vhost,
        "stream": name, "consumers": stream.own_cursor_count(), "unbound_subjects": plan.unbound });
    if !options.dry_run {
        let records = stream.count(extent.start, extent.next);
        lines.push(restored_line(&request.stream, records, stream.own_cursor_count() as u64));
        report["records"] = json!(records);
    }
    if keeps_expired {
        let limit = if old.rules.is_some() { "max_age of the stream" } else { "retention.ms of the topic" };
        lines.push(("retention", format!("off: set {limit} again")));
    }
    output::print(options.output.output, &report, |_| output::pairs(&lines))?;
    Ok(true)
}

fn retention_of(configs: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    DELETING.into_iter().filter_map(|key| Some((key.to_owned(), configs.get(key)?.clone()))).collect()
}

fn restored_line(new: &StreamDeclaration, records: u64, cursors: u64) -> (&'static str, String) {
    if new.is_strings() {
        return ("keys", records.to_string());
    }
    let cursors = output::counted(cursors, if new.rules.is_some() { "consumer" } else { "group" });
    ("new stream", format!("{}, {} and {cursors}", new.name, output::counted(records, "record")))
}

/// Fails if the new stream would delete some of its data at once, unless the operator accepts that. Returns the records
/// that are too old.
fn confirm_losses(
    options: &Options,
    saved: &Saved,
    new: &StreamDeclaration,
    plan: &RestorePlan,
    log: &SavedLog,
) -> anyhow::Result<Option<ExpiredRecords>> {
    // No option keeps a string beyond its TTL, so there is nothing to choose.
    if new.is_strings() {
        return Ok(None);
    }

    // The stream returns with its cursors, so its topic's size limit deletes no more than before.
    let own = saved.image.configs().retention(&saved.topic, None);
    let own = Rules { ms: own.ms.filter(|_| !options.expired.keep), bytes: None, ..own };
    let rules = own.within(new.rules.as_ref().and_then(|rules| rules.limits.age_ms), None);
    let rules = rules.within(plan.max_age_ms, plan.max_bytes.map(u64::cast_signed));
    let overdue = Overdue::find(saved, &plan.topic, rules, false)?;

    let mut lost = overdue.losses(&plan.topic);
    if !options.expired.keep && log.machine().stream().deadlines.has_one_by(losses::soon_ms()) {
        lost.push(format!("a TTL will expire {}, or messages in it", new.name));
    }
    losses::confirm(options, &lost)?;
    Ok(overdue.by_age)
}

fn wanted(options: &Options, old: &StreamDeclaration) -> StreamDeclaration {
    let mut new = StreamDeclaration { name: options.new_name.as_ref().unwrap_or(&old.name).clone(), ..old.clone() };
    if let Some(rules) = new.rules.as_mut().filter(|_| options.expired.keep) {
        rules.limits.age_ms = None;
    }
    new
}

/// Asks for a dry run. `None`, after a warning, if the cluster or the caller's permissions allow only a topic.
async fn preview(
    admin: &str,
    request: &RestoreRequest,
    old: &StreamDeclaration,
) -> anyhow::Result<Option<RestorePlan>> {
    let why = match admin::ask(admin, api::begin_restore(admin, request)).await {
        Err(error) => format!("{error:#}; use --admin to specify the admin address"),
        Ok(response) => match (response.json(), response.status) {
            (Ok(plan), _) => return Ok(Some(plan)),
            (Err(error), 401 | 403 | 412) => format!("{error:#}"),
            (Err(error), 409) if !old.is_strings() => {
                bail!("virtual host {}: {error:#}: choose another name with --as NAME", request.stream.vhost)
            }
            (Err(error), _) => return Err(error.context(format!("{} cannot be created", request.stream.name))),
        },
    };
    fall_back(old, &why).map(|()| None)
}

/// Warns that the records return as a topic. Strings never do, since the topic's readers would see every key.
fn fall_back(old: &StreamDeclaration, why: &str) -> anyhow::Result<()> {
    ensure!(!old.is_strings(), "Redis strings cannot be restored: {why}");
    let lost = if old.rules.is_some() { "sequences, config and consumers" } else { "ids and groups" };
    output::warn(format!("{} {} is restored as a plain topic, without its {lost}: {why}", old.kind(), old.name));
    Ok(())
}

/// Says before the first record what will differ from the stream in the backup.
fn warn(options: &Options, old: &StreamDeclaration, new: &StreamDeclaration, plan: &RestorePlan) {
    for (subject, other) in &plan.unbound {
        output::warn(format!("{} does not listen to {subject}, which overlaps with stream {other}", new.name));
    }
    if old.kind() == LogKind::Bucket && new.name != old.name {
        output::warn(format!(
            "the keys keep the subjects of {}: read {} as a stream, not as a bucket",
            old.name, new.name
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
