//! Decodes Avro with `apache-avro`, and writes the result as plain JSON.
//!
//! The library limits the depth and the memory of a message, but not the work for a schema: it copies a type for each
//! alias and for each enclosing type, and expands default values. Therefore it receives only the attributes that
//! decoding needs, and only schemas of limited complexity.

use std::collections::BTreeMap;

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value;
use apache_avro::{BigDecimal, Decimal, Schema, util};
use serde_json::{Value as Json, json};

use crate::json::JsonWriter;
use crate::limits::{
    AVRO_DEPTH_MAX, AVRO_MEMORY_BYTES_MAX, DECIMAL_BYTES_MAX, DECIMAL_SCALE_MAX, NAME_BYTES_MAX, SCHEMA_COST_MAX,
    VALUE_COST,
};

const NEEDED_ATTRIBUTES: [&str; 10] =
    ["type", "name", "namespace", "fields", "symbols", "items", "values", "size", "precision", "scale"];

pub struct AvroSchema {
    /// A record with one field for each referenced schema, and a last field for the schema itself. The library's own
    /// parser for lists of schemas recurses through references, and panics on some lists.
    bundle: Schema,
}

impl AvroSchema {
    /// Parses the last of `texts`. Each text may use the types that earlier texts define.
    pub fn parse(texts: &[&str]) -> Option<Self> {
        // The library keeps these limits for the whole process, and the first call sets them.
        util::max_allocation_bytes(AVRO_MEMORY_BYTES_MAX);
        util::max_decode_recursion_depth(AVRO_DEPTH_MAX);

        let mut fields = Vec::new();
        let mut budget = SCHEMA_COST_MAX;
        for (index, text) in texts.iter().enumerate() {
            let mut schema: Json = serde_json::from_str(text).ok()?;
            reduce(&mut schema, 1, &mut budget)?;
            fields.push(json!({ "name": format!("schema{index}"), "type": schema }));
        }
        let bundle = Schema::parse(json!({ "type": "record", "name": "FlotillaBundle", "fields": fields })).ok()?;
        ResolvedSchema::new(&bundle).ok()?;
        Some(Self { bundle })
    }

    pub fn decode(&self, mut bytes: &[u8]) -> Option<String> {
        let Schema::Record(bundle) = &self.bundle else { return None };
        let schema = &bundle.fields.last()?.schema;
        let resolved = ResolvedSchema::new(&self.bundle).ok()?;
        let reader = GenericDatumReader::builder(schema).resolved_writer_schemata(resolved.clone()).build().ok()?;
        let value = reader.read_value(&mut bytes).ok()?;
        if !bytes.is_empty() {
            return None;
        }

        let mut out = JsonWriter::default();
        write_value(&mut out, &value, schema, resolved.get_names())?;
        Some(out.text)
    }
}

/// Removes the attributes that decoding does not need, and checks the limits. Logical types other than decimals are
/// shown as their underlying types.
fn reduce(schema: &mut Json, depth: usize, budget: &mut usize) -> Option<()> {
    *budget = budget.checked_sub(VALUE_COST + depth)?;
    match schema {
        _ if depth > AVRO_DEPTH_MAX => None,
        Json::String(name) if name.len() > NAME_BYTES_MAX => None,
        Json::Array(items) => items.iter_mut().try_for_each(|item| reduce(item, depth + 1, budget)),
        Json::Object(attributes) => {
            let is_binary = matches!(attributes.get("type").and_then(Json::as_str), Some("bytes" | "fixed"));
            attributes.retain(|name, value| {
                NEEDED_ATTRIBUTES.contains(&name.as_str())
                    || (is_binary && name == "logicalType" && value.as_str() == Some("decimal"))
            });
            attributes.values_mut().try_for_each(|value| reduce(value, depth + 1, budget))
        }
        _ => Some(()),
    }
}

/// Follows the schema along with the value, because only the schema has the scale of a decimal.
fn write_value(out: &mut JsonWriter, value: &Value, schema: &Schema, names: &NamesRef<'_>) -> Option<()> {
    match (value, schema) {
        (_, Schema::Ref { name }) => write_value(out, value, names.get(name)?, names),
        (Value::Union(index, inner), Schema::Union(choice)) => {
            write_value(out, inner, choice.variants().get(*index as usize)?, names)
        }
        (Value::Record(values), Schema::Record(record)) => {
            out.raw("{")?;
            for ((name, value), field) in values.iter().zip(&record.fields) {
                out.key(name)?;
                write_value(out, value, &field.schema, names)?;
            }
            out.raw("}")
        }
        (Value::Map(entries), Schema::Map(map)) => {
            let sorted: BTreeMap<&String, &Value> = BTreeMap::from_iter(entries);
            out.raw("{")?;
            for (key, value) in sorted {
                out.key(key)?;
                write_value(out, value, &map.types, names)?;
            }
            out.raw("}")
        }
        (Value::Array(items), Schema::Array(array)) => {
            out.raw("[")?;
            for item in items {
                out.item()?;
                write_value(out, item, &array.items, names)?;
            }
            out.raw("]")
        }
        (Value::Decimal(number), Schema::Decimal(decimal)) => out.scalar(decimal_text(number, decimal.scale)?),
        _ => write_primitive(out, value),
    }
}

fn write_primitive(out: &mut JsonWriter, value: &Value) -> Option<()> {
    match value {
        Value::Null => out.raw("null"),
        Value::Boolean(flag) => out.scalar(flag),
        Value::Int(number) => out.scalar(number),
        Value::Long(number) => out.scalar(number),
        Value::Float(number) if number.is_finite() => out.scalar(number),
        Value::Double(number) if number.is_finite() => out.scalar(number),
        // JSON has no numbers for NaN and infinity.
        Value::Float(number) => out.scalar(number.to_string()),
        Value::Double(number) => out.scalar(number.to_string()),
        Value::String(text) | Value::Enum(_, text) => out.scalar(text),
        Value::Bytes(bytes) | Value::Fixed(_, bytes) => out.bytes(bytes),
        _ => None,
    }
}

fn decimal_text(number: &Decimal, scale: usize) -> Option<String> {
    if scale > DECIMAL_SCALE_MAX || Vec::<u8>::try_from(number).ok()?.len() > DECIMAL_BYTES_MAX {
        return None;
    }
    Some(BigDecimal::new(number.clone().into(), scale as i64).to_plain_string())
}
