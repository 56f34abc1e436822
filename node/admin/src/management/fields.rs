//! Queues, exchanges, bindings and policies read from JSON, alike in a request and in a definitions document.
//! Takes the spellings of tools and templates: `autoDelete` for `auto_delete`, `"true"` for `true`, `[]` for `{}`,
//! `null` for nothing. Invariant: an error names its field, and a field that was not read stays behind, so that the
//! caller can report it.

use std::fmt::Display;

use model::controller::TopologyError;
use model::controller::topology::VhostMetadata;
use node_queues::{
    BindingReport, DestinationKind, ExchangeDeclaration, PolicyDeclaration, QueueDeclaration, Scalar, Values,
};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::ApiError;
use super::request::read;

pub const QUEUE_TYPE: &str = "x-queue-type";
/// What RabbitMQ 3.13 exports as a queue type where none is set, and what RabbitMQ shows for a void argument.
pub const UNDEFINED: &str = "undefined";

type Result<T, E = TopologyError> = std::result::Result<T, E>;

/// The fields of an object that have not been read yet.
#[derive(Debug, Default)]
pub struct Fields(Map<String, Value>);

pub fn invalid(why: impl Display) -> TopologyError {
    TopologyError::Precondition(why.to_string())
}

/// Makes the void arguments in a view read as in RabbitMQ. Definitions keep null, which imports as void again.
pub fn with_undefined(mut view: Value) -> Value {
    for value in view["arguments"].as_object_mut().into_iter().flat_map(Map::values_mut) {
        if value.is_null() {
            *value = UNDEFINED.into();
        }
    }
    view
}

fn expected(name: &str, kind: &str, found: &Value) -> TopologyError {
    invalid(format!("'{name}' must be {kind}, not {:.80}", found.to_string()))
}

/// Whether two names differ at most in case, `-` and `_`.
fn is_same_name(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| !b"-_".contains(byte)).map(|byte| byte.to_ascii_lowercase())
    }
    letters(one).eq(letters(other))
}

impl Fields {
    /// `name` says in an error what the value is.
    pub fn of(name: &str, value: Value) -> Result<Self> {
        match value {
            Value::Object(fields) => Ok(Self(fields)),
            Value::Null => Ok(Self::default()),
            Value::Array(empty) if empty.is_empty() => Ok(Self::default()),
            other => Err(expected(name, "an object", &other)),
        }
    }

    /// The body of a request, which may be empty.
    pub fn of_body(body: &[u8]) -> Result<Self, ApiError> {
        if body.is_empty() { Ok(Self::default()) } else { Ok(Self::of("body", read(body)?)?) }
    }

    pub fn unread(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Gives null for a missing field.
    pub fn take(&mut self, name: &str) -> Value {
        self.0.remove(name).unwrap_or_else(|| {
            let spelled = self.0.keys().find(|key| is_same_name(key, name)).cloned();
            spelled.and_then(|key| self.0.remove(&key)).unwrap_or_default()
        })
    }

    /// A whole number counts as its digits: YAML makes one of the binding key `10`.
    pub fn text(&mut self, name: &str) -> Result<Option<String>> {
        match self.take(name) {
            Value::Null => Ok(None),
            Value::String(text) => Ok(Some(text)),
            Value::Number(number) if number.is_i64() => Ok(Some(number.to_string())),
            other => Err(expected(name, "a string", &other)),
        }
    }

    pub fn required(&mut self, name: &str) -> Result<String> {
        self.text(name)?.ok_or_else(|| invalid(format!("missing field `{name}`")))
    }

    pub fn flag(&mut self, name: &str, default: bool) -> Result<bool> {
        match self.take(name) {
            Value::Null => Ok(default),
            Value::Bool(flag) => Ok(flag),
            other => {
                let word = other.as_str().and_then(|word| word.to_ascii_lowercase().parse().ok());
                word.ok_or_else(|| expected(name, "true or false", &other))
            }
        }
    }

    /// A lone object is a list of one, as PowerShell writes it.
    pub fn list(&mut self, name: &str) -> Result<Vec<Value>> {
        match self.take(name) {
            Value::Null => Ok(Vec::new()),
            Value::Array(rows) => Ok(rows),
            Value::Object(row) if row.is_empty() => Ok(Vec::new()),
            Value::Object(row) => Ok(vec![row.into()]),
            other => Err(expected(name, "a list", &other)),
        }
    }

    fn object(&mut self, name: &str) -> Result<Self> {
        Self::of(name, self.take(name))
    }

    /// Moves the fields of an inner object up. An outer field of the same name wins.
    pub fn flatten(&mut self, name: &str) -> Result<()> {
        for (key, value) in self.object(name)?.0 {
            self.0.entry(key).or_insert(value);
        }
        Ok(())
    }

    pub fn table(&mut self, name: &str) -> Result<Values> {
        Values::deserialize(Value::Object(self.object(name)?.0)).map_err(invalid)
    }

    /// A table in which `60000.0` is a whole number. Not for bindings: a header matches only a value of its own type.
    fn settings(&mut self, name: &str) -> Result<Values> {
        let mut table = self.table(name)?;
        for value in table.values_mut() {
            if let Scalar::Float(number) = *value
                && let Ok(whole) = number.to_string().parse()
            {
                *value = Scalar::Int(whole);
            }
        }
        Ok(table)
    }

    /// `None` if no metadata field is set. Tags are a list or a comma-separated string.
    pub fn vhost_metadata(&mut self) -> Result<Option<VhostMetadata>> {
        let description = self.text("description")?;
        let default_queue_type = self.text("default_queue_type")?;
        let tags = match self.take("tags") {
            Value::Null if description.is_none() && default_queue_type.is_none() => return Ok(None),
            Value::Null => Vec::new(),
            Value::String(tags) => {
                tags.split(',').map(str::trim).filter(|tag| !tag.is_empty()).map(str::to_owned).collect()
            }
            tags => Vec::deserialize(&tags).map_err(|_| expected("tags", "a list of strings", &tags))?,
        };
        let default_queue_type = default_queue_type.filter(|kind| !kind.is_empty() && kind != UNDEFINED);
        Ok(Some(VhostMetadata { description: description.unwrap_or_default(), tags, default_queue_type }))
    }

    pub fn queue(&mut self, vhost: String, name: String) -> Result<QueueDeclaration> {
        let mut arguments = self.settings("arguments")?;
        if matches!(arguments.get(QUEUE_TYPE), Some(Scalar::Text(kind)) if kind == UNDEFINED) {
            arguments.remove(QUEUE_TYPE);
        }
        Ok(QueueDeclaration {
            vhost,
            name,
            durable: self.flag("durable", true)?,
            auto_delete: self.flag("auto_delete", false)?,
            arguments,
        })
    }

    pub fn exchange(&mut self, vhost: String, name: String, kind: String) -> Result<ExchangeDeclaration> {
        Ok(ExchangeDeclaration {
            vhost,
            name,
            kind,
            durable: self.flag("durable", true)?,
            auto_delete: self.flag("auto_delete", false)?,
            internal: self.flag("internal", false)?,
            arguments: self.table("arguments")?,
        })
    }

    pub fn binding(&mut self, vhost: String) -> Result<BindingReport> {
        let destination_type = match self.text("destination_type")?.map(|kind| kind.to_ascii_lowercase()).as_deref() {
            None | Some("queue" | "q") => DestinationKind::Queue,
            Some("exchange" | "e") => DestinationKind::Exchange,
            Some(other) => return Err(expected("destination_type", "queue or exchange", &other.into())),
        };
        Ok(BindingReport {
            vhost,
            source: self.required("source")?,
            destination: self.required("destination")?,
            destination_type,
            key: self.text("routing_key")?.unwrap_or_default(),
            arguments: self.table("arguments")?,
        })
    }

    pub fn policy(&mut self, vhost: String, name: String) -> Result<PolicyDeclaration> {
        if !self.unread().any(|key| is_same_name(key, "definition")) {
            return Err(invalid("missing field `definition`"));
        }
        let priority = match self.take("priority") {
            Value::Null => 0,
            given => {
                let digits = given.as_str().map_or_else(|| given.to_string(), str::to_owned);
                digits.trim_end_matches(".0").parse().map_err(|_| expected("priority", "an integer", &given))?
            }
        };
        Ok(PolicyDeclaration {
            vhost,
            name,
            pattern: self.required("pattern")?,
            apply_to: self.text("apply-to")?.filter(|kind| !kind.is_empty()).unwrap_or_else(|| "all".to_owned()),
            priority,
            definition: self.settings("definition")?,
        })
    }
}
