//! Typed access to replies. A reply of another shape is an error, never a default.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use model::stream::Id;
use redis::Value;

const UNEXPECTED: &str = "the server sent an unexpected reply: the source must be Redis 6.2 or newer";

pub trait ValueExt {
    fn list(&self) -> Result<&[Value]>;
    fn bytes(&self) -> Result<Bytes>;
    fn integer(&self) -> Result<i64>;
    /// About the bytes that the server has sent.
    fn size(&self) -> usize;

    fn at(&self, index: usize) -> Result<&Value> {
        self.list()?.get(index).context(UNEXPECTED)
    }

    fn strings(&self) -> Result<Vec<Bytes>> {
        self.list()?.iter().map(Value::bytes).collect()
    }

    /// Looks in a list of alternating names and values.
    fn field(&self, name: &str) -> Result<&Value> {
        let found = self.list()?.chunks(2).find(|pair| pair[0].bytes().is_ok_and(|text| text == name));
        found.and_then(|pair| pair.get(1)).context(UNEXPECTED)
    }

    fn id(&self) -> Result<Id> {
        let bytes = self.bytes()?;
        let (ms, seq) = std::str::from_utf8(&bytes)?.split_once('-').context(UNEXPECTED)?;
        Ok(Id { ms: ms.parse()?, seq: seq.parse()? })
    }
}

impl ValueExt for Value {
    fn list(&self) -> Result<&[Value]> {
        let Value::Array(elements) = self else { bail!(UNEXPECTED) };
        Ok(elements)
    }

    fn bytes(&self) -> Result<Bytes> {
        match self {
            Value::BulkString(bytes) => Ok(Bytes::copy_from_slice(bytes)),
            Value::SimpleString(text) => Ok(text.clone().into()),
            _ => bail!(UNEXPECTED),
        }
    }

    fn integer(&self) -> Result<i64> {
        let Value::Int(number) = self else { bail!(UNEXPECTED) };
        Ok(*number)
    }

    fn size(&self) -> usize {
        const FRAMING_BYTES: usize = 6;
        match self {
            Value::BulkString(bytes) => FRAMING_BYTES + bytes.len(),
            Value::Array(elements) => FRAMING_BYTES + elements.iter().map(Self::size).sum::<usize>(),
            _ => FRAMING_BYTES,
        }
    }
}
