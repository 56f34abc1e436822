//! The place of [`Security`] in the image and in its snapshot.

use std::sync::Arc;

use super::{Grant, Security, SecurityChange};
use crate::controller::quotas::QuotaEntity;
use crate::controller::{Code, Error, Image, Snapshot};

impl Image {
    pub fn security(&self) -> &Arc<Security> {
        &self.settings.sections.security
    }

    pub(in crate::controller) fn secure(&mut self, changes: Vec<SecurityChange>) -> Vec<Result<(), Error>> {
        let apply = |change: SecurityChange| match change {
            SecurityChange::PutGrant(Grant { place, .. }) if self.topology.vhost(&place.vhost).is_none() => {
                Err(Error::new(Code::ResourceNotFound, format!("there is no virtual host '{}'", place.vhost)))
            }
            SecurityChange::RemoveUser(ref name) | SecurityChange::SetKeys { ref name, keys: None, .. } => {
                let name = name.clone();
                self.security_mut().apply(change)?;
                if !self.security().users.contains_key(&name) {
                    self.drop_limits_of(QuotaEntity::of_user(&name));
                }
                Ok(())
            }
            change => self.security_mut().apply(change),
        };
        changes.into_iter().map(apply).collect()
    }

    /// Grants end with their virtual host, so that a later one of the same name begins without any.
    pub(in crate::controller) fn drop_grants_in(&mut self, vhost: &str) {
        if self.security().rules.grants().iter().any(|grant| grant.place.vhost == vhost) {
            let security = self.security_mut();
            security.rules.remove_grants(|place| place.vhost == vhost);
            security.changes += 1;
        }
    }

    fn security_mut(&mut self) -> &mut Security {
        Arc::make_mut(&mut Arc::make_mut(&mut Arc::make_mut(&mut self.settings).sections).security)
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
