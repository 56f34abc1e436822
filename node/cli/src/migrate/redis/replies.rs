//! Typed access to replies. A reply of another shape is an error, never a default.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use model::stream::Id;
use wire::resp::Value;

const UNEXPECTED: &str = "the server sent an unexpected reply: the source must be Redis 6.2 or newer";

pub trait ValueExt {
    fn list(&self) -> Result<&[Value]>;
    fn bytes(&self) -> Result<Bytes>;
    fn integer(&self) -> Result<i64>;

    fn at(&self, index: usize) -> Result<&Value> {
        self.list()?.get(index).context(UNEXPECTED)
    }

    fn strings(&self) -> Result<Vec<Bytes>> {
        self.list()?.iter().map(Value::bytes).collect()
    }

    /// Looks in a list of alternating names and values.
    fn field(&self, name: &str) -> Result<&Value> {
        let found = self.list()?.chunks(2).find(|pair| matches!(&pair[0], Value::String(text) if text == name));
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
        let Value::String(bytes) = self else { bail!(UNEXPECTED) };
        Ok(bytes.clone())
    }

    fn integer(&self) -> Result<i64> {
        let Value::Integer(number) = self else { bail!(UNEXPECTED) };
        Ok(*number)
    }
}
