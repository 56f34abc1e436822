//! Gives the logs that are led here the rules of storage level 5, once the cluster has that level (ADR 027).
//! Invariant: from then on, a stream's commands and the messages from gateways follow the upgrade in their log.
use model::level::Level;
use model::stream::Command;

use super::ServedLog;
use crate::delivery::proposals::Result;

impl ServedLog {
    /// Whether the log's next entry of commands must begin with the upgrade.
    pub(crate) fn lacks_upgrade(&self) -> bool {
        self.machine(|machine| machine.stream().is_upgraded()) == Ok(false)
            && self.context.image.borrow().require(Level::V5).is_ok()
    }

    /// Whether the log needs an entry for its upgrade alone. The log of a plain queue or topic needs none.
    pub(crate) fn awaits_upgrade(&self) -> bool {
        let is_in_use = self.machine(|machine| machine.stream().has_head() || machine.stream().cursor_count() > 0);
        is_in_use == Ok(true) && self.lacks_upgrade()
    }

    /// Whether the log needs an entry that no client may send: for its upgrade, or for the rest of a large deletion.
    pub(crate) fn needs_entry(&self) -> bool {
        self.awaits_upgrade() || self.machine(|machine| machine.stream().has_leftovers()) == Ok(true)
    }

    /// Any entry does a part of a large deletion, and the upgrade is the one that may be repeated.
    pub(crate) async fn commit_upkeep(&self) -> Result<()> {
        while self.needs_entry() {
            self.proposals.run(Command::Upgrade).await?;
        }
        Ok(())
    }
}
