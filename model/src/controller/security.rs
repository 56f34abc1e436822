//! Who may connect and do what: the users, their rules, the cluster's certificate authority, and the switches.
//! Invariants: a cluster without any of them is open, as before storage level 4; `changes` rises with every change.
//! Never computes a hash or a key: the proposer does, so no password is ever in the log.

mod acl;
mod change;
mod grant;
mod permission;
mod rules;
mod section;
#[cfg(test)]
mod tests;
mod user;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::named::is_default;
pub use acl::{ANY, Acl, Asker, USER_TYPE};
pub use change::{Presence, SecurityChange, Update, UserChange};
pub use grant::{Grant, GrantPlace};
pub use permission::{CLUSTER_NAME, DEFAULT_EXCHANGE, Kind, Operation, Permission, Resource};
pub use rules::Rules;
pub(super) use section::{drop_grants_in, secure};
pub use user::{Algorithm, Nkey, Password, Role, SaltedHash, ScramKeys, TokenBinding, User, check_user_name};

/// The section of the image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Security {
    /// How many changes were made.
    pub changes: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub switches: Switches,
    #[serde(default, skip_serializing_if = "is_default")]
    pub users: BTreeMap<String, Arc<User>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rules: Rules,
    /// Signs the certificates of the nodes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub authority: Option<Authority>,
    /// Takes the place of `authority` once the clients trust it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub next_authority: Option<Authority>,
}

impl Security {
    pub fn user_bound_to(&self, binding: &TokenBinding) -> Option<(&String, &Arc<User>)> {
        self.users.iter().find(|(_, user)| user.binding.as_ref() == Some(binding))
    }

    pub fn user_with_nkey(&self, key: &str) -> Option<(&String, &Arc<User>)> {
        self.users.iter().find(|(_, user)| user.nkey.as_ref().is_some_and(|nkey| nkey.key == key))
    }
}

/// What the cluster requires of its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switches {
    #[serde(default, skip_serializing_if = "is_default")]
    pub tls_required: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub login_required: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub authorization: Authorization,
    /// A closed cluster also rejects what lacks only a strict permission (ADR 021). Storage level 5.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_strict: bool,
}

/// What becomes of a request that no rule allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Authorization {
    /// It is served.
    #[default]
    Open,
    /// It is served, and listed.
    Watch,
    /// It is rejected.
    Closed,
}

impl Authorization {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Watch => "watch",
            Self::Closed => "closed",
        }
    }
}

impl Switches {
    /// Closing leaves `login_required` as it is, so that one command goes all the way back.
    pub fn requires_login(self) -> bool {
        self.login_required || self.authorization == Authorization::Closed
    }

    /// Whether the cluster is closed, and yet serves what lacks only a strict permission.
    pub fn is_lenient(self) -> bool {
        self.authorization == Authorization::Closed && !self.is_strict
    }
}

/// A certificate authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// The common name in its certificate.
    pub name: String,
    /// In PEM, like the key.
    pub certificate: String,
    pub key: Secret,
}

/// A key as text, which `Debug` never shows.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(...)")
    }
}
