//! Layers: default, file, environment, flag; the later wins. Owns the record of where each value came from.
//! Invariant: every problem of every source is reported in one go, each with its source. Never touches the process
//! environment itself: the caller hands it in.

mod check;
mod fit;

pub use fit::MEMORY_BYTES_MIN;

use std::collections::BTreeMap;
use std::fmt;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Secret;
use super::keys::{self, KEYS, PREFIX};
use super::oauth::split_setting;
use super::settings::Settings;
use super::units::Raw;

/// Settings whose values are not repeated in a message.
const SECRETS: [&str; 7] = [
    "cluster.initial_credentials",
    "cluster.secret_accepted",
    "cluster.secret",
    "admin.token",
    "amqp.users",
    "archive.to",
    "archive.endpoint",
];

/// Where a value was read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Built in.
    Default,
    /// A line of the file.
    File {
        /// As given by the user.
        path: String,
        /// From 1.
        line: usize,
    },
    /// An environment variable.
    Variable(String),
    /// A command line flag, with its dashes.
    Flag(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => write!(f, "default"),
            Self::File { path, line } => write!(f, "{path}:{line}"),
            Self::Variable(name) => write!(f, "${name}"),
            Self::Flag(name) => write!(f, "{name}"),
        }
    }
}

/// One thing that is wrong, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Where it was written.
    pub source: Source,
    /// What is wrong and what to do.
    pub text: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.source, self.text)
    }
}

/// Everything that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Problems(pub Vec<Problem>);

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.0.len() == 1 { "problem" } else { "problems" };
        write!(f, "{} {noun} in the configuration", self.0.len())?;
        for problem in &self.0 {
            write!(f, "\n  {problem}")?;
        }
        Ok(())
    }
}

/// What to load from.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// Path (for messages) and text of the file.
    pub file: Option<(String, String)>,
    /// Environment; variables that do not start with `FLOTILLA__` are ignored.
    pub variables: Vec<(String, String)>,
    /// Flag name with dashes, key, value.
    pub flags: Vec<(String, &'static str, Raw)>,
    /// `--set key=value` pairs, as typed.
    pub assignments: Vec<String>,
}

/// A configuration with the origin of each of its values.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub settings: Settings,
    origin: BTreeMap<String, Source>,
    /// The path of the file, if it sets nothing.
    empty_file: Option<String>,
}

impl Loaded {
    /// Where the value of that key came from.
    pub fn source(&self, key: &str) -> Source {
        self.origin.get(key).cloned().unwrap_or(Source::Default)
    }

    /// Whether the peer port will take only callers that know a secret.
    fn has_secret(&self) -> bool {
        let raft = &self.settings.node.raft;
        let accepts_none = raft.secret_accepted.bytes() == Secret::NONE.as_bytes();
        !accepts_none && (!raft.secret.is_empty() || self.settings.secret_file.is_some())
    }

    /// What is allowed, and most likely a mistake.
    pub fn warnings(&self) -> Vec<Problem> {
        let mut warnings = Vec::new();
        if let Some(path) = &self.empty_file {
            let text = "the file is empty or has only comments, so it sets nothing".to_owned();
            warnings.push(Problem { source: Source::File { path: path.clone(), line: 1 }, text });
        }

        let config = &self.settings.node;
        let peer = config.listeners.peer.bind;
        if !peer.ip().is_loopback() && !self.has_secret() {
            let text = format!(
                "listeners.peer: {peer} is reachable from other machines without cluster.secret, so any of them can \
                 join as a node; set the same secret on all nodes, in the file or as {PREFIX}CLUSTER__SECRET"
            );
            warnings.push(Problem { source: self.source("listeners.peer"), text });
        }
        warnings
    }

    /// The effective configuration as TOML, with each setting's help and source. Loading it gives the same values.
    pub fn print(&self) -> String {
        let width =
            KEYS.iter().map(|key| key.name.len() + (key.show)(&self.settings).len() + 3).max().unwrap_or(0).min(64);
        let line = |key: &keys::Key| {
            let setting = format!("{} = {}", key.name, (key.show)(&self.settings));
            let source = self.source(key.name);
            let note =
                if source == Source::Default && fit::AUTOMATIC.contains(&key.name) { " (automatic)" } else { "" };
            format!("# {}\n{setting:<width$}  # {source}{note}\n", key.help)
        };
        let shown = KEYS.iter().filter(|key| !keys::HIDDEN.contains(&key.name) || self.origin.contains_key(key.name));
        let mut text: String = shown.map(line).collect();
        for (name, issuer) in &self.settings.oauth {
            text += &format!("# The OAuth issuer {name}.\n");
            for (key, value) in issuer.show() {
                let key = format!("oauth.{name}.{key}");
                let setting = format!("{key} = {value}");
                text += &format!("{setting:<width$}  # {}\n", self.source(&key));
            }
        }
        text
    }
}

/// Loads, in order of precedence, and checks. The result does not depend on the machine: see [`Loaded::fit_to`].
pub fn load(sources: &Sources) -> Result<Loaded, Problems> {
    let loaded = Loaded { settings: Settings::default(), origin: BTreeMap::new(), empty_file: None };
    let mut loader = Loader { loaded, problems: Vec::new() };
    if let Some((path, text)) = &sources.file {
        loader.file(path, text);
        loader.loaded.empty_file = loader.loaded.origin.is_empty().then(|| path.clone());
    }
    loader.variables(&sources.variables);
    for (flag, key, raw) in &sources.flags {
        loader.set(key, raw, Source::Flag(flag.clone()));
    }
    for assignment in &sources.assignments {
        loader.assignment(assignment);
    }
    let Loader { mut loaded, mut problems } = loader;
    if let Some(memory) = loaded.configured_memory() {
        loaded.fit_buffers(memory);
    }
    problems.extend(check::check(&loaded));
    if problems.is_empty() { Ok(loaded) } else { Err(Problems(problems)) }
}

struct Loader {
    loaded: Loaded,
    problems: Vec<Problem>,
}

impl Loader {
    fn problem(&mut self, source: Source, text: String) {
        self.problems.push(Problem { source, text });
    }

    fn set(&mut self, name: &str, raw: &Raw, source: Source) {
        let settings = &mut self.loaded.settings;
        let result = if let Some(key) = keys::find(name) {
            (key.set)(settings, raw)
        } else if let Some(setting) = name.strip_prefix("oauth.") {
            split_setting(setting)
                .and_then(|(issuer, key)| settings.oauth.entry(issuer.to_owned()).or_default().set(key, raw))
        } else {
            return self.problem(source, unknown(name));
        };
        match result {
            Ok(()) => {
                self.loaded.origin.insert(name.to_owned(), source);
            }
            Err(text) => self.problem(source, format!("{name}: {text}")),
        }
    }

    fn variables(&mut self, variables: &[(String, String)]) {
        let mut ours: Vec<_> = variables.iter().filter(|(name, _)| name.starts_with(PREFIX)).collect();
        ours.sort();
        for (variable, value) in ours {
            let name = variable[PREFIX.len()..].replace("__", ".").to_ascii_lowercase();
            self.set(&name, &Raw::Text(value.clone()), Source::Variable(variable.clone()));
        }
    }

    fn assignment(&mut self, assignment: &str) {
        let secret = SECRETS.into_iter().find(|name| assignment.trim_start().starts_with(name));
        // The URL of an issuer could contain a password.
        let of_issuer = assignment.split('=').next().filter(|name| name.trim_start().starts_with("oauth."));
        let source = Source::Flag(match secret.or(of_issuer) {
            Some(name) => format!("--set {name}=..."),
            None => format!("--set {assignment}"),
        });
        match assignment.split_once('=') {
            Some((name, value)) => self.set(name.trim(), &Raw::Text(value.trim().to_owned()), source),
            None => self.problem(source, "expected KEY=VALUE".to_owned()),
        }
    }

    fn file(&mut self, path: &str, text: &str) {
        let (table, errors) = DeTable::parse_recoverable(text);
        let at = |offset: usize| Source::File { path: path.to_owned(), line: line_of(text, offset) };
        for error in errors {
            let offset = error.span().map_or(0, |span| span.start);
            self.problem(at(offset), error.message().to_owned() + &pasted_hint(text, &error));
        }
        self.table("", table.get_ref(), &at);
    }

    fn table(&mut self, prefix: &str, table: &DeTable<'_>, at: &dyn Fn(usize) -> Source) {
        let mut rows: Vec<_> = table.iter().collect();
        rows.sort_by_key(|(key, _)| key.span().start);
        for (key, value) in rows {
            let name = format!("{prefix}{}", key.get_ref());
            let source = at(key.span().start);
            match value.get_ref() {
                DeValue::Table(inner) if is_section(&name) => self.table(&format!("{name}."), inner, at),
                DeValue::Table(_) => self.problem(source, unknown(&name)),
                _ => match raw(value) {
                    Some(raw) => self.set(&name, &raw, source),
                    None => self.problem(
                        source,
                        format!("{name}: expected a string, a number, true, false or a list of these"),
                    ),
                },
            }
        }
    }
}

/// Names the likely cause of a syntax error in text that was pasted from a web page or a word processor; else empty.
pub fn pasted_hint(text: &str, error: &toml::de::Error) -> String {
    let line = error.span().and_then(|span| text.lines().nth(line_of(text, span.start) - 1)).unwrap_or_default();
    let odd = line.chars().find_map(|character| match character {
        '\u{a0}' | '\u{202f}' => Some("a no-break space"),
        '\u{200b}' | '\u{feff}' => Some("an invisible character"),
        '\u{2018}'..='\u{201e}' => Some("typographic quotes"),
        '`' => Some("backticks"),
        _ => None,
    });
    odd.map(|what| format!(" (the line has {what})")).unwrap_or_default()
}

fn unknown(name: &str) -> String {
    match keys::nearest(name) {
        Some(near) => format!("unknown setting \"{name}\"; did you mean \"{near}\"?"),
        None => format!("unknown setting \"{name}\"; `flotilla server --print-config` lists all settings"),
    }
}

fn is_section(name: &str) -> bool {
    name == "oauth"
        || name.starts_with("oauth.")
        || KEYS.iter().any(|key| key.name.strip_prefix(name).is_some_and(|rest| rest.starts_with('.')))
}

fn raw(value: &Spanned<DeValue<'_>>) -> Option<Raw> {
    match value.get_ref() {
        DeValue::Array(items) => items.iter().map(scalar).collect::<Option<Vec<_>>>().map(Raw::List),
        _ => scalar(value).map(Raw::Text),
    }
}

fn scalar(value: &Spanned<DeValue<'_>>) -> Option<String> {
    match value.get_ref() {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Float(number) => Some(number.to_string()),
        DeValue::Boolean(switch) => Some(switch.to_string()),
        DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => None,
    }
}

fn line_of(text: &str, offset: usize) -> usize {
    1 + text.as_bytes().iter().take(offset).filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests;
