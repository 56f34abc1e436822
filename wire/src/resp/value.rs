//! Reads a server's RESP2 replies as their bytes arrive, for a client.
//! Invariants: the replies are the same however the bytes are cut, and memory grows only with the bytes that arrived.

use bytes::{Buf, Bytes, BytesMut};

const LINE_BYTES_MAX: usize = 16 << 10;
/// Dropping a value is recursive, so its depth needs a limit.
const DEPTH_MAX: usize = 16;

/// A reply as a client receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A simple string or a bulk string.
    String(Bytes),
    Error(String),
    Integer(i64),
    Null,
    Array(Vec<Value>),
}

/// After an error the connection cannot continue, since the start of the next reply is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    #[error("the reply is not valid in the Redis protocol")]
    Malformed,
    #[error("the reply exceeds the limit of {0} bytes")]
    TooLarge(usize),
}

#[derive(Debug, Default)]
pub struct ValueDecoder {
    /// The incomplete arrays, the outermost first.
    open: Vec<OpenArray>,
    /// The memory that the incomplete reply holds.
    bytes: usize,
    /// So many bytes of the input have no line feed.
    searched: usize,
}

#[derive(Debug)]
struct OpenArray {
    elements: Vec<Value>,
    count: usize,
}

enum Token {
    Value(Value),
    ArrayOf(usize),
}

impl ValueDecoder {
    /// Takes the next reply off the input; `None` until all of it has arrived.
    pub fn next(&mut self, input: &mut BytesMut, bytes_max: usize) -> Result<Option<Value>, ValueError> {
        while let Some(token) = self.token(input, bytes_max)? {
            match token {
                Token::ArrayOf(_) if self.open.len() == DEPTH_MAX => return Err(ValueError::Malformed),
                Token::ArrayOf(count) => self.open.push(OpenArray { elements: Vec::new(), count }),
                Token::Value(value) => {
                    if let Some(reply) = self.complete(value) {
                        self.bytes = 0;
                        return Ok(Some(reply));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Adds the value to the innermost array, and returns the reply if the value was its last.
    fn complete(&mut self, mut value: Value) -> Option<Value> {
        while let Some(mut array) = self.open.pop() {
            array.elements.push(value);
            if array.elements.len() < array.count {
                self.open.push(array);
                return None;
            }
            value = Value::Array(array.elements);
        }
        Some(value)
    }

    fn token(&mut self, input: &mut BytesMut, bytes_max: usize) -> Result<Option<Token>, ValueError> {
        let window = &input[..input.len().min(LINE_BYTES_MAX)];
        self.searched += window[self.searched..].iter().take_while(|byte| **byte != b'\n').count();
        if self.searched == window.len() {
            return if window.len() == LINE_BYTES_MAX { Err(ValueError::Malformed) } else { Ok(None) };
        }

        let [kind, line @ .., b'\r'] = &window[..self.searched] else { return Err(ValueError::Malformed) };
        let start = self.searched + 1;
        let has_body = *kind == b'$' && line != b"-1";
        let end = if has_body { number::<usize>(line)?.saturating_add(start + 2) } else { start };
        let bytes = end.saturating_add(self.bytes + size_of::<Value>());
        if bytes > bytes_max {
            return Err(ValueError::TooLarge(bytes_max));
        }

        let token = match (kind, line) {
            (b'+', _) => Token::Value(Value::String(Bytes::copy_from_slice(line))),
            (b'-', _) => Token::Value(Value::Error(String::from_utf8_lossy(line).into_owned())),
            (b':', _) => Token::Value(Value::Integer(number(line)?)),
            (b'$' | b'*', b"-1") => Token::Value(Value::Null),
            (b'$', _) => match input.get(start..end) {
                None => return Ok(None),
                Some([body @ .., b'\r', b'\n']) => Token::Value(Value::String(Bytes::copy_from_slice(body))),
                Some(_) => return Err(ValueError::Malformed),
            },
            (b'*', _) => match number::<usize>(line)? {
                0 => Token::Value(Value::Array(Vec::new())),
                count => Token::ArrayOf(count),
            },
            _ => return Err(ValueError::Malformed),
        };
        input.advance(end);
        self.bytes = bytes;
        self.searched = 0;
        Ok(Some(token))
    }
}

fn number<T: std::str::FromStr>(line: &[u8]) -> Result<T, ValueError> {
    std::str::from_utf8(line).ok().and_then(|text| text.parse().ok()).ok_or(ValueError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::check_seed;

    fn decode(bytes: &[u8], step: usize) -> Result<Vec<Value>, ValueError> {
        let mut decoder = ValueDecoder::default();
        let mut input = BytesMut::new();
        let mut replies = Vec::new();
        for some in bytes.chunks(step) {
            input.extend_from_slice(some);
            while let Some(reply) = decoder.next(&mut input, 1_000)? {
                replies.push(reply);
            }
        }
        Ok(replies)
    }

    #[test]
    fn replies_and_errors_are_the_same_however_the_bytes_are_cut() {
        let nested = Value::Array(vec![Value::Array(vec![]), Value::Array(vec![Value::String("a\r\n".into())])]);
        let deep = "*1\r\n".repeat(DEPTH_MAX + 1);
        for (name, bytes, expected) in [
            ("lines", "+OK\r\n-ERR x\r\n", Ok(vec![Value::String("OK".into()), Value::Error("ERR x".into())])),
            ("nulls", "$-1\r\n*-1\r\n:-2\r\n", Ok(vec![Value::Null, Value::Null, Value::Integer(-2)])),
            ("nested", "*2\r\n*0\r\n*1\r\n$3\r\na\r\n\r\n", Ok(vec![nested])),
            ("killer-many", "*9223372036854775807\r\n:1\r\n", Ok(vec![])),
            ("killer-long", "$18446744073709551615\r\n", Err(ValueError::TooLarge(1_000))),
            ("killer-overrun", "$1\r\nab\r\n", Err(ValueError::Malformed)),
            ("killer-deep", deep.as_str(), Err(ValueError::Malformed)),
        ] {
            check_seed("resp_reply", name, bytes.as_bytes());
            for step in 1..=bytes.len() {
                assert_eq!(decode(bytes.as_bytes(), step), expected, "{name} by {step}");
            }
        }
    }
}
