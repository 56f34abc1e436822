//! The binary encoding of structured values, on disk and between nodes: a version byte, then bincode 2 (varint, little
//! endian). bincode has no field names, so a type that may grow is wrapped in `model::named` (ADR 019).
//! Every decode has a size limit and bounded allocation. Golden files (`tests/golden.rs`) pin the bytes of released
//! types. Never encodes payload bytes, which travel separately.

use bincode::config;
use bincode::de::{BorrowDecode, BorrowDecoder};
use bincode::error::DecodeError;
use bincode::serde::BorrowCompat;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Error;

/// The version of a type that has never changed: what [`encode`] writes and [`decode`] reads.
pub const FIRST: u8 = 1;

/// The largest size of a value from another node. It fits the checkpoint of a log with the fullest cursor. A node's own
/// rows may be larger.
pub const LIMIT_MAX: usize = model::limits::ENTRY_BYTES_MAX;

/// The most memory that decoding one value may claim.
const MEMORY_MAX: usize = 16 * LIMIT_MAX;

/// Most rows and heads of frames fit into this, and so need one allocation.
const USUAL_BYTES: usize = 64;

/// Encodes a value of a type in its first version.
///
/// # Panics
/// When the type cannot be encoded by bincode at all (a sequence of unknown length): a mistake in our own types.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Bytes {
    encode_version(FIRST, value)
}

/// Encodes a value with the given version byte.
///
/// # Panics
/// As [`encode`].
pub fn encode_version<T: Serialize + ?Sized>(version: u8, value: &T) -> Bytes {
    let mut out = Vec::with_capacity(USUAL_BYTES);
    out.push(version);
    match bincode::serde::encode_into_std_write(value, &mut out, config::standard()) {
        Ok(_) => Bytes::from(out),
        Err(error) => panic!("a type of ours cannot be encoded: {error}"),
    }
}

/// The version of an encoded value; `None` if `bytes` is empty.
pub fn version(bytes: &[u8]) -> Option<u8> {
    bytes.first().copied()
}

/// Decodes a value in its first version. The value must fill `bytes` exactly and take at most `limit` bytes.
///
/// # Errors
/// `Decode`: too long, another version, malformed, or bytes left over.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, Error> {
    decode_version(FIRST, bytes, limit)
}

/// Decodes a value whose version byte must be `known`.
///
/// # Errors
/// As [`decode`].
pub fn decode_version<T: DeserializeOwned>(known: u8, bytes: &[u8], limit: usize) -> Result<T, Error> {
    if bytes.len() > limit {
        return Err(Error::Decode(format!("{} bytes, limit {limit}", bytes.len())));
    }
    match bytes.split_first() {
        None => Err(Error::Decode("empty".into())),
        Some((version, rest)) if *version == known => decode_bounded(rest),
        Some((other, _)) => Err(Error::Decode(format!("version {other}, this program knows {known}"))),
    }
}

/// Three size classes keep a length field in a short value from causing a large allocation.
fn decode_bounded<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let memory = match bytes.len() {
        0..=1_024 => 64 << 10,
        1_025..=65_536 => 4 << 20,
        _ => MEMORY_MAX,
    };
    let config = config::standard().with_limit::<MEMORY_MAX>();
    let (Bounded(value), used) = bincode::borrow_decode_from_slice_with_context(bytes, config, memory)
        .map_err(|error| Error::Decode(error.to_string()))?;

    match bytes.len() - used {
        0 => Ok(value),
        left => Err(Error::Decode(format!("{left} bytes left over"))),
    }
}

/// A value that may claim as much memory as the decoder's context says. bincode's own limit is part of the decoder's
/// type, so each further limit would compile every decoder once more.
struct Bounded<T>(T);

impl<'de, T: DeserializeOwned> BorrowDecode<'de, usize> for Bounded<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = usize>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let withheld = MEMORY_MAX - *decoder.context();
        decoder.claim_bytes_read(withheld)?;
        BorrowCompat::borrow_decode(decoder).map(|BorrowCompat(value)| Self(value))
    }
}

#[cfg(test)]
#[path = "codec_tests.rs"]
mod tests;
