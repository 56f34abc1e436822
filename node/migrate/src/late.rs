//! `--late`: gives the chosen side the records that only the other side has, and says which those are.

use std::fmt::Display;
use std::process::ExitCode;

use anyhow::Result;
use node_tools::output::{self, Format};
use serde::Serialize;
use serde_json::json;

use crate::session::Session;
use crate::source::{Moved, Side, Source};

/// Consecutive late records, by the offsets or entry ids of the side that has them.
#[derive(Serialize)]
pub struct LateRange {
    /// A partition, or a stream of Redis.
    log: String,
    first: String,
    last: String,
}

impl LateRange {
    pub fn new(log: impl Display, first: impl Display, last: impl Display) -> Self {
        Self { log: log.to_string(), first: first.to_string(), last: last.to_string() }
    }

    fn describe(&self, to: Side) -> String {
        let Self { log, first, last } = self;
        format!("the records {first} to {last} of {log} from {} to {}", to.other().in_words(), to.in_words())
    }

    pub fn announce(&self, to: Side) {
        output::note(format!("appending {}, out of order", self.describe(to)));
    }
}

/// The result of `--late --dry-run`.
pub fn print(ranges: &[LateRange], to: Side, format: Format) -> Result<ExitCode> {
    output::print(format, &json!({"side": to, "late": ranges}), |_| match ranges {
        [] => "there are no late records\n".to_owned(),
        ranges => ranges.iter().map(|range| format!("would append {}\n", range.describe(to))).collect(),
    })?;
    Ok(ExitCode::SUCCESS)
}

/// All partitions of the session's plan.
pub async fn partitions<S: Source>(session: &Session<'_, S>) -> Result<Vec<Moved>> {
    let partitions = session.plan.partitions(|_| true);
    let statuses = session.statuses(&partitions).await?;
    partitions.iter().map(|partition| session.moved(partition, statuses.get(partition))).collect()
}

pub async fn find<S: Source>(session: &Session<'_, S>, to: Side, moved: &[Moved]) -> Result<Vec<LateRange>> {
    let mut late = Vec::new();
    for moved in moved {
        let ranges = Box::pin(session.source.late_ranges(session.ledger, to, moved)).await?;
        late.extend(ranges.iter().map(|range| LateRange::new(&moved.partition, range.start, range.end - 1)));
    }
    Ok(late)
}

pub async fn append<S: Source>(session: &Session<'_, S>, to: Side, moved: &[Moved]) -> Result<()> {
    for moved in moved {
        let count = Box::pin(session.source.append_late(session.ledger, to, moved)).await?;
        if count > 0 {
            let records = output::counted(count, "late record");
            output::note(format!("appended {records} to {} in {}", moved.partition, to.in_words()));
        }
    }
    Ok(())
}
