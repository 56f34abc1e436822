//! Redis' protocol, RESP2 and RESP3: requests, replies, the table of commands, patterns, and the slots of keys.
//! Invariant: a request holds memory in proportion to the bytes that have arrived, whatever lengths it announces.

mod commands;
mod glob;
mod nodes;
mod reply;
mod request;
#[cfg(test)]
mod tests;

pub use commands::{COMMANDS, Command, Keys, Kind, Unknown, Verb};
pub use glob::Glob;
pub use nodes::ClusterNode;
pub use reply::{Protocol, Reply, put_array, put_bulk, put_joined_bulk, put_push};
pub use request::{Decoder, Error, Limits, Request};

/// The slots among which cluster clients divide the keys.
pub const SLOTS: u16 = 16_384;

/// The slot of a key: the CRC-16/XMODEM of its hash tag, which stands in braces, or else of the whole key.
#[must_use]
pub fn slot(key: &[u8]) -> u16 {
    let opened = key.iter().position(|byte| *byte == b'{').map(|at| &key[at + 1..]);
    let tag = opened.and_then(|rest| Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]));

    let mut crc = 0_u16;
    for byte in tag.filter(|tag| !tag.is_empty()).unwrap_or(key) {
        crc ^= u16::from(*byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
        }
    }
    crc % SLOTS
}

/// A client's word as an error repeats it.
#[must_use]
pub fn shown(word: &[u8]) -> String {
    const BYTES_MAX: usize = 255;
    String::from_utf8_lossy(&word[..word.len().min(BYTES_MAX)]).into_owned()
}
