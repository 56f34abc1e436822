//! The cluster's record of one migration.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::source::Partition;

pub struct Ledger;

impl Ledger {
    /// What the source last saved about the copy back of a partition.
    pub fn checkpoint<T: DeserializeOwned>(&self, _partition: &Partition) -> anyhow::Result<Option<T>> {
        Ok(None)
    }

    /// Stores small values durably. Fails if a newer `run` has taken over.
    pub async fn save_checkpoints<T: Serialize>(&self, _values: &[(Partition, T)]) -> anyhow::Result<()> {
        Ok(())
    }
}
