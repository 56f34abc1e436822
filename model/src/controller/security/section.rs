//! The place of [`Security`] in the image and in its snapshot.

use std::sync::Arc;

use super::{Security, SecurityChange};
use crate::controller::{Error, Image, Snapshot};

impl Image {
    pub fn security(&self) -> &Arc<Security> {
        &self.settings.sections.security
    }

    pub(in crate::controller) fn secure(&mut self, changes: Vec<SecurityChange>) -> Vec<Result<(), Error>> {
        let sections = Arc::make_mut(&mut Arc::make_mut(&mut self.settings).sections);
        let security = Arc::make_mut(&mut sections.security);
        changes.into_iter().map(|change| security.apply(change)).collect()
    }

    /// The same cluster, open and without a secret, for a backup that no administrator has asked for.
    pub fn without_security(&self) -> Snapshot {
        let mut snapshot = self.snapshot();
        *snapshot.security_mut() = Security::default();
        snapshot
    }
}

impl Snapshot {
    pub fn security_mut(&mut self) -> &mut Security {
        Arc::make_mut(&mut Arc::make_mut(&mut self.settings.sections).security)
    }
}
