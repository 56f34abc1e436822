//! An upper bound on the stored size of a value, counted without encoding it. A number counts as its longest encoding,
//! so overwriting one, such as an offset, never changes the size. Invariant: never less than `storage::codec` writes
//! (`raft/tests`).

use std::fmt;

use serde::Serialize;
use serde::ser::{self, Serializer};

/// Bytes of the value, at most.
pub fn stored<T: Serialize + ?Sized>(value: &T) -> usize {
    let mut counter = Counter(0);
    // Only a `Serialize` that fails by itself can fail here, and ours do not.
    value.serialize(&mut counter).map_or(usize::MAX, |()| counter.0)
}

/// Bytes counted so far.
struct Counter(usize);

impl Counter {
    fn add(&mut self, bytes: usize) -> Result<(), fmt::Error> {
        self.0 = self.0.saturating_add(bytes);
        Ok(())
    }

    fn length(&mut self, length: usize) -> Result<(), fmt::Error> {
        self.add(match length {
            0..=250 => 1,
            251..=0xffff => 3,
            0x1_0000..=0xffff_ffff => 5,
            _ => 9,
        })
    }
}

macro_rules! fixed {
    ($($name:ident($kind:ty) = $bytes:literal,)*) => {
        $(fn $name(self, _: $kind) -> Result<(), fmt::Error> {
            self.add($bytes)
        })*
    };
}

impl Serializer for &mut Counter {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fixed! {
        serialize_bool(bool) = 1,
        serialize_i8(i8) = 1,
        serialize_u8(u8) = 1,
        serialize_i16(i16) = 3,
        serialize_u16(u16) = 3,
        serialize_i32(i32) = 5,
        serialize_u32(u32) = 5,
        serialize_i64(i64) = 9,
        serialize_u64(u64) = 9,
        serialize_i128(i128) = 17,
        serialize_u128(u128) = 17,
        serialize_f32(f32) = 4,
        serialize_f64(f64) = 8,
        serialize_char(char) = 4,
        serialize_unit_struct(&'static str) = 0,
    }

    fn serialize_str(self, text: &str) -> Result<(), fmt::Error> {
        self.serialize_bytes(text.as_bytes())
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<(), fmt::Error> {
        self.length(bytes.len())?;
        self.add(bytes.len())
    }

    fn serialize_none(self) -> Result<(), fmt::Error> {
        self.add(1)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), fmt::Error> {
        self.add(1)?;
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), fmt::Error> {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &'static str, index: u32, _: &'static str) -> Result<(), fmt::Error> {
        self.length(index as usize)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<(), fmt::Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        index: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), fmt::Error> {
        self.length(index as usize)?;
        value.serialize(self)
    }

    /// A length counts as five bytes, so that a list grows only by its items.
    fn serialize_seq(self, _: Option<usize>) -> Result<Self, fmt::Error> {
        self.add(5)?;
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, fmt::Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, fmt::Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Self, fmt::Error> {
        self.length(index as usize)?;
        Ok(self)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self, fmt::Error> {
        self.serialize_seq(length)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, fmt::Error> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        fields: usize,
    ) -> Result<Self, fmt::Error> {
        self.serialize_tuple_variant(name, index, variant, fields)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! parts {
    ($($kind:ident { $method:ident($($key:ty)?) })*) => {
        $(impl ser::$kind for &mut Counter {
            type Ok = ();
            type Error = fmt::Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $key,)? value: &T) -> Result<(), fmt::Error> {
                value.serialize(&mut **self)
            }

            fn end(self) -> Result<(), fmt::Error> {
                Ok(())
            }
        })*
    };
}

parts! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeStruct { serialize_field(&'static str) }
    SerializeStructVariant { serialize_field(&'static str) }
}

impl ser::SerializeMap for &mut Counter {
    type Ok = ();
    type Error = fmt::Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), fmt::Error> {
        key.serialize(&mut **self)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), fmt::Error> {
        value.serialize(&mut **self)
    }

    fn end(self) -> Result<(), fmt::Error> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::stored;

    #[test]
    fn numbers_count_as_their_longest_and_texts_as_they_are() {
        assert_eq!((stored(&1i64), stored(&i64::MAX), stored(&true)), (9, 9, 1));
        assert_eq!((stored("abc"), stored(&"x".repeat(251)), stored(&vec![0u8; 70_000])), (4, 254, 70_005));
        assert_eq!((stored(&None::<u8>), stored(&Some(7u8)), stored(&[0u8; 16])), (1, 2, 16));
        assert_eq!(stored(&BTreeMap::from([("a", 1u32), ("b", 2)])), 5 + 2 * (2 + 5));
    }
}
