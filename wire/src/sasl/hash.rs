//! The arithmetic of SCRAM: a password is salted, and the salted password gives the keys that a server stores.

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256, Sha512};
use subtle::ConstantTimeEq;

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    Sha256,
    Sha512,
}

impl Hash {
    /// The length of a digest, and so of every key.
    #[must_use]
    pub const fn bytes(self) -> usize {
        match self {
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }

    #[must_use]
    pub fn digest(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(bytes).to_vec(),
            Self::Sha512 => Sha512::digest(bytes).to_vec(),
        }
    }

    #[must_use]
    pub fn hmac(self, key: &[u8], bytes: &[u8]) -> Vec<u8> {
        Keyed::new(self, key).sign(bytes)
    }
}

/// HMAC with its key already mixed in, which halves the work of each round.
enum Keyed {
    Sha256(Hmac<Sha256>),
    Sha512(Box<Hmac<Sha512>>),
}

impl Keyed {
    fn new(hash: Hash, key: &[u8]) -> Self {
        let keyed = match hash {
            Hash::Sha256 => Hmac::new_from_slice(key).map(Self::Sha256),
            Hash::Sha512 => Hmac::new_from_slice(key).map(|mac| Self::Sha512(Box::new(mac))),
        };
        keyed.unwrap_or_else(|_| unreachable!("HMAC takes a key of any length"))
    }

    fn sign(&self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256(mac) => mac.clone().chain_update(bytes).finalize().into_bytes().to_vec(),
            Self::Sha512(mac) => mac.clone().chain_update(bytes).finalize().into_bytes().to_vec(),
        }
    }
}

/// PBKDF2 in steps, so that the caller can let other work run between them.
pub struct Salting {
    password: Keyed,
    last: Vec<u8>,
    salted: Vec<u8>,
    rounds_left: u32,
}

impl Salting {
    #[must_use]
    pub fn new(hash: Hash, password: &[u8], salt: &[u8], iterations: u32) -> Self {
        let password = Keyed::new(hash, password);
        let first = password.sign(&[salt, &1_u32.to_be_bytes()].concat());
        Self { password, last: first.clone(), salted: first, rounds_left: iterations.saturating_sub(1) }
    }

    /// Runs up to `rounds` rounds. Tells whether more are left.
    pub fn advance(&mut self, rounds: u32) -> bool {
        let rounds = rounds.min(self.rounds_left);
        for _ in 0..rounds {
            self.last = self.password.sign(&self.last);
            xor(&mut self.salted, &self.last);
        }
        self.rounds_left -= rounds;
        self.rounds_left > 0
    }

    /// Runs the remaining rounds, and returns the salted password.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.advance(u32::MAX);
        self.salted
    }
}

/// What a server keeps of a password: enough to check a login, too little to make one.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys {
    pub stored: Vec<u8>,
    pub server: Vec<u8>,
}

impl Keys {
    #[must_use]
    pub fn of(hash: Hash, salted_password: &[u8]) -> Self {
        let stored = hash.digest(&client_key(hash, salted_password));
        Self { stored, server: hash.hmac(salted_password, b"Server Key") }
    }
}

pub(super) fn client_key(hash: Hash, salted_password: &[u8]) -> Vec<u8> {
    hash.hmac(salted_password, b"Client Key")
}

pub(super) fn xor(bytes: &mut [u8], with: &[u8]) {
    for (byte, other) in bytes.iter_mut().zip(with) {
        *byte ^= other;
    }
}

/// Compares in a time that does not tell where the two differ.
pub(super) fn is_same(one: &[u8], other: &[u8]) -> bool {
    one.ct_eq(other).into()
}
