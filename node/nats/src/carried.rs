//! The acknowledgements that travel with the first take of a pull, so that both need one commit.
//! Invariant: their own job sends them unless it hears of that commit, so no pull can lose them or hold them for long.
use std::time::Duration;

use model::stream::Receipt;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// A pull may wait for earlier requests, or for a slow client. Acknowledging twice does no harm.
const CARRY_TIMEOUT: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct Carried {
    pub receipts: Vec<Receipt>,
    committed: Option<oneshot::Sender<()>>,
}

/// Tells the acknowledgements' own job what has come of them.
pub struct CarriedCommit(oneshot::Receiver<()>);

impl Carried {
    pub fn new(receipts: Vec<Receipt>) -> (Self, CarriedCommit) {
        let (committed, commit) = oneshot::channel();
        (Self { receipts, committed: Some(committed) }, CarriedCommit(commit))
    }

    /// Returns whether anything was carried.
    pub fn note_committed(&mut self) -> bool {
        let Some(committed) = std::mem::take(self).committed else { return false };
        let _or_sent_again = committed.send(());
        true
    }
}

impl CarriedCommit {
    /// Whether the pull has got the acknowledgements committed in time.
    pub async fn wait(self) -> bool {
        matches!(timeout(CARRY_TIMEOUT, self.0).await, Ok(Ok(())))
    }
}
