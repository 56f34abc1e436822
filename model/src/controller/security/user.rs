//! A user: its tags, which give it roles, what is kept of its password, and its other ways to log in.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Secret;
use crate::controller::{Code, Error};
use crate::limits::NAME_BYTES_MAX;
use crate::named::is_default;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The number of the change that created or last disconnected the user. A login holds for one id.
    pub id: u64,
    /// RabbitMQ's tags, and `operator`, in the order given. Unknown ones are kept, and mean nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub password: Password,
    /// Storage level 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub binding: Option<TokenBinding>,
    /// Storage level 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub nkey: Option<Nkey>,
}

/// Selects the OAuth tokens that prove a user. No two users have the same binding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenBinding {
    /// The issuer's URL, so that giving its name to another issuer does not hand over the user.
    pub issuer: String,
    pub claim: String,
    /// The value of the claim.
    pub subject: String,
}

/// The public key with which a NATS client proves a user. No two users have the same key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nkey {
    pub key: String,
    /// The virtual host of the connections that log in with the key.
    pub vhost: String,
}

/// What a user may do on the admin port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Uses RabbitMQ's `/api`.
    Management,
    /// Also sets policies there.
    Policymaker,
    /// Sees all names and figures.
    Viewer,
    /// Also changes the cluster.
    Operator,
    /// Also changes security.
    Admin,
}

impl Role {
    /// From the strongest.
    const ALL: [Self; 5] = [Self::Admin, Self::Operator, Self::Viewer, Self::Policymaker, Self::Management];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Management => "management",
            Self::Policymaker => "policymaker",
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }

    /// The tag that gives this role.
    pub const fn tag(self) -> &'static str {
        match self {
            Self::Viewer => "monitoring",
            Self::Admin => "administrator",
            Self::Management | Self::Policymaker | Self::Operator => self.name(),
        }
    }

    fn includes(self, other: Self) -> bool {
        match self {
            Self::Admin => true,
            Self::Operator => other != Self::Admin,
            Self::Viewer | Self::Policymaker | Self::Management => other == self || other == Self::Management,
        }
    }
}

impl User {
    /// The roles that the user's tags name, from the strongest.
    pub fn roles(&self) -> impl Iterator<Item = Role> {
        Role::ALL.into_iter().filter(|role| self.has_tag(role.tag()))
    }

    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }

    pub fn has(&self, role: Role) -> bool {
        self.roles().any(|own| own.includes(role))
    }
}

/// Empty for a user who logs in only by certificate, token or nkey.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Password {
    #[serde(default, skip_serializing_if = "is_default")]
    pub scram: BTreeMap<Algorithm, ScramKeys>,
    /// All keys were made from one password, so none of them may outlive a change of another.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_one: bool,
    /// Taken over from RabbitMQ. It checks a password, and cannot serve SCRAM.
    #[serde(default, skip_serializing_if = "is_default")]
    pub imported: Option<SaltedHash>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Algorithm {
    Sha256,
    Sha512,
}

impl Algorithm {
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The name of its SASL mechanism.
    pub const fn mechanism(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }
}

/// The keys of RFC 5802, in base64.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramKeys {
    pub iterations: u32,
    pub salt: String,
    pub stored: Secret,
    pub server: Secret,
}

/// RabbitMQ's `password_hash`: base64 of a salt of four bytes and the hash of salt and password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SaltedHash {
    pub algorithm: Algorithm,
    pub hash: Secret,
}

/// Checks that every door and every rule can carry `name`, and that none reads it as something else.
///
/// # Errors
/// `UnacceptableCredential`, with the rule.
pub fn check_user_name(name: &str) -> Result<(), Error> {
    let has_bad_letter = name.chars().any(|letter| letter.is_control() || letter == ':');
    if name.is_empty() || name.len() > NAME_BYTES_MAX || has_bad_letter || matches!(name, "*" | "ANONYMOUS") {
        let rule = format!(
            "a user name must have 1 to {NAME_BYTES_MAX} bytes without control characters or ':', and \
             must not be * or ANONYMOUS"
        );
        return Err(Error::new(Code::UnacceptableCredential, rule));
    }
    Ok(())
}
