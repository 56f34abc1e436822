//! The metadata for authentication and authorization: users, permissions, the cluster's certificate authority (CA), and
//! the *switches* that require TLS, authentication and authorization.
//!
//! All protocols share one set of users. Two lists hold their permissions: Kafka's ACLs, and *grants*, which are
//! RabbitMQ's permissions per virtual host. The controller stores this state, and each node checks requests against its
//! own image. The proposer computes all hashes and keys, so the Raft log never contains a password.
//!
//! Invariants: with the default state, the cluster serves every client. `Security::changes` increases with each change.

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

/// The security state of the cluster, which is one section of the image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Security {
    /// The number of security changes so far.
    pub changes: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub switches: Switches,
    #[serde(default, skip_serializing_if = "is_default")]
    pub users: BTreeMap<String, Arc<User>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rules: Rules,
    /// The CA that signs the nodes' certificates.
    #[serde(default, skip_serializing_if = "is_default")]
    pub authority: Option<Authority>,
    /// During a rotation, the CA that replaces `authority` once the clients trust it.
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
    /// Whether the authorization mode `Closed` also enforces the *strict* permissions: the additional checks, such as
    /// those for streams, that release 0.2.0 does not make (ADR 021). Requires storage level 5 (`storage.version`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_strict: bool,
}

/// The authorization mode, which decides what happens to a request that no ACL or grant allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Authorization {
    /// A request that no ACL or grant allows is served anyway.
    #[default]
    Open,
    /// A request that no ACL or grant allows is served, and the missing permission is recorded for the operator.
    Watch,
    /// A request that no ACL or grant allows is rejected.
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
    /// Whether clients must authenticate. The mode `Closed` implies this without setting `login_required`, so that one
    /// command can undo the change of mode completely.
    pub fn requires_login(self) -> bool {
        self.login_required || self.authorization == Authorization::Closed
    }

    /// Whether authorization is enforced, but without the additional checks that `is_strict` turns on.
    pub fn is_lenient(self) -> bool {
        self.authorization == Authorization::Closed && !self.is_strict
    }
}

/// The cluster's certificate authority (CA), with its certificate and private key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// The common name in the CA's certificate.
    pub name: String,
    /// The CA's certificate. Both the certificate and the key are in PEM format.
    pub certificate: String,
    pub key: Secret,
}

/// A secret key as text. Its `Debug` output hides the key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(...)")
    }
}
