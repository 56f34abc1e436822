//! The cutover and the rollback, which are the same steps in opposite directions: wait until the clients have stopped,
//! copy, verify, and record the new side of the whole set.
//! Invariant: a stream or pattern whose recorded side is already the destination is never overwritten.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use model::stream::Id;
use node_core::migrations::NoteChange;
use tokio::time::{Instant, sleep};
use wire::resp::{Glob, shown};

use super::client::{Client, Command, retry};
use super::read::{StreamInfo, consumers, describe};
use super::record::{self, STREAM, STRINGS, StreamNote, StringsNote};
use super::streams::{BothWritten, StreamCopy};
use super::strings::{self, Fingerprint};
use super::{Results, report_without};
use crate::migrate::args::{Move, is_selected};
use crate::migrate::ledger::Ledger;
use crate::migrate::notes;
use crate::migrate::source::Side;

const QUIET_PERIOD: Duration = Duration::from_secs(5);

type Streams = BTreeMap<String, StreamNote>;
type States = BTreeMap<String, Option<StreamInfo>>;

pub struct Switch<'a> {
    pub origin: Client,
    pub destination: Client,
    pub set: &'a Move,
    pub ledger: &'a Ledger,
}

impl Switch<'_> {
    pub async fn run(mut self, checks_way_back: bool) -> Result<Results> {
        let timeout = self.set.timeout;
        let streams = retry(timeout, async || self.select().await).await?;
        if checks_way_back {
            let checked = retry(timeout, async || self.check_way_back(&streams).await).await;
            checked.context("a rollback needs a source user that can write: use another user, or --no-rollback")?;
        }
        let states = retry(timeout, async || self.await_quiet(&streams).await).await?;

        let mut results = Results::new();
        let mut changes = Vec::new();
        for (key, mut note) in streams.clone() {
            let moved = retry(timeout, async || self.move_stream(&key, states[&key].as_ref(), &mut note).await).await;
            results.insert(format!("stream {key}"), moved.with_context(|| format!("stream {key}"))?);
            note.side = self.destination.side;
            changes.push(notes::set(format!("{STREAM}{key}"), &note));
        }
        for pattern in &self.set.strings {
            let result = retry(timeout, async || self.move_strings(pattern, &mut changes).await).await?;
            results.insert(format!("strings {pattern}"), result);
        }

        let is_unchanged = retry(timeout, async || self.states(&streams).await).await? == states;
        ensure!(is_unchanged, "a stream changed during the copy: stop its clients, and try again");
        self.ledger.report(changes, Some(report_without(&self.ledger.record(), &results))).await?;
        Ok(results)
    }

    async fn select(&mut self) -> Result<Streams> {
        let patterns = &self.set.topics;
        if patterns.is_empty() {
            return Ok(Streams::new());
        }
        let mut streams: Streams = record::notes(&self.ledger.record(), STREAM)?;
        streams.retain(|key, _| is_selected(patterns, key));
        for key in self.origin.keys("*", "stream").await? {
            let name = String::from_utf8_lossy(&key).into_owned();
            if is_selected(patterns, &name) && is_selected(&self.ledger.record().source.only, &name) {
                ensure!(key == name, "the key {name} is not UTF-8: rename the stream");
                streams.entry(name).or_insert(StreamNote::equal(self.origin.side, Id::ZERO));
            }
        }
        for pattern in patterns.chunks(1) {
            ensure!(streams.keys().any(|key| is_selected(pattern, key)), "no stream matches {}", pattern[0]);
        }
        Ok(streams)
    }

    /// Redis checks the permission for a command when it queues the command, so this changes nothing.
    async fn check_way_back(&mut self, streams: &Streams) -> Result<()> {
        let mut commands = Vec::new();
        for key in streams.keys() {
            let verbs = ["XADD", "XTRIM", "XDEL", "XSETID", "XACK", "XCLAIM", "XGROUP CREATE", "XGROUP SETID"];
            commands.extend(verbs.map(|verb| ["0"; 4].iter().fold(Command::new(verb).arg(key), Command::arg)));
            commands.extend(["DEL", "PERSIST"].map(|verb| Command::new(verb).arg(key)));
        }
        commands.extend(self.set.strings.iter().map(|pattern| Command::new("SET").arg(pattern).arg("")));
        self.origin.transaction(&commands, "DISCARD").await
    }

    async fn states(&mut self, streams: &Streams) -> Result<States> {
        let mut states = States::new();
        for key in streams.keys() {
            states.insert(key.clone(), describe(&mut self.origin, key).await?);
        }
        Ok(states)
    }

    async fn await_quiet(&mut self, streams: &Streams) -> Result<States> {
        let deadline = Instant::now() + self.set.timeout;
        let mut before = self.states(streams).await?;
        if !self.set.late && streams.values().all(|note| note.side == self.destination.side) {
            return Ok(before);
        }
        loop {
            sleep(QUIET_PERIOD).await;
            let after = self.states(streams).await?;
            let Some(object) = self.find_in_use(&before, &after).await? else { return Ok(after) };
            let message = format!("{object} is still in use in {}: stop the application", self.origin.name);
            ensure!(Instant::now() < deadline, message);
            crate::output::note(format!("waiting: {message}"));
            before = after;
        }
    }

    async fn find_in_use(&mut self, before: &States, after: &States) -> Result<Option<String>> {
        for (key, state) in after {
            if before[key] != *state {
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

    async fn move_stream(&mut self, key: &str, stream: Option<&StreamInfo>, note: &mut StreamNote) -> Result<String> {
        let side = self.origin.name;
        let Some(stream) = stream else { return Ok(format!("not copied, because it no longer exists in {side}")) };
        let (from, to) = (self.origin.side, self.destination.side);
        let mut copy = StreamCopy { origin: &mut self.origin, destination: &mut self.destination, key };

        if note.side == from {
            match Box::pin(copy.run(stream, note.copied(to), self.set.keep_positions)).await {
                Ok(()) => {
                    *note = StreamNote::equal(to, stream.last);
                    let groups = stream.groups.len();
                    return Ok(format!("copied and verified: entries {}, groups {groups}", stream.length));
                }
                Err(error) if self.set.late && error.is::<BothWritten>() => copy.create_groups(stream).await?,
                Err(error) => return Err(error),
            }
        } else if stream.last <= note.copied(from) {
            return Ok("already moved".to_owned());
        }

        ensure!(self.set.late, BothWritten { side, id: stream.last });
        copy.append_late(note.copied_mut(from), stream.last).await?;
        // If a later step fails, the repeated command must not append these entries again.
        self.ledger.save(vec![notes::set(format!("{STREAM}{key}"), note)]).await?;
        Ok(format!("appended the late entries of {side} with new ids; existing groups keep their positions"))
    }

    async fn move_strings(&mut self, pattern: &str, changes: &mut Vec<NoteChange>) -> Result<String> {
        let mut notes: BTreeMap<String, StringsNote> = record::notes(&self.ledger.record(), STRINGS)?;
        let note = notes.remove(pattern);
        if note.is_some_and(|note| note.side == self.destination.side) {
            return Ok("already moved".to_owned());
        }
        for key in self.origin.keys(pattern, "string").await? {
            let mut moved = notes.iter().filter(|(_, other)| other.side == Side::Flotilla && note.is_none());
            if let Some((other, _)) = moved.find(|(other, _)| Glob(other.as_bytes()).is_match(&key)) {
                anyhow::bail!("the string {} has moved with --strings '{other}': use that pattern", shown(&key));
            }
        }

        let left = note.map(|note| note.left).unwrap_or_default();
        let copied =
            strings::copy(&mut self.origin, &mut self.destination, pattern, left, self.set.keep_strings).await?;
        let note = StringsNote { side: self.destination.side, left: Fingerprint::of(&copied) };
        changes.push(notes::set(format!("{STRINGS}{pattern}"), &note));
        Ok(format!("copied and verified: keys {}", copied.len()))
    }
}
