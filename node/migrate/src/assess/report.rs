//! The report of a dry run, as text and as JSON. Invariants: every item that does not fit has a remedy, an object with
//! any other verdict is not listed as fitting, and the exit code is 1 exactly if an item blocks.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::process::ExitCode;

use model::limits::TOPICS_MAX;
use node_base::config::Limits;
use node_tools::output::{self, Format, escape};
use serde::Serialize;
use serde_json::json;

use super::sets::MovingSets;
use super::sizing::{Estimate, Usage};
use crate::clash::Clash;
use crate::source::Log;

/// The text shortens longer lists of objects that fit. The JSON is complete.
const FITTING_NAMES_SHOWN: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Blocks,
    Unknown,
    Changes,
    Fits,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Item {
    verdict: Verdict,
    kind: String,
    reason: Option<String>,
    remedy: Option<String>,
    name: String,
}

/// What the source has, as far as it can clash with the cluster.
#[derive(Debug, Default)]
pub struct Found {
    /// Empty if the protocol has no id for the source cluster.
    pub identity: String,
    /// The selected logs.
    pub logs: Vec<Log>,
    /// Kafka's groups that read those logs.
    pub groups: BTreeSet<String>,
}

/// An item names its object by a kind, such as `topic`, and a name. Its reason and its remedy are full sentences. The
/// text lists objects of the same kind, reason and remedy together, so those should not repeat the name.
#[derive(Debug, Default)]
pub struct Report {
    source: String,
    items: BTreeSet<Item>,
    sets: MovingSets,
    /// Why the members of the sets move together.
    set_reasons: BTreeSet<&'static str>,
    pub usage: Usage,
    pub found: Found,
    clashes_checked: bool,
    /// A line that says in which cluster the clashes were checked, or why they were not.
    clash_check: String,
}

impl Report {
    /// `source` describes the broker, such as `Redis 8.0.2 at old:6379`.
    pub fn new(source: impl Display) -> Self {
        Self { source: source.to_string(), ..Self::default() }
    }

    /// The object works as it does at the source, unless it also gets another verdict.
    pub fn fits(&mut self, kind: &str, name: impl Display) {
        let name = name.to_string();
        self.items.insert(Item { verdict: Verdict::Fits, kind: kind.to_owned(), reason: None, remedy: None, name });
    }

    /// The object can move, but behaves differently or needs a manual step.
    pub fn changes(&mut self, kind: &str, name: impl Display, reason: impl Display, remedy: impl Display) {
        self.add(Verdict::Changes, kind, &name, &reason, &remedy);
    }

    /// The object cannot move as it is.
    pub fn blocks(&mut self, kind: &str, name: impl Display, reason: impl Display, remedy: impl Display) {
        self.add(Verdict::Blocks, kind, &name, &reason, &remedy);
    }

    /// The dry run could not see the object.
    pub fn unknown(&mut self, kind: &str, name: impl Display, reason: impl Display, remedy: impl Display) {
        self.add(Verdict::Unknown, kind, &name, &reason, &remedy);
    }

    pub fn clashes(&mut self, kind: &str, name: &str, clash: &Clash) {
        self.blocks(kind, name, format!("Name clash: {}", clash.reason), clash.remedy);
    }

    pub fn renames(&mut self, kind: &str, name: &str, new: &str) {
        self.changes(kind, name, format!("It gets the name {new} in Flotilla."), "Give its clients the new name.");
    }

    /// Records whether the names were compared with those of the cluster at `admin`.
    pub fn end_clash_check(&mut self, admin: &str, outcome: anyhow::Result<()>) {
        self.clashes_checked = outcome.is_ok();
        self.clash_check = match outcome {
            Ok(()) => format!("The names were compared with those of the cluster at {admin}."),
            Err(error) => format!(
                "No clashes were checked, because no cluster could be read: {} To check them, use --admin and a login.",
                sentence(&error)
            ),
        };
    }

    /// The members, such as `stream orders`, must move in one cutover. Sets with a common member are merged.
    pub fn together(&mut self, members: impl IntoIterator<Item = String>, reason: &'static str) {
        self.sets.join(&Vec::from_iter(members));
        self.set_reasons.insert(reason);
    }

    /// Prints the report and returns the exit code. `copy_rate` is the limit of the copy in bytes per second.
    pub fn print(mut self, format: Format, copy_rate: Option<u64>) -> anyhow::Result<ExitCode> {
        self.check_limits();
        let estimate = Estimate::new(&self.usage, copy_rate);
        let json = json!({
            "source": self.source,
            "items": self.listed(),
            "clashes_checked": self.clashes_checked,
            "clash_check": self.clash_check,
            "move_together": self.sets.list(),
            "usage": self.usage,
            "estimate": estimate,
        });
        output::print(format, &json, |_| self.text(&estimate))?;
        let is_blocked = self.items.iter().any(|item| item.verdict == Verdict::Blocks);
        Ok(if is_blocked { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }

    fn add(&mut self, verdict: Verdict, kind: &str, name: &dyn Display, reason: &dyn Display, remedy: &dyn Display) {
        let reason = Some(sentence(reason));
        let remedy = Some(sentence(remedy));
        self.items.insert(Item { verdict, kind: kind.to_owned(), reason, remedy, name: name.to_string() });
    }

    fn check_limits(&mut self) {
        let Usage { logs, partitions, .. } = self.usage;
        if logs > TOPICS_MAX as u64 {
            let reason = format!("The source has {logs} topics, queues or streams. A cluster can have {TOPICS_MAX}.");
            self.blocks("limit", "logs", reason, "Delete unused ones, or divide them among clusters with --only.");
        }
        let allowed = Limits::default().partitions_max;
        if partitions > allowed as u64 {
            let reason = format!("The source needs {partitions} partitions. A node holds {allowed} by default.");
            self.changes("limit", "partitions", reason, "Raise limits.partitions_max, or use more than three nodes.");
        }
    }

    /// Omits the verdict "fits", which sorts last, for an object that has another verdict.
    fn listed(&self) -> Vec<&Item> {
        let mut seen = BTreeSet::new();
        self.items.iter().filter(|&it| seen.insert((&it.kind, &it.name)) || it.verdict != Verdict::Fits).collect()
    }

    fn text(&self, estimate: &Estimate) -> String {
        let items = self.listed();
        let mut text = format!("Dry run of {}\n{}\n", escape::line(&self.source), escape::line(&self.clash_check));
        for section in items.chunk_by(|one, next| one.verdict == next.verdict) {
            text += &format!("\n{:?}\n", section[0].verdict);
            let are_alike = |a: &&Item, b: &&Item| a.kind == b.kind && a.reason == b.reason && a.remedy == b.remedy;
            text.extend(section.chunk_by(are_alike).map(paragraph));
        }

        if !self.set_reasons.is_empty() {
            text += "\nMove together\n";
            text.extend(self.set_reasons.iter().map(|reason| format!("  {reason}\n")));
        }
        for set in self.sets.list() {
            text += &format!("    {}\n", Vec::from_iter(set.iter().map(escape::line)).join(", "));
        }

        let count = |verdict| format!("{verdict:?}: {}", items.iter().filter(|item| item.verdict == verdict).count());
        let counts = [Verdict::Blocks, Verdict::Unknown, Verdict::Changes, Verdict::Fits].map(count);
        format!("{text}\n{}\n{}\n", estimate.text(&self.usage), counts.join(". "))
    }
}

/// Describes items that differ only in their names.
fn paragraph(items: &[&Item]) -> String {
    let Item { verdict, kind, reason, remedy, .. } = items[0];
    let shown = if *verdict == Verdict::Fits { FITTING_NAMES_SHOWN } else { items.len() };
    let mut names: Vec<String> = items.iter().take(shown).map(|item| escape::line(&item.name)).collect();
    if items.len() > shown {
        names.push(format!("and {} more", items.len() - shown));
    }

    let mut text = format!("  {kind}: {}\n", names.join(", "));
    if let (Some(reason), Some(remedy)) = (reason, remedy) {
        text += &format!("    {}\n    Remedy: {}\n", escape::line(reason), escape::line(remedy));
    }
    text
}

/// A text may end with a server's error, which has no period.
fn sentence(text: &dyn Display) -> String {
    format!("{}.", format!("{text:#}").trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_with_a_finding_does_not_fit_and_equal_findings_are_printed_once() {
        let mut report = Report::new("Kafka");
        for name in ["a", "b", "c"] {
            report.fits("topic", name);
        }
        report.blocks("topic", "b", "Too large", "Split it.");
        report.blocks("topic", "a", "Too large.", "Split it.");

        let text = report.text(&Estimate::new(&report.usage, None));
        assert!(text.contains("Blocks\n  topic: a, b\n    Too large.\n    Remedy: Split it.\n\nFits\n  topic: c\n"));
        assert!(text.ends_with("Blocks: 2. Unknown: 0. Changes: 0. Fits: 1\n"), "{text}");
    }
}
