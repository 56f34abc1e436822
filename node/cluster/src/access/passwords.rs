//! Makes what the cluster keeps of a password, and checks a password against it.
//! Invariant: salting never holds a worker thread for more than `ROUNDS_AT_ONCE` rounds, and checks run one at a time.
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use model::controller::security::{Algorithm, Password, SaltedHash, ScramKeys, Secret};
use model::controller::{Code, Error};
use model::limits::USERS_MAX;
use parking_lot::Mutex;
use rand::RngExt;
use rand::distr::Alphanumeric;
use subtle::ConstantTimeEq;
use wire::sasl::scram::ITERATIONS;
use wire::sasl::{Hash, Keys, Salting};

const ROUNDS_AT_ONCE: u32 = 256;
pub(super) const SALT_BYTES: usize = 16;
/// RabbitMQ's salt, in front of its hash.
const IMPORTED_SALT_BYTES: usize = 4;
/// Fits into the few bytes that a client may send before it has logged in.
const PASSWORD_BYTES_MAX: usize = 1_024;

/// Letters and digits that nobody guesses, and that need no quoting in a shell or a URL.
pub fn generate() -> String {
    rand::rng().sample_iter(Alphanumeric).take(32).map(char::from).collect()
}

/// The keys of a password for every mechanism.
///
/// # Errors
/// At least one protocol cannot transmit the password.
pub async fn keys_of(password: &str) -> Result<Password, Error> {
    if password.is_empty() || password.len() > PASSWORD_BYTES_MAX || password.contains('\0') {
        return Err(unacceptable(format!(
            "a password must be 1 to {PASSWORD_BYTES_MAX} bytes long and must not contain a NUL byte"
        )));
    }

    let mut scram = BTreeMap::new();
    for algorithm in Algorithm::ALL {
        let salt: [u8; SALT_BYTES] = rand::random();
        let iterations = *ITERATIONS.start();
        let salted = salted(hash_of(algorithm), password.as_bytes(), &salt, iterations).await;
        scram.insert(algorithm, scram_keys(algorithm, iterations, &salt, &salted)?);
    }
    Ok(Password { scram, is_one: true, imported: None })
}

/// The keys of a password that a client has salted itself.
///
/// # Errors
/// The iterations, the salt or the length is not allowed.
pub fn scram_keys(algorithm: Algorithm, iterations: u32, salt: &[u8], salted: &[u8]) -> Result<ScramKeys, Error> {
    let hash = hash_of(algorithm);
    if !ITERATIONS.contains(&iterations) {
        return Err(unacceptable(format!("iterations must be from {} to {}", ITERATIONS.start(), ITERATIONS.end())));
    }
    if salt.is_empty() || salted.len() != hash.bytes() {
        return Err(unacceptable(format!(
            "the salt must not be empty, and the salted password must be {} bytes long",
            hash.bytes()
        )));
    }

    let Keys { stored, server } = Keys::of(hash, salted);
    let (stored, server) = (Secret(STANDARD.encode(stored)), Secret(STANDARD.encode(server)));
    Ok(ScramKeys { iterations, salt: STANDARD.encode(salt), stored, server })
}

/// A `password_hash` of RabbitMQ.
///
/// # Errors
/// The text is no hash of that algorithm.
pub fn imported(algorithm: Algorithm, hash: String) -> Result<Password, Error> {
    let bytes = IMPORTED_SALT_BYTES + hash_of(algorithm).bytes();
    if decode(&hash).len() != bytes {
        return Err(unacceptable(format!(
            "with this hashing_algorithm, password_hash must be {bytes} bytes in base64"
        )));
    }
    Ok(Password { imported: Some(SaltedHash { algorithm, hash: Secret(hash) }), ..Password::default() })
}

fn unacceptable(why: String) -> Error {
    Error::new(Code::UnacceptableCredential, why)
}

pub(super) fn hash_of(algorithm: Algorithm) -> Hash {
    match algorithm {
        Algorithm::Sha256 => Hash::Sha256,
        Algorithm::Sha512 => Hash::Sha512,
    }
}

/// Empty for what is not base64, which then fits no password.
pub(super) fn decode(base64: &str) -> Vec<u8> {
    STANDARD.decode(base64).unwrap_or_default()
}

async fn salted(hash: Hash, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
    let mut salting = Salting::new(hash, password, salt, iterations);
    while salting.advance(ROUNDS_AT_ONCE) {
        tokio::task::yield_now().await;
    }
    salting.finish()
}

/// Checks passwords, and remembers the right ones: HTTP sends its password with every request.
pub(super) struct Checker {
    turn: tokio::sync::Mutex<()>,
    key: [u8; 32],
    /// By name, what was kept of the password at the check, and a keyed hash of the password that fitted.
    right: Mutex<BTreeMap<String, (Password, Vec<u8>)>>,
}

impl Checker {
    pub(super) fn new() -> Self {
        Self { turn: tokio::sync::Mutex::default(), key: rand::random(), right: Mutex::default() }
    }

    pub(super) async fn fits(&self, name: &str, kept: &Password, password: &[u8]) -> bool {
        let mark = Hash::Sha256.hmac(&self.key, password);
        let is_remembered = || {
            let right = self.right.lock();
            right.get(name).is_some_and(|(then, right)| then == kept && bool::from(right.ct_eq(&mark)))
        };
        if is_remembered() {
            return true;
        }

        let _turn = self.turn.lock().await;
        // Many clients of one user may have waited for the first check.
        if !is_remembered() && !fits(kept, password).await {
            return false;
        }
        let mut right = self.right.lock();
        if right.len() > USERS_MAX {
            right.clear();
        }
        right.insert(name.to_owned(), (kept.clone(), mark));
        true
    }
}

pub async fn fits(kept: &Password, password: &[u8]) -> bool {
    // HMAC pads its key with zero bytes, so a password with some more at its end would fit too.
    if password.is_empty() || password.contains(&0) {
        return false;
    }
    if let Some(SaltedHash { algorithm, hash }) = &kept.imported {
        let kept = decode(&hash.0);
        let Some((salt, digest)) = kept.split_at_checked(IMPORTED_SALT_BYTES) else { return false };
        return hash_of(*algorithm).digest(&[salt, password].concat()).ct_eq(digest).into();
    }

    let passwords = if kept.is_one { 1 } else { kept.scram.len() };
    for (algorithm, keys) in kept.scram.iter().take(passwords) {
        let hash = hash_of(*algorithm);
        let salted = salted(hash, password, &decode(&keys.salt), keys.iterations).await;
        if Keys::of(hash, &salted).stored.ct_eq(&decode(&keys.stored.0)).into() {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_remembered_password_ends_with_its_change() {
        let checker = Checker::new();
        let (old, new) = (keys_of("old").await.unwrap(), keys_of("new").await.unwrap());
        assert!(checker.fits("ann", &old, b"old").await && checker.fits("ann", &old, b"old").await);
        assert!(!checker.fits("ann", &old, b"old\0").await && !checker.fits("ann", &old, b"").await);
        assert!(!checker.fits("ann", &new, b"old").await);
        assert!(checker.fits("ann", &new, b"new").await);
        assert!(!checker.fits("ann", &Password::default(), b"new").await);
    }

    #[tokio::test]
    async fn a_hash_of_rabbitmq_checks_its_password() {
        let hash = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";
        let kept = imported(Algorithm::Sha256, hash.to_owned()).unwrap();
        assert!(fits(&kept, b"test12").await && !fits(&kept, b"test1").await);
        assert!(imported(Algorithm::Sha512, hash.to_owned()).is_err());
    }
}
