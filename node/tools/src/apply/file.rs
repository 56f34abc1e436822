//! Reads a manifest from a TOML file, with the passwords that it refers to and the line of each key.
//! Invariant: an error never quotes a line of the file, which might hold a password by mistake.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use node_services::manifest::{EntryFields, EntryKind, EntryMessage, Manifest};
use serde_json::{Map, Number, Value};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::credentials::{first_line, read_text};
use crate::output::escape;

pub struct ManifestFile {
    pub manifest: Manifest,
    path: PathBuf,
    /// The byte offsets of the line breaks.
    line_ends: Vec<usize>,
    /// By the kind and the index of an entry.
    offsets: BTreeMap<(EntryKind, usize), Offsets>,
}

/// The byte offsets of an entry and of its keys. Nested keys are joined by dots.
struct Offsets {
    entry: usize,
    keys: BTreeMap<String, usize>,
}

impl Offsets {
    fn of_key(&self, key: &str) -> usize {
        self.keys.get(key).copied().unwrap_or(self.entry)
    }

    /// The controller names a rejected config or argument only in the text of its error.
    fn of_message(&self, message: &EntryMessage) -> usize {
        if let Some(key) = &message.key {
            return self.of_key(key);
        }
        let words: Vec<&str> = message.message.split([' ', '\'', ':', ';', ',', '=']).collect();
        let mut named = self.keys.iter().filter_map(|(key, offset)| Some((key.split_once('.')?.1, *offset)));
        named.rfind(|(name, _)| words.contains(name)).map_or(self.entry, |(_, offset)| offset)
    }
}

impl ManifestFile {
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        // TOML would keep the carriage returns inside a multi-line string.
        let text = read_text(path)?.replace("\r\n", "\n");
        let line_ends = text.match_indices('\n').map(|(offset, _)| offset).collect();
        let mut file = Self { manifest: Manifest::new(), path: path.to_owned(), line_ends, offsets: BTreeMap::new() };
        let document = DeTable::parse(&text)
            .map_err(|error| file.error(error.span().map_or(0, |span| span.start), error.message()))?;

        for (name, value) in document.get_ref() {
            let offset = name.span().start;
            let kind: EntryKind = serde_json::from_value(Value::String(name.get_ref().to_string()))
                .map_err(|error| file.error(offset, error.to_string().replacen("variant", "key", 1)))?;
            match (kind, value.get_ref()) {
                (EntryKind::Cluster, DeValue::Table(_)) => file.add_entry(kind, value)?,
                (EntryKind::Cluster, _) => return Err(file.error(offset, "write this section as [cluster]")),
                (_, DeValue::Array(entries)) => entries.iter().try_for_each(|entry| file.add_entry(kind, entry))?,
                _ => return Err(file.error(offset, format!("write each {kind} as [[{kind}]]"))),
            }
        }
        Ok(file)
    }

    /// The messages as `FILE:LINE: TEXT`, in the order of the file.
    pub fn locate(&self, messages: &[EntryMessage]) -> Vec<String> {
        let mut located = Vec::new();
        for message in messages {
            let offsets = self.offsets.get(&(message.kind, message.index));
            located.push((offsets.map_or(0, |offsets| offsets.of_message(message)), &message.message));
        }
        located.sort();
        located.into_iter().map(|(offset, text)| escape::line(self.error(offset, text).to_string())).collect()
    }

    fn error(&self, offset: usize, reason: impl Display) -> anyhow::Error {
        let line = self.line_ends.partition_point(|end| *end < offset) + 1;
        anyhow!("{}:{line}: {reason}", self.path.display())
    }

    fn add_entry(&mut self, kind: EntryKind, entry: &Spanned<DeValue<'_>>) -> anyhow::Result<()> {
        let mut offsets = Offsets { entry: entry.span().start, keys: BTreeMap::new() };
        let Value::Object(fields) = self.convert(entry, "", &mut offsets)? else {
            return Err(self.error(offsets.entry, format!("write each {kind} as [[{kind}]]")));
        };
        let mut fields: EntryFields = fields.into_iter().collect();
        if kind == EntryKind::User {
            self.resolve_password(&mut fields, &offsets)?;
        }

        let entries = self.manifest.entry(kind).or_default();
        self.offsets.insert((kind, entries.len()), offsets);
        entries.push(fields);
        Ok(())
    }

    /// Converts a value to JSON, and records the offsets of its keys under `prefix`.
    fn convert(&self, value: &Spanned<DeValue<'_>>, prefix: &str, offsets: &mut Offsets) -> anyhow::Result<Value> {
        let out_of_range = || self.error(value.span().start, "the number is out of range");
        Ok(match value.get_ref() {
            DeValue::String(text) => Value::String(text.to_string()),
            DeValue::Boolean(is_set) => Value::Bool(*is_set),
            DeValue::Integer(number) => {
                Value::from(i64::from_str_radix(number.as_str(), number.radix()).map_err(|_| out_of_range())?)
            }
            DeValue::Float(number) => {
                Value::Number(number.as_str().parse().ok().and_then(Number::from_f64).ok_or_else(out_of_range)?)
            }
            DeValue::Datetime(_) => return Err(self.error(value.span().start, "put a date or a time in quotes")),
            DeValue::Array(items) => {
                Value::Array(items.iter().map(|item| self.convert(item, prefix, offsets)).collect::<Result<_, _>>()?)
            }
            DeValue::Table(table) => {
                let mut object = Map::new();
                for (key, nested) in table {
                    let name = key.get_ref().to_string();
                    offsets.keys.insert(format!("{prefix}{name}"), key.span().start);
                    let converted = self.convert(nested, &format!("{prefix}{name}."), offsets)?;
                    object.insert(name, converted);
                }
                Value::Object(object)
            }
        })
    }

    /// Replaces `password_file` or `password_env` with the password.
    fn resolve_password(&self, user: &mut EntryFields, offsets: &Offsets) -> anyhow::Result<()> {
        let sources: Vec<_> = user.extract_if(.., |key, _| key.starts_with("password")).collect();
        for (key, source) in sources {
            let offset = offsets.of_key(&key);
            let password =
                self.password(&key, &source).map_err(|error| self.error(offset, format!("{key}: {error:#}")))?;
            if user.insert("password".to_owned(), Value::String(password)).is_some() {
                return Err(self.error(offset, "set only one of password_file and password_env"));
            }
        }
        Ok(())
    }

    fn password(&self, key: &str, source: &Value) -> anyhow::Result<String> {
        ensure!(matches!(key, "password_file" | "password_env"), "unknown key; use password_file or password_env");
        let source = source.as_str().context("expected a string")?;
        let text = if key == "password_file" {
            let directory = self.path.parent().unwrap_or(&self.path);
            read_text(&directory.join(source))?
        } else {
            std::env::var(source).map_err(|_| anyhow!("the variable {source} is not set, or is not valid UTF-8"))?
        };
        let password = first_line(&text);
        ensure!(!password.is_empty(), "the password in {source} is empty");
        Ok(password.to_owned())
    }
}
