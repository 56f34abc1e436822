//! Logins by a NATS nkey: the client signs the server's nonce with an Ed25519 key whose public half a user has.
//! No error and no log line repeats a key, because it may be a seed that was given by mistake.
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use model::controller::{Code, Error};
use node_base::platform::issuers::{PublicKey, SignatureAlgorithm};
use tokio::time::Instant;

use super::{Access, AccessError, Caller, Principal};

const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
/// Base32 of a prefix byte, 32 bytes of key and a checksum of two bytes.
const NKEY_CHARS: usize = 56;
/// Encodes to the letter `U`.
const USER_PREFIX: u8 = 20 << 3;

/// Returns the Ed25519 key in a user's public nkey.
///
/// # Errors
/// `UnacceptableCredential`.
pub fn parse_nkey(text: &str) -> Result<[u8; 32], Error> {
    let reason = if text.starts_with('S') {
        "the nkey is a seed, which must stay secret: use the public key, which starts with U"
    } else {
        "an nkey must be a user's public key: 56 characters that start with U and have a valid checksum"
    };
    decode(text).ok_or_else(|| Error::new(Code::UnacceptableCredential, reason))
}

fn decode(text: &str) -> Option<[u8; 32]> {
    if text.len() != NKEY_CHARS {
        return None;
    }
    let mut bytes = Vec::new();
    for group in text.as_bytes().chunks(8) {
        let mut bits = 0_u64;
        for letter in group {
            bits = (bits << 5) | ALPHABET.iter().position(|known| known == letter)? as u64;
        }
        bytes.extend_from_slice(&bits.to_be_bytes()[3..]);
    }

    let (content, checksum) = bytes.split_last_chunk::<2>()?;
    if content[0] != USER_PREFIX || crc16(content) != u16::from_le_bytes(*checksum) {
        return None;
    }
    content[1..].try_into().ok()
}

/// CRC-16/XMODEM.
fn crc16(bytes: &[u8]) -> u16 {
    let mut crc = 0_u16;
    for byte in bytes {
        crc ^= u16::from(*byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
        }
    }
    crc
}

fn has_signed(key: &str, nonce: &str, signature: &str) -> bool {
    let Some(key) = decode(key) else { return false };
    let Ok(signature) = URL_SAFE_NO_PAD.decode(signature).or_else(|_| STANDARD.decode(signature)) else { return false };
    !nonce.is_empty()
        && PublicKey::Ed25519(key.into()).verifies(SignatureAlgorithm::EdDsa, nonce.as_bytes(), &signature)
}

/// Returns the user and the virtual host of `key`. The `nonce` must be new for each connection.
///
/// # Errors
/// `WrongLogin` or `Unsure`.
pub async fn log_in_by_nkey(
    access: &Access,
    caller: &Caller,
    key: &str,
    nonce: &str,
    signature: &str,
) -> Result<(Principal, String), AccessError> {
    let began = Instant::now();
    let check = || -> Option<(Principal, String)> {
        let image = access.image();
        let (name, user) = image.security().user_with_nkey(key).filter(|_| has_signed(key, nonce, signature))?;
        Some((Principal::of_user(name, user), user.nkey.as_ref()?.vhost.clone()))
    };
    if let Some(login) = check() {
        return Ok(login);
    }

    Box::pin(access.catch_up_before_rejection(began)).await?;
    check().ok_or_else(|| {
        access.note_rejection(caller, "the nkey is unknown, or its signature is invalid", "");
        AccessError::WrongLogin
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "UC2TGG5WVNMXNT36ETT3OE4A7DIQXTRW7ZJENYBYCKZYBS63EOJF6XUH";

    #[test]
    fn only_a_whole_public_key_is_an_nkey() {
        assert!(parse_nkey(KEY).is_ok());
        for at in 0..NKEY_CHARS {
            let mut changed = KEY.to_owned();
            changed.replace_range(at..=at, if KEY.as_bytes()[at] == b'A' { "B" } else { "A" });
            assert!(parse_nkey(&changed).is_err() && parse_nkey(&KEY[..at]).is_err(), "{at}");
        }
        let rejection = parse_nkey(&format!("SU{KEY}")).unwrap_err().to_string();
        assert!(rejection.contains("seed") && !rejection.contains(KEY));
    }

    #[test]
    fn a_signature_holds_for_one_nonce_in_either_encoding() {
        let signature = "Zim1cDEmk_fvLN6Vtg2orbmgoxyufKqbFRGFwko-gPj9qctfGYlxWUetpEQ3RxPjbKwQwg26PV9JfYYGQZksAg";
        assert!(has_signed(KEY, "nonce", signature));
        assert!(has_signed(KEY, "nonce", &STANDARD.encode(URL_SAFE_NO_PAD.decode(signature).unwrap())));
        assert!(!has_signed(KEY, "other", signature) && !has_signed(KEY, "nonce", ""));
    }
}
