//! Seals bytes with ChaCha20-Poly1305, under a key of their own that HKDF-SHA256 derives (RFC 5869).
//! Invariant: that key follows from the bytes themselves, so no key seals two texts, even if a cloned machine repeats
//! its random numbers. The nonce can therefore be 0.
//!
//! The secret is derived from the bytes of the key file, which change when an editor saves the same text in another
//! encoding. Sealing uses the file as it is, and opening tries each form that the file may have had.

use std::fs::File;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Buf;
use node_base::config::text::decode;

use self::cipher::hmac;
use super::error::KeyError;

const FILE_BYTES: RangeInclusive<usize> = 32..=65_536;
const SALT_BYTES: usize = 32;

/// The secret of an archive. It has no `Debug`.
#[derive(Clone)]
pub struct ArchiveKey {
    /// One for each form of the key file. The first is that of the file as it is.
    secrets: Arc<[[u8; 32]]>,
    /// The secret that opened the last object, which is tried first.
    last_used: Arc<AtomicUsize>,
}

impl ArchiveKey {
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let mut text = Vec::new();
        let read = File::open(path).and_then(|file| file.take(*FILE_BYTES.end() as u64 + 1).read_to_end(&mut text));
        read.map_err(|error| KeyError::Unreadable { path: path.to_owned(), error })?;
        Self::new(&text)
    }

    /// White space at the ends of `text` does not count.
    pub fn new(text: &[u8]) -> Result<Self, KeyError> {
        if !cfg!(feature = "tls") {
            return Err(KeyError::NotBuilt);
        }
        let secret = text.trim_ascii();
        if !FILE_BYTES.contains(&text.len()) || !FILE_BYTES.contains(&secret.len()) {
            return Err(KeyError::Length);
        }

        let mut secrets = Vec::new();
        for form in forms(text) {
            let secret = hmac(b"flotilla archive", &[form.trim_ascii()]);
            if !secrets.contains(&secret) {
                secrets.push(secret);
            }
        }
        Ok(Self { secrets: secrets.into(), last_used: Arc::default() })
    }

    /// This key without the other forms of its file.
    pub(super) fn exact(&self) -> Self {
        Self { secrets: self.secrets[..1].into(), last_used: Arc::default() }
    }

    /// Tells keys apart, and nothing else of them.
    pub fn id(&self) -> u64 {
        (&hmac(&self.secrets[0], &[b"id\x01"])[..]).get_u64()
    }

    /// Gives salt | ciphertext | tag, which opens only in the same `context`. No context holds a zero byte.
    pub(super) fn seal(&self, context: &str, mut text: Vec<u8>) -> Vec<u8> {
        let salt = hmac(&self.secrets[0], &[b"salt", context.as_bytes(), b"\0", &text, b"\x01"]);
        cipher::seal(&self.derive(0, &salt), context, &mut text);
        [&salt[..], &text[..]].concat()
    }

    /// `None` if the key or the context is another, or a byte was changed.
    pub(super) fn open(&self, context: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (salt, text) = sealed.split_at_checked(SALT_BYTES)?;
        let start = self.last_used.load(Ordering::Relaxed);
        (start..self.secrets.len()).chain(0..start).find_map(|form| {
            let opened = cipher::open(&self.derive(form, salt), context, text.to_vec())?;
            self.last_used.store(form, Ordering::Relaxed);
            Some(opened)
        })
    }

    fn derive(&self, form: usize, salt: &[u8]) -> [u8; 32] {
        hmac(&self.secrets[form], &[b"key", salt, b"\x01"])
    }
}

/// The file itself, and then its text in UTF-8 and UTF-16, with each kind of byte order mark and line ending.
fn forms(file: &[u8]) -> Vec<Vec<u8>> {
    let mut forms = vec![file.to_vec()];
    let Ok(text) = decode(file) else { return forms };
    let lines: Vec<&str> = text.trim_ascii().lines().collect();
    for (newline, end) in [("\n", ""), ("\n", "\n"), ("\r\n", ""), ("\r\n", "\r\n")] {
        for mark in ["", "\u{feff}"] {
            let saved = format!("{mark}{}{end}", lines.join(newline));
            forms.push(saved.encode_utf16().flat_map(u16::to_le_bytes).collect());
            forms.push(saved.encode_utf16().flat_map(u16::to_be_bytes).collect());
            forms.push(saved.into_bytes());
        }
    }
    forms
}

#[cfg(feature = "tls")]
mod cipher {
    use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
    use ring::hmac::{Context, HMAC_SHA256, Key};

    /// HKDF's extraction, and with a last byte of 1 its expansion to 32 bytes.
    pub fn hmac(key: &[u8], parts: &[&[u8]]) -> [u8; 32] {
        let mut mac = Context::with_key(&Key::new(HMAC_SHA256, key));
        parts.iter().for_each(|part| mac.update(part));
        mac.sign().as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
    }

    fn cipher(key: &[u8; 32]) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&CHACHA20_POLY1305, key).expect("the key has the cipher's length");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }

    pub fn seal(key: &[u8; 32], context: &str, text: &mut Vec<u8>) {
        let (key, nonce) = cipher(key);
        key.seal_in_place_append_tag(nonce, Aad::from(context), text).expect("the text is below 256 GiB");
    }

    pub fn open(key: &[u8; 32], context: &str, mut text: Vec<u8>) -> Option<Vec<u8>> {
        let (key, nonce) = cipher(key);
        let length = key.open_in_place(nonce, Aad::from(context), &mut text).ok()?.len();
        text.truncate(length);
        Some(text)
    }
}

/// The simulation must not link ring.
#[cfg(not(feature = "tls"))]
mod cipher {
    pub fn hmac(_: &[u8], _: &[&[u8]]) -> [u8; 32] {
        unreachable!("this build makes no key");
    }

    pub fn seal(_: &[u8; 32], _: &str, _: &mut Vec<u8>) {
        unreachable!("this build makes no key");
    }

    pub fn open(_: &[u8; 32], _: &str, _: Vec<u8>) -> Option<Vec<u8>> {
        None
    }
}
