//! Who asked which node to be let in, with what outcome, and since when each credential must or must not work.

use std::collections::BTreeMap;
use std::time::Duration;

use super::permissions::Permissions;
use crate::plan::Password;

/// What a caller shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Credential {
    /// A client without a login.
    Anonymous,
    Password(Password),
    /// A node that proves the secret which the cluster began with.
    OldSecret,
    /// A node that proves a secret which the cluster never had.
    ForeignSecret,
}

/// The life of a credential.
#[derive(Clone, Debug, Default)]
pub struct Life {
    /// When the change that made the credential was confirmed.
    pub granted: Option<Duration>,
    /// When a change that ends the credential was first requested.
    pub doubted: Option<Duration>,
    /// A version of the image that has such a change, once one is confirmed.
    pub revoked: Option<u64>,
    /// Since when each node must reject the credential.
    pub void: BTreeMap<u32, Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Served,
    /// The node said that the name or the password is wrong, which clients take for final.
    Wrong,
    /// Any other rejection, or no answer.
    Unserved,
}

/// One connection.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    pub credential: Credential,
    pub node: u32,
    pub port: u16,
    pub from: Duration,
    pub until: Duration,
    pub outcome: Outcome,
}

#[derive(Default)]
pub struct Logins {
    pub lives: BTreeMap<Credential, Life>,
    pub attempts: Vec<Attempt>,
    /// What a user may do once it has logged in.
    pub permissions: Permissions,
}

impl Logins {
    pub fn life(&mut self, credential: Credential) -> &mut Life {
        self.lives.entry(credential).or_default()
    }

    /// Whether the attempt began when its node had to reject it.
    pub fn is_stranger(&self, attempt: &Attempt) -> bool {
        let void = self.lives.get(&attempt.credential).and_then(|life| life.void.get(&attempt.node));
        attempt.credential == Credential::ForeignSecret || void.is_some_and(|void| *void <= attempt.from)
    }

    /// Whether the credential was confirmed before the attempt, and nobody asked to end it until the attempt was over.
    pub fn is_user(&self, attempt: &Attempt) -> bool {
        self.lives.get(&attempt.credential).is_some_and(|life| {
            life.granted.is_some_and(|granted| granted <= attempt.from)
                && life.doubted.is_none_or(|doubted| doubted > attempt.until)
        })
    }
}
