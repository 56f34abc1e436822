//! Shows a Protobuf message by field number, without its schema.
//!
//! The encoding does not say whether a length-delimited field is a string, a message or bytes, so the content decides.
//! Invariant: a declared length only selects a slice of the input.

use crate::json::JsonWriter;
use crate::limits::{PROTOBUF_DEPTH_MAX, PROTOBUF_FIELDS_MAX};

/// The highest field number that Protobuf allows.
const NUMBER_MAX: u64 = (1 << 29) - 1;

struct Field<'a> {
    number: u64,
    value: FieldValue<'a>,
}

#[derive(Clone, Copy)]
enum FieldValue<'a> {
    Varint(u64),
    Fixed32(u32),
    Fixed64(u64),
    Delimited(&'a [u8]),
}

pub fn decode(bytes: &[u8]) -> Option<String> {
    let mut out = JsonWriter::default();
    write_message(&mut out, &fields(bytes)?, 1)?;
    Some(out.text)
}

/// Skips the list after the schema id that selects a message type of the schema. Its numbers are zigzag-encoded and
/// never negative, so they are even.
pub fn skip_indexes(mut bytes: &[u8]) -> Option<&[u8]> {
    let mut next = || varint(&mut bytes).filter(|number| number.is_multiple_of(2));
    let count = next()? / 2;
    for _ in 0..count {
        next()?;
    }
    Some(bytes)
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0_u64;
    for shift in (0..64_u32).step_by(7) {
        let byte = *bytes.split_off_first()?;
        if shift == 63 && byte > 1 {
            return None;
        }
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// The fields of one message, sorted by number. The values of a repeated field keep their order.
fn fields(mut bytes: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let tag = varint(&mut bytes)?;
        let number = tag >> 3;
        if !(1..=NUMBER_MAX).contains(&number) || fields.len() == PROTOBUF_FIELDS_MAX {
            return None;
        }

        let value = match tag & 7 {
            0 => FieldValue::Varint(varint(&mut bytes)?),
            1 => FieldValue::Fixed64(u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?)),
            2 => {
                let length = usize::try_from(varint(&mut bytes)?).ok()?;
                FieldValue::Delimited(bytes.split_off(..length)?)
            }
            5 => FieldValue::Fixed32(u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?)),
            _ => return None,
        };
        fields.push(Field { number, value });
    }
    fields.sort_by_key(|field| field.number);
    Some(fields)
}

fn write_message(out: &mut JsonWriter, fields: &[Field<'_>], depth: usize) -> Option<()> {
    out.raw("{")?;
    for repeated in fields.chunk_by(|left, right| left.number == right.number) {
        out.key(&repeated[0].number.to_string())?;
        if let [only] = repeated {
            write_value(out, only.value, depth)?;
            continue;
        }

        out.raw("[")?;
        for field in repeated {
            out.item()?;
            write_value(out, field.value, depth)?;
        }
        out.raw("]")?;
    }
    out.raw("}")
}

fn write_value(out: &mut JsonWriter, value: FieldValue<'_>, depth: usize) -> Option<()> {
    match value {
        FieldValue::Varint(number) => out.scalar(number.cast_signed()),
        // These may be integers or floating-point numbers.
        FieldValue::Fixed32(bits) => out.scalar(format!("{bits:#010x}")),
        FieldValue::Fixed64(bits) => out.scalar(format!("{bits:#018x}")),
        FieldValue::Delimited(bytes) => write_delimited(out, bytes, depth),
    }
}

fn write_delimited(out: &mut JsonWriter, bytes: &[u8], depth: usize) -> Option<()> {
    // Many short words also parse as messages, but few messages consist only of printable characters.
    let text = str::from_utf8(bytes).ok();
    let is_printable = text.is_some() && !bytes.iter().any(u8::is_ascii_control);
    if !is_printable
        && depth < PROTOBUF_DEPTH_MAX
        && let Some(nested) = fields(bytes)
    {
        return write_message(out, &nested, depth + 1);
    }
    match text {
        Some(text) => out.scalar(text),
        None => out.bytes(bytes),
    }
}
