//! `--rename OLD=NEW`: the logs that have another name in Flotilla than at the source.
//!
//! The commands and the notes know a log only by its name at the source. The code that sends a request to Flotilla
//! translates that name. Invariants: no two logs get the same name, and a log that was copied keeps its name.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, anyhow, bail, ensure};
use model::controller::topics::check_topic_name;
use model::controller::topology::{BUCKET_PREFIX, RESERVED};
use model::limits::NAME_BYTES_MAX;
use model::subject;
use node_services::migrations::{Migration, NoteChange};
use serde::{Deserialize, Serialize};

use crate::endpoint::Protocol;
use crate::notes::{self, Side};

/// The stream of a NATS object store has this prefix.
const OBJECT_STORE_PREFIX: &str = "OBJ_";

/// The names in Flotilla, by the names at the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renames(pub BTreeMap<String, String>);

impl Renames {
    /// Reads the values of `--rename`. The name at the source can contain `=`.
    pub fn parse(options: &[String]) -> Result<Self> {
        let mut renames = Self::default();
        for option in options {
            let names = option.rsplit_once('=').filter(|(old, new)| !old.is_empty() && !new.is_empty());
            let (old, new) = names.with_context(|| format!("--rename {option} must have the form OLD=NEW"))?;
            if let Some(other) = renames.0.insert(old.to_owned(), new.to_owned()).filter(|other| other != new) {
                bail!("--rename gives {old} two names, {other} and {new}: choose one");
            }
        }
        Ok(renames)
    }

    pub fn stored(record: &Migration) -> Self {
        notes::get(record, notes::RENAMES).unwrap_or_default()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The name that `log` has on `side`.
    pub fn name_on<'a>(&'a self, side: Side, log: &'a str) -> &'a str {
        self.0.get(log).filter(|_| side == Side::Flotilla).map_or(log, String::as_str)
    }

    /// The log that has `name` on `side`. In Flotilla, the old name of a renamed log belongs to something else.
    pub fn log_on<'a>(&'a self, side: Side, name: &'a str) -> Option<&'a str> {
        if side == Side::Source {
            return Some(name);
        }
        match self.0.iter().find(|(_, new)| *new == name) {
            Some((old, _)) => Some(old.as_str()),
            None if self.0.contains_key(name) => None,
            None => Some(name),
        }
    }

    /// The name of a log for a line of output.
    pub fn label(&self, log: &str) -> String {
        self.0.get(log).map_or_else(|| log.to_owned(), |new| format!("{log} ({new} in Flotilla)"))
    }

    /// For a command that cannot choose names: fails unless the migration has these renames.
    pub fn check_stored(&self, record: &Migration) -> Result<()> {
        let stored = Self::stored(record);
        for (old, new) in &self.0 {
            let current = stored.name_on(Side::Flotilla, old);
            ensure!(
                current == new,
                "--rename {old}={new} conflicts with the migration, which moves {old} as {current}: omit the option. \
                 Only `flotilla migrate run` chooses a name"
            );
        }
        Ok(())
    }

    /// Adds `given` to these renames. `logs` are the selected logs of the source.
    pub fn extended(
        &self,
        given: &Self,
        protocol: Protocol,
        logs: &BTreeSet<String>,
        is_copied: impl Fn(&str) -> bool,
    ) -> Result<Self> {
        let added = Vec::from_iter(given.0.iter().filter(|(old, new)| self.0.get(*old) != Some(*new)));
        let mut all = self.clone();
        for &(old, new) in &added {
            let current = self.name_on(Side::Flotilla, old);
            ensure!(
                current == new || !is_copied(old),
                "--rename {old}={new} conflicts with the migration, which has copied {old} as {current}: omit the \
                 option"
            );
            ensure!(
                logs.contains(old),
                "--rename {old}={new}: the source has no {} {old}, or --only does not select it",
                protocol.log_noun()
            );
            check_name(protocol, old, new).with_context(|| format!("--rename {old}={new} is not valid"))?;
            all.0.insert(old.clone(), new.clone());
        }
        all.0.retain(|old, new| old != new);

        for &(old, new) in &added {
            let is_new_name = |name: &str| match protocol {
                Protocol::Kafka => name.replace('.', "_") == new.replace('.', "_"),
                _ => name == new,
            };
            // The source may have deleted a log that was copied.
            let copied = Some(new).filter(|new| is_copied(new));
            let mut others = logs.iter().chain(all.0.keys()).chain(copied).filter(|log| *log != old);
            if let Some(other) = others.find(|log| is_new_name(all.name_on(Side::Flotilla, log))) {
                bail!("--rename {old}={new}: {old} and {other} would have one name in Flotilla: choose another name");
            }
        }
        Ok(all)
    }

    /// The changes that store these renames with a migration.
    ///
    /// The command of release 0.5.0 ignores renames. With Kafka and NATS, that command fails at the unexpected topic
    /// name. With Redis, it would mistake another application's stream for the moved one. The migration therefore
    /// stores a note that the old command cannot parse, and quotes in its error.
    pub fn to_notes(&self, protocol: Protocol) -> Vec<NoteChange> {
        if self.is_empty() {
            return vec![notes::unset(notes::RENAMES), notes::unset(notes::REDIS_VERSION_GUARD)];
        }
        let mut changes = vec![notes::set(notes::RENAMES, self)];
        if protocol == Protocol::Redis {
            changes.push(notes::set(notes::REDIS_VERSION_GUARD, &"a migration with --rename needs flotilla 0.6.0"));
        }
        changes
    }
}

fn check_name(protocol: Protocol, old: &str, new: &str) -> Result<()> {
    match protocol {
        Protocol::Kafka => {
            check_topic_name(new).map_err(|error| anyhow!(error.message))?;
            ensure!(!new.starts_with("__"), "the prefix __ marks internal topics");
        }
        Protocol::Nats => {
            ensure!(
                subject::is_name(new),
                "the name of a stream has up to {NAME_BYTES_MAX} bytes, without white space or any of . * > / \\"
            );
            let is_store = |name: &str| name.starts_with(BUCKET_PREFIX) || name.starts_with(OBJECT_STORE_PREFIX);
            ensure!(
                !is_store(old) && !is_store(new),
                "the name of a bucket or an object store is part of the subjects of its messages: use --vhost instead"
            );
        }
        Protocol::Redis | Protocol::Amqp => {
            let is_valid = new.len() <= NAME_BYTES_MAX && !new.contains(char::is_control);
            ensure!(is_valid, "a name has up to {NAME_BYTES_MAX} bytes, without control characters");
            ensure!(!new.starts_with(RESERVED), "the prefix {RESERVED} is reserved");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(options: &str) -> Result<Renames> {
        Renames::parse(&Vec::from_iter(options.split_whitespace().map(str::to_owned)))
    }

    /// The migration has copied `old` as `older`, and `gone`, which the source has deleted. It will copy `a` as `x`.
    fn extended(protocol: Protocol, options: &str) -> Result<Renames> {
        let logs = BTreeSet::from(["a", "b", "c_d", "old", "KV_e"].map(str::to_owned));
        parsed("old=older a=x")?.extended(&parsed(options)?, protocol, &logs, |log| ["old", "gone"].contains(&log))
    }

    #[test]
    fn the_old_name_in_flotilla_is_not_the_renamed_log() {
        let renames = parsed("a=b b=c k=v=w").unwrap();
        assert_eq!(["a", "b", "k=v", "z"].map(|log| renames.name_on(Side::Flotilla, log)), ["b", "c", "w", "z"]);
        let logs = ["a", "b", "c", "z"].map(|name| renames.log_on(Side::Flotilla, name));
        assert_eq!(logs, [None, Some("a"), Some("b"), Some("z")]);
        assert_eq!((renames.name_on(Side::Source, "a"), renames.log_on(Side::Source, "a")), ("a", Some("a")));
    }

    #[test]
    fn a_name_can_change_until_its_log_is_copied() {
        for (options, expected) in [
            ("", "old=older a=x"),
            ("old=older b=y", "old=older a=x b=y"),
            ("a=b b=a", "old=older a=b b=a"),
            ("a=a", "old=older"),
        ] {
            assert_eq!(extended(Protocol::Kafka, options).unwrap(), parsed(expected).unwrap(), "{options}");
        }
    }

    #[test]
    fn a_rename_that_could_mix_or_lose_logs_is_rejected() {
        for (protocol, options, expected) in [
            (Protocol::Kafka, "b", "OLD=NEW"),
            (Protocol::Kafka, "b=", "OLD=NEW"),
            (Protocol::Kafka, "b=y b=z", "two names"),
            (Protocol::Kafka, "old=other", "has copied old as older"),
            (Protocol::Kafka, "old=old", "has copied old as older"),
            (Protocol::Kafka, "typo=y", "no topic typo"),
            (Protocol::Kafka, "a=y b=y", "one name"),
            (Protocol::Kafka, "a=b", "a and b would have one name"),
            (Protocol::Kafka, "b=x", "b and a would have one name"),
            (Protocol::Kafka, "b=gone", "b and gone would have one name"),
            (Protocol::Kafka, "b=c.d", "b and c_d would have one name"),
            (Protocol::Kafka, "b=y:z", "Topic name is invalid"),
            (Protocol::Kafka, "b=__consumer_offsets", "internal"),
            (Protocol::Nats, "b=y.z", "white space"),
            (Protocol::Nats, "KV_e=KV_f", "--vhost"),
            (Protocol::Amqp, "b=amq.y", "reserved"),
        ] {
            let error = format!("{:#}", extended(protocol, options).unwrap_err());
            assert!(error.contains(expected), "{options}: {error}");
        }
    }
}
