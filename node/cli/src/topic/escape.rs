//! Backslash escapes in separators and formats, as kcat reads them: `\n`, `\r`, `\t`, `\0`, `\\`, `\xNN`.
//! Any other backslash stands for itself.

use bytes::Bytes;

/// The first byte that `text` stands for, and the text behind it.
pub fn next_byte(text: &[u8]) -> Option<(u8, &[u8])> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    if let [b'\\', b'x', high, rest @ ..] = text
        && let Some(high) = digit(high)
    {
        return Some(rest.first().and_then(digit).map_or((high, rest), |low| (high * 16 + low, &rest[1..])));
    }
    match text {
        [b'\\', b'n', rest @ ..] => Some((b'\n', rest)),
        [b'\\', b'r', rest @ ..] => Some((b'\r', rest)),
        [b'\\', b't', rest @ ..] => Some((b'\t', rest)),
        [b'\\', b'0', rest @ ..] => Some((0, rest)),
        [b'\\', b'\\', rest @ ..] => Some((b'\\', rest)),
        [byte, rest @ ..] => Some((*byte, rest)),
        [] => None,
    }
}

/// The bytes that `text` stands for.
pub fn unescape(text: &str) -> Bytes {
    std::iter::successors(next_byte(text.as_bytes()), |(_, rest)| next_byte(rest)).map(|(byte, _)| byte).collect()
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn any_bytes_can_be_written() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..1_000 {
            let bytes: Vec<u8> = rng.random::<[u8; 12]>().into_iter().filter(|byte| !b"'\"".contains(byte)).collect();
            assert_eq!(unescape(&bytes.escape_ascii().to_string()), bytes);
        }
        assert_eq!(unescape(r"\0\x9 \q\xü\"), "\0\t \\q\\xü\\");
    }
}
