//! A user, with the tags that determine the user's roles, and the credentials with which the user authenticates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Secret;
use crate::controller::{Code, Error};
use crate::limits::NAME_BYTES_MAX;
use crate::named::is_default;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// A login is valid only while the user keeps this id. The id is the number of the security change that created or
    /// disconnected the user, or that revoked a token binding or an nkey.
    pub id: u64,
    /// The user's tags, in the order given: RabbitMQ's tags, and Flotilla's `operator`. Unknown tags are stored, but
    /// have no effect.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub password: Password,
    /// Selects the OAuth tokens that authenticate as this user. Requires storage level 6 (`storage.version`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub binding: Option<TokenBinding>,
    /// The public key with which a NATS client authenticates as this user. Requires storage level 6
    /// (`storage.version`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub nkey: Option<Nkey>,
}

/// Selects the OAuth tokens that authenticate as a user. No two users have the same binding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenBinding {
    /// The URL of the token issuer. The binding does not use the issuer's name from the config, because reassigning
    /// that name would hand the user to another issuer.
    pub issuer: String,
    pub claim: String,
    /// The value that the token's claim named `claim` must have.
    pub subject: String,
}

/// The public key with which a NATS client authenticates as a user. No two users have the same key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nkey {
    pub key: String,
    /// The virtual host of the connections that log in with the key.
    pub vhost: String,
}

/// What a user may do on the admin port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The user may use RabbitMQ's management API.
    Management,
    /// The user may use RabbitMQ's management API, and set policies through it.
    Policymaker,
    /// The user may see all resources and their statistics.
    Viewer,
    /// The user may do everything except change the security settings.
    Operator,
    /// The user may do everything, including changes to the security settings.
    Admin,
}

impl Role {
    /// All roles, the most privileged first.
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
    /// The roles that the user's tags grant, the most privileged first.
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

/// The hashes of a user's password. They are empty for a user who logs in only by certificate, token or nkey.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Password {
    #[serde(default, skip_serializing_if = "is_default")]
    pub scram: BTreeMap<Algorithm, ScramKeys>,
    /// Whether all SCRAM keys derive from one password. If so, setting the keys of one mechanism removes the others.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_one: bool,
    /// A hash imported from RabbitMQ. It can verify a plain password, but cannot be used for SCRAM.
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

    /// The name of the SASL mechanism that uses this algorithm.
    pub const fn mechanism(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }
}

/// A user's SCRAM credential (RFC 5802), with the salt and the keys in base64.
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

/// Checks that every protocol and every ACL can represent the user name, and that the name has no special meaning.
///
/// # Errors
/// `UnacceptableCredential`, with a message that states the rule.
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
