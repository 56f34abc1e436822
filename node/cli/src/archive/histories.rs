//! The choice between the histories of clusters that have written to one archive under the same cluster id.

use clap::Args;
use node_archive::{Archive, Branch, Conflict, Listing};
use node_tools::{output, terminal};

use super::place::in_flags;
use super::times::exact_time;

#[derive(Debug, Args)]
pub struct HistoryChoice {
    /// Use only this history, needed if a copy of the cluster has written to the same archive. `flotilla archive ls`
    /// shows the ids
    #[arg(long, value_name = "ID")]
    history: Option<String>,
}

impl HistoryChoice {
    /// Reduces `listing` to the selected history. If none is selected, returns the archive's conflict.
    pub async fn apply(&self, archive: &Archive, listing: &mut Listing) -> anyhow::Result<Option<Conflict>> {
        if let Some(id) = &self.history {
            listing.select_history(id)?;
            return Ok(None);
        }

        let comparison = Box::pin(archive.compare_histories(listing)).await.map_err(in_flags)?;
        if comparison.is_incomplete {
            output::note(
                "some recovery points were not checked for conflicting histories: reading them requires their \
                 encryption key (--key-file) or a newer Flotilla version",
            );
        }
        Ok(comparison.conflict)
    }
}

/// Explains the conflict, and lists the choices.
pub fn describe(listing: &Listing, conflict: Conflict) -> String {
    let row = |history: &Branch<'_>| {
        [
            history.id(),
            history.first().generation.number.to_string(),
            exact_time(history.first()),
            exact_time(history.last()),
        ]
    };
    let rows: Vec<_> = listing.histories(conflict).iter().map(row).collect();
    let table = terminal::table(["HISTORY", "GENERATION", "FROM", "TO"], &rows, &["GENERATION"]);
    format!(
        "the archive has conflicting histories, probably because two clusters with the same id have written to it\n\
         {table}choose one with --history ID; a running cluster's history ends at the last point that \
         `flotilla archive status` shows"
    )
}
