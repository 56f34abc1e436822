//! The cutover and the rollback, which are the same steps in opposite directions: wait until the clients have stopped,
//! copy, verify, and record the new side of the whole set.
//! Invariants: a stream or pattern whose recorded side is already the destination is never overwritten. The set
//! includes every stream that matches after the copy, except those that clash with what Flotilla has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use model::stream::Id;
use node_services::migrations::Migration;
use node_tools::output::{self, warn};
use tokio::time::{Instant, sleep};
use wire::resp::shown;

use super::client::{Client, REMOVALS};
use super::patterns::move_strings;
use super::read::{StreamInfo, consumers, describe, fingerprint};
use super::record::{self, LeftStream, STREAM, StreamNote, topic_of};
use super::server::{Command, retry};
use super::step::{ALREADY_MOVED, BothWritten, Step};
use super::streams::StreamCopy;
use super::{Results, clashes, report_without, selection};
use crate::args::{Move, is_selected};
use crate::clash::Clashes;
use crate::late::LateRange;
use crate::ledger::{Ledger, Topics};
use crate::source::Side;
use crate::{notes, way_back};

const QUIET_PERIOD: Duration = Duration::from_secs(5);

type Streams = BTreeMap<String, StreamNote>;
type States = BTreeMap<String, Option<StreamInfo>>;

pub struct Switch<'a> {
    pub origin: Client,
    pub destination: Client,
    pub set: &'a Move,
    pub ledger: &'a Ledger,
    /// The cluster's other migrations.
    pub others: Vec<Migration>,
    /// The matching streams that stay in Flotilla, because they belong to another migration or application.
    pub foreign: BTreeSet<String>,
    /// The matching streams that stay in Redis.
    pub clashes: Clashes,
}

impl Switch<'_> {
    pub async fn run(&mut self, checks_way_back: bool) -> Result<Results> {
        let timeout = self.set.timeout;
        let mut streams = retry(timeout, async || self.select().await).await?;
        // The first check spares the wait, and the second covers the streams that have appeared during it.
        if checks_way_back {
            self.check_way_back(&streams).await?;
        }
        let states = retry(timeout, async || self.await_quiet(&mut streams).await).await?;
        if checks_way_back {
            self.check_way_back(&streams).await?;
        }

        let topics = self.ledger.topics().await?;
        let mut results = Results::new();
        // The streams that change sides, as the destination has them after their copy.
        let mut copies = States::new();
        for (key, note) in &mut streams {
            let moved = retry(timeout, async || self.move_stream(key, states[key].as_ref(), note, &topics).await).await;
            results.insert(format!("stream {key}"), moved.with_context(|| format!("stream {key}"))?);
            if note.side != self.destination.side {
                copies.insert(key.clone(), retry(timeout, async || describe(&mut self.destination, key).await).await?);
            }
        }
        let mut changes = Vec::new();
        for pattern in &self.set.strings {
            let Self { origin, destination, ledger, set, .. } = &mut *self;
            let moved =
                retry(timeout, async || move_strings(origin, destination, ledger, pattern, set.keep_strings).await)
                    .await?;
            let result = moved.as_ref().map(|moved| format!("copied and verified: keys {}", moved.keys));
            results.insert(format!("strings {pattern}"), result.unwrap_or_else(|| ALREADY_MOVED.to_owned()));
            changes.extend(moved.map(|moved| moved.change));
        }

        // New connections reach the current primaries, which a failover may have changed during the copy.
        for (client, expected) in [(&mut self.origin, &states), (&mut self.destination, &copies)] {
            client.disconnect();
            let is_unchanged = retry(timeout, async || describe_all(client, expected.keys()).await).await? == *expected;
            let side = client.name;
            ensure!(is_unchanged, "a stream changed in {side} during the copy, by a client or a failover: try again");
        }
        let selected = retry(timeout, async || self.select().await).await?;
        if let Some(key) = selected.keys().find(|key| !streams.contains_key(*key)) {
            bail!(
                "the stream {key} was created in {} during the copy: stop its clients, and try again",
                self.origin.name
            );
        }

        changes.push(selection::record_move(&self.ledger.record(), &self.set.topics, self.destination.side));
        if self.destination.side == Side::Flotilla && !self.set.topics.is_empty() {
            changes.push(clashes::to_note(&self.ledger.record(), &self.set.topics, &self.clashes));
        }
        let topics = self.ledger.topics().await?;
        for (key, mut note) in streams {
            if copies.contains_key(&key) {
                note.side = self.destination.side;
                note.topic = topics.id(&topic_of(&self.ledger.record(), &key));
            }
            changes.push(notes::set(format!("{STREAM}{key}"), &note));
        }
        self.ledger.report(changes, Some(report_without(&self.ledger.record(), &results))).await?;
        Ok(results)
    }

    /// What `--late` would append.
    pub async fn find_late(mut self) -> Result<Vec<LateRange>> {
        let topics = self.ledger.topics().await?;
        let mut late = Vec::new();
        for (key, mut note) in self.select().await? {
            let Some(stream) = describe(&mut self.origin, &key).await? else { continue };
            let mut copy = self.copy(&key);
            if let Step::Conflict(_, after) = copy.next_step(&stream, &mut note, &topics).await? {
                let runs = copy.find_late(&note, after).await?;
                late.extend(runs.into_iter().map(|(first, last)| LateRange::new(&key, first, last)));
            }
        }
        for (key, clash) in &self.clashes {
            warn(format!("stream {key}: {clash}"));
        }
        Ok(late)
    }

    fn copy<'s>(&'s mut self, key: &'s str) -> StreamCopy<'s> {
        StreamCopy { origin: &mut self.origin, destination: &mut self.destination, key, ledger: self.ledger }
    }

    async fn select(&mut self) -> Result<Streams> {
        let patterns = &self.set.topics;
        if patterns.is_empty() {
            return Ok(Streams::new());
        }
        let migration = self.ledger.record();
        let mut streams: Streams = record::notes(&migration, STREAM)?;
        streams.retain(|key, _| is_selected(patterns, key));
        let mut keys = BTreeSet::new();
        for key in selection::scan(&mut self.origin, &mut self.destination, &migration, patterns).await? {
            let name = String::from_utf8_lossy(&key).into_owned();
            ensure!(key == name, "the key {name} is not UTF-8: rename the stream");
            if streams.contains_key(&name) || !self.stays_in_flotilla(&name) {
                keys.insert(name);
            }
        }
        if self.destination.side == Side::Flotilla {
            // `--late` merges only a stream that is named. A wildcard can also match another application's stream.
            let merged: &[String] = if self.set.late { &self.set.topics } else { &[] };
            self.clashes = Box::pin(clashes::find(&mut self.destination, self.ledger, &keys, merged)).await?;
        }
        for key in keys.into_iter().filter(|key| !self.clashes.contains_key(key)) {
            streams.entry(key).or_insert(StreamNote::equal(self.origin.side, Id::ZERO));
        }

        for pattern in patterns.chunks(1) {
            let has_match = streams.keys().chain(self.clashes.keys()).any(|key| is_selected(pattern, key));
            ensure!(has_match, "no stream matches {}", pattern[0]);
        }
        Ok(streams)
    }

    /// Whether a rollback skips a stream that has never moved. Warns once for each.
    fn stays_in_flotilla(&mut self, key: &str) -> bool {
        if self.destination.side == Side::Flotilla {
            return false;
        }
        let is_named = self.set.topics.iter().any(|pattern| pattern == key);
        let reason = match selection::owner(&self.others, self.origin.renames.name_on(Side::Flotilla, key)) {
            Some(owner) => format!("belongs to the migration from {}", owner.source.url),
            None if !is_named && notes::clashes(&self.ledger.record()).contains_key(key) => {
                "has not come from this Redis".to_owned()
            }
            None => return false,
        };
        if self.foreign.insert(key.to_owned()) {
            warn(format!("the stream {key} {reason}, and stays in Flotilla"));
        }
        true
    }

    async fn check_way_back(&mut self, streams: &Streams) -> Result<()> {
        let checked = retry(self.set.timeout, async || self.try_writes(streams).await).await;
        checked.context("a rollback needs a source user that can write: use another user, or --no-rollback")
    }

    async fn try_writes(&mut self, streams: &Streams) -> Result<()> {
        let mut commands = Vec::new();
        for key in streams.keys() {
            let verbs = ["XADD", "XTRIM", "XDEL", "XSETID", "XACK", "XCLAIM", "XGROUP CREATE", "XGROUP SETID"];
            commands.extend(verbs.map(|verb| ["0"; 4].iter().fold(Command::new(verb).arg(key), Command::arg)));
            commands.extend(["DEL", "PERSIST"].map(|verb| Command::new(verb).arg(key)));
        }
        if way_back::is_append_only(&self.ledger.record()) {
            commands.retain(|command| !REMOVALS.contains(&command.verb));
        }
        for pattern in &self.set.strings {
            if self.origin.primaries().await?.owner(pattern.as_bytes()).is_some() {
                commands.push(Command::new("SET").arg(pattern).arg(""));
            }
        }
        self.origin.check_may_write(&commands).await
    }

    /// Selects `streams` again in each round. A new stream counts as one that is in use.
    async fn await_quiet(&mut self, streams: &mut Streams) -> Result<States> {
        let deadline = Instant::now() + self.set.timeout;
        let mut before = describe_all(&mut self.origin, streams.keys()).await?;
        if !self.set.late && streams.values().all(|note| note.side == self.destination.side) {
            return Ok(before);
        }
        loop {
            sleep(QUIET_PERIOD).await;
            *streams = self.select().await?;
            let after = describe_all(&mut self.origin, streams.keys()).await?;
            let Some(object) = self.find_in_use(&before, &after).await? else { return Ok(after) };
            let message = format!("{object} is still in use in {}: stop the application", self.origin.name);
            ensure!(Instant::now() < deadline, message);
            output::note(format!("waiting: {message}"));
            before = after;
        }
    }

    async fn find_in_use(&mut self, before: &States, after: &States) -> Result<Option<String>> {
        for (key, state) in after {
            if before.get(key) != Some(state) {
                return Ok(Some(format!("the stream {key}")));
            }
            for group in state.iter().flat_map(|stream| stream.groups.keys()) {
                let idle_ms = consumers(&mut self.origin, key, group).await?.into_values().min();
                if idle_ms.is_some_and(|idle_ms| idle_ms < QUIET_PERIOD.as_millis() as i64) {
                    return Ok(Some(format!("the group {} of {key}", shown(group))));
                }
            }
        }
        Ok(None)
    }

    async fn move_stream(
        &mut self,
        key: &str,
        stream: Option<&StreamInfo>,
        note: &mut StreamNote,
        topics: &Topics,
    ) -> Result<String> {
        let Move { late, keep_positions, .. } = *self.set;
        let side = self.origin.name;
        let from = self.origin.side;
        let Some(stream) = stream else { return Ok(format!("not copied, because it no longer exists in {side}")) };
        let mut copy = self.copy(key);
        let result = match Box::pin(copy.next_step(stream, note, topics)).await? {
            Step::Nothing(reason) => return Ok(reason),
            Step::Copy(difference) => {
                Box::pin(copy.run(stream, note, difference, keep_positions)).await?;
                *note = StreamNote::equal(from, stream.last);
                note.added = stream.added.filter(|_| from == Side::Flotilla);
                format!("copied and verified: entries {}, groups {}", stream.length, stream.groups.len())
            }
            Step::Conflict(conflict, _) if !late => bail!(conflict),
            Step::Conflict(conflict, after) => {
                *note.copied_mut(from) = after;
                if let BothWritten::AfterLoss(_) = conflict {
                    // From here on, the same entries have different ids on the two sides.
                    *note.copied_mut(from.other()) = after;
                }
                if note.side == from {
                    note.topic = topics.id(&topic_of(&copy.ledger.record(), key));
                    copy.create_groups(stream).await?;
                }
                Box::pin(copy.append_late(stream, note)).await?;
                "appended the late entries with new ids; existing groups keep their positions".to_owned()
            }
        };

        note.left = None;
        if from == Side::Source {
            let positions = stream.groups.iter().map(|(name, group)| (shown(name), group.position)).collect();
            note.left =
                Some(LeftStream { entries: fingerprint(copy.origin, key, note.copied(from)).await?, positions });
        }
        Ok(result)
    }
}

async fn describe_all(client: &mut Client, keys: impl Iterator<Item = &String>) -> Result<States> {
    let mut states = States::new();
    for key in keys {
        states.insert(key.clone(), describe(client, key).await?);
    }
    Ok(states)
}
