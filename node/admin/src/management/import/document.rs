//! Reads a definitions document, of a cluster or of one virtual host, as RabbitMQ 3 and 4, Flotilla and other tools
//! write it. Invariant: a row that cannot be read spoils no other, and what is not understood is named in the report.
//! Never looks at the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use model::controller::TopologyError;
use model::controller::quotas::{QuotaChange, QuotaEntity};
use model::controller::security::Grant;
use model::controller::topology::{DEFAULT_VHOST, LogKind, SUBJECTS_EXCHANGE, SubjectStream};
use model::limits::NAME_BYTES_MAX;
use node_queues::{Declaration, Scalar, StreamDeclaration};
use regex::bytes::Regex;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::{Map, Value};

use super::report::{Kind, Label, Report};
use crate::json;
use crate::management::definitions::{OWN_BINDINGS, OWN_EXCHANGES, OWN_STREAMS, is_predeclared};
use crate::management::fields::{Fields, QUEUE_TYPE, invalid};
use crate::management::permissions::{self, Of};
use crate::management::request::read_within;
use crate::management::{ApiError, absent, limits, users};

/// The most rows and keys of a document. A cluster holds fewer.
const ROWS_MAX: usize = 200_000;
/// Only the first unknown keys get a suggestion, since comparing spellings is slow.
const HINTS_MAX: usize = 100;

/// The lists of a document, in the order in which they are made.
/// Policies come before queues, so that no queue starts without its policy.
const LISTS: [(&str, Kind); 13] = [
    ("vhosts", Kind::Vhost),
    ("policies", Kind::Policy),
    ("queues", Kind::Queue),
    (OWN_STREAMS, Kind::Stream),
    ("exchanges", Kind::Exchange),
    (OWN_EXCHANGES, Kind::Exchange),
    ("bindings", Kind::Binding),
    (OWN_BINDINGS, Kind::Binding),
    ("parameters", Kind::Parameter),
    ("global_parameters", Kind::GlobalParameter),
    ("users", Kind::User),
    ("permissions", Kind::Permission),
    ("topic_permissions", Kind::Permission),
];

/// Keys, fields and global parameters that say where a document comes from, and declare nothing.
const PROVENANCE: [&str; 11] = [
    "rabbit_version",
    "rabbitmq_version",
    "product_name",
    "product_version",
    "rabbitmq_definition_format",
    "original_cluster_name",
    "explanation",
    "properties_key",
    "user_who_performed_action",
    "internal_cluster_id",
    "imported_definition_hash_value",
];

pub struct Row {
    pub label: Label,
    pub wanted: Result<Wanted, TopologyError>,
}

pub enum Wanted {
    Declaration(Declaration),
    User(users::Wanted),
    Grant(Grant),
    Limits(QuotaChange),
}

#[derive(Default)]
pub struct Document {
    pub rows: Vec<Row>,
    /// The parts of the document, other than rows, that are left out.
    pub report: Report,
    /// The virtual host of rows that name none.
    vhost: String,
    /// All rows go to `vhost`, whichever they name, and `vhost` keeps its metadata.
    is_moved: bool,
}

impl Document {
    /// `target` is the virtual host in the request's path.
    pub fn read(body: &[u8], target: Option<String>) -> Result<Self, ApiError> {
        let Keys(keys) = read_within(uploaded_file(body).unwrap_or(body), json::DEFINITIONS_BYTES_MAX)?;
        let rows = keys.values().filter_map(Value::as_array).flatten();
        if keys.len() + rows.clone().count() > ROWS_MAX {
            return Err(ApiError::bad_request(format!(
                "The document has more than {ROWS_MAX} entries: split it into several imports."
            )));
        }

        let named: BTreeSet<&str> = rows.filter_map(|row| row["vhost"].as_str()).collect();
        let listed = keys.get("vhosts").and_then(Value::as_array).map_or(0, Vec::len);
        let is_moved = target.is_some() && named.len() <= 1 && listed <= 1;
        let mut keys = Fields::of("document", keys.into())?;
        let origin = keys.text("original_vhost_name")?;
        let vhost = target.clone().or(origin.clone()).unwrap_or_else(|| DEFAULT_VHOST.to_owned());
        // Each row gets a copy of this name.
        if vhost.len() > NAME_BYTES_MAX {
            return Err(ApiError::bad_request(format!(
                "A virtual host name must be at most {NAME_BYTES_MAX} bytes long."
            )));
        }
        let mut document = Self { vhost: vhost.clone(), is_moved, ..Self::default() };

        // The export of one virtual host describes it at the top.
        let wanted = document.vhost(vhost.clone(), &mut keys).map(Wanted::Declaration);
        if target.is_none() && origin.is_some() {
            document.rows.push(Row { label: Label { kind: Kind::Vhost, name: vhost, vhost: String::new() }, wanted });
        }
        for (key, kind) in LISTS {
            match keys.list(key) {
                Ok(rows) => document.add_rows(key, kind, rows),
                Err(error) => document.leave_out_key(key, error),
            }
        }
        for (number, key) in keys.unread().filter(|key| !PROVENANCE.contains(&key.as_str())).enumerate() {
            let is_near = |known| number < HINTS_MAX && strsim::damerau_levenshtein(known, &format!("{key:.40}")) <= 2;
            let meant = LISTS.iter().find(|(known, _)| is_near(known));
            let hint = meant.map(|(known, _)| format!("; did you mean '{known}'?")).unwrap_or_default();
            document.leave_out_key(key, format!("unknown top-level key{hint}"));
        }
        Ok(document)
    }

    fn add_rows(&mut self, key: &str, kind: Kind, rows: Vec<Value>) {
        let mut unknown: BTreeMap<String, usize> = BTreeMap::new();
        for (index, row) in
            rows.into_iter().enumerate().filter(|(_, row)| key == OWN_EXCHANGES || !is_implied(kind, row))
        {
            let kind = if kind == Kind::Parameter && holds_limits(&row) { Kind::Limit } else { kind };
            let name = name_of(&row).unwrap_or_else(|| format!("{key}[{index}]"));
            let mut label = Label { kind, name, vhost: String::new() };
            let wanted = Fields::of(&label.name, row).and_then(|mut fields| {
                if !matches!(kind, Kind::Vhost | Kind::User | Kind::GlobalParameter) {
                    label.vhost = self.place(fields.text("vhost")?);
                }
                let wanted = match kind {
                    Kind::User => Wanted::User(self.user(&mut fields)?),
                    Kind::Limit => Wanted::Limits(vhost_limits(&label.vhost, &mut fields)?),
                    Kind::Permission => {
                        let of = if key == "permissions" { Of::Names } else { Of::Topics };
                        Wanted::Grant(permissions::read(
                            fields.required("user")?,
                            label.vhost.clone(),
                            of,
                            &mut fields,
                        )?)
                    }
                    Kind::Exchange if key == OWN_EXCHANGES => {
                        Wanted::Declaration(subjects_exchange(label.vhost.clone(), &mut fields)?)
                    }
                    _ => Wanted::Declaration(self.declaration(kind, label.vhost.clone(), &mut fields)?),
                };
                for field in fields.unread().filter(|field| !PROVENANCE.contains(&field.as_str())) {
                    *unknown.entry(field.clone()).or_default() += 1;
                }
                Ok(wanted)
            });
            self.rows.push(Row { label, wanted });
        }
        for (field, count) in unknown {
            let reason = format!("unknown field, ignored in {count} of the {key}");
            self.leave_out_key(&format!("{key}[].{field}"), reason);
        }
    }

    fn add_limits(&mut self, name: &str, entity: QuotaEntity, table: Value) {
        if !limits::are_none(&table) {
            let label =
                Label { kind: Kind::Limit, name: name.to_owned(), vhost: entity.vhost.clone().unwrap_or_default() };
            self.rows.push(Row { label, wanted: limits::read(entity, table).map(Wanted::Limits) });
        }
    }

    fn user(&mut self, fields: &mut Fields) -> Result<users::Wanted, TopologyError> {
        let name = fields.required("name")?;
        if name == "guest" {
            return Err(invalid("the user guest is never imported, because its default password is well known"));
        }
        self.add_limits(&name, QuotaEntity::of_user(&name), fields.take("limits"));
        users::Wanted::read(name, fields)
    }

    fn declaration(&mut self, kind: Kind, vhost: String, fields: &mut Fields) -> Result<Declaration, TopologyError> {
        match kind {
            Kind::Vhost => self.vhost(self.place(Some(fields.required("name")?)), fields),
            Kind::Policy => {
                let name = fields.required("name")?;
                fields.policy(vhost, name).map(Declaration::Policy)
            }
            Kind::Queue => queue(vhost, fields),
            Kind::Stream => stream(vhost, fields).map(Declaration::Stream),
            Kind::Exchange => {
                let name = fields.required("name")?;
                let kind = fields.required("type")?;
                fields.exchange(vhost, name, kind).map(Declaration::Exchange)
            }
            Kind::Binding => fields.binding(vhost).map(Declaration::Binding),
            _ => Err(invalid(match fields.text("component")?.or(fields.text("name")?).as_deref() {
                Some("operator_policy") => absent::OPERATOR_POLICIES,
                Some("cluster_name" | "cluster_tags") => "cluster names and cluster tags are not supported",
                _ => absent::PARAMETERS,
            })),
        }
    }

    fn vhost(&mut self, name: String, fields: &mut Fields) -> Result<Declaration, TopologyError> {
        fields.flatten("metadata")?;
        self.add_limits(&name, QuotaEntity::of_vhost(&name), fields.take("limits"));
        for flag in ["tracing", "protected_from_deletion"] {
            if fields.flag(flag, false)? {
                let label = Label { kind: Kind::Key, name: flag.to_owned(), vhost: name.clone() };
                self.report.leave_out(label, "this virtual host setting is not supported");
            }
        }
        Ok(Declaration::Vhost { name, metadata: fields.vhost_metadata()?.filter(|_| !self.is_moved) })
    }

    /// The virtual host that a row goes to.
    fn place(&self, named: Option<String>) -> String {
        named.filter(|_| !self.is_moved).unwrap_or_else(|| self.vhost.clone())
    }

    fn leave_out_key(&mut self, key: &str, reason: impl fmt::Display) {
        self.report.leave_out(Label { kind: Kind::Key, name: key.to_owned(), vhost: String::new() }, reason);
    }
}

/// `rabbitmqctl export_definitions` writes the type beside the arguments, in some versions as the name of its Erlang
/// module.
fn queue(vhost: String, fields: &mut Fields) -> Result<Declaration, TopologyError> {
    let name = fields.required("name")?;
    let mut queue = fields.queue(vhost, name)?;
    let kind = fields.text("type")?.unwrap_or_default();
    if let kind @ ("quorum" | "stream") = kind.trim_start_matches("rabbit_").trim_end_matches("_queue") {
        queue.arguments.entry(QUEUE_TYPE.to_owned()).or_insert_with(|| Scalar::Text(kind.to_owned()));
    }
    Ok(Declaration::Queue(queue))
}

fn stream(vhost: String, fields: &mut Fields) -> Result<StreamDeclaration, TopologyError> {
    let name = fields.required("name")?;
    let key = fields.required("kind")?;
    let rules = match LogKind::of_key(&key) {
        Some(LogKind::RedisStream) => None,
        Some(LogKind::JetStream | LogKind::Bucket) => Some(SubjectStream {
            subjects: serde_json::from_value(fields.take("subjects"))
                .map_err(|why| invalid(format!("'subjects': {why}")))?,
            limits: serde_json::from_value(fields.take("limits")).map_err(|why| invalid(format!("'limits': {why}")))?,
            note: fields.required("note")?,
        }),
        Some(LogKind::Topic | LogKind::Queue | LogKind::RabbitStream | LogKind::RedisStrings) | None => {
            return Err(invalid(format!("'kind' must be redis_stream, jetstream_stream or bucket, not {key:.80}")));
        }
    };
    Ok(StreamDeclaration { vhost, name, rules })
}

fn subjects_exchange(vhost: String, fields: &mut Fields) -> Result<Declaration, TopologyError> {
    if fields.required("name")? != SUBJECTS_EXCHANGE {
        return Err(invalid(format!("{OWN_EXCHANGES} can contain only the exchange {SUBJECTS_EXCHANGE}")));
    }
    Ok(Declaration::SubjectsExchange(vhost))
}

fn holds_limits(parameter: &Value) -> bool {
    parameter["component"] == limits::COMPONENT
}

fn vhost_limits(vhost: &str, parameter: &mut Fields) -> Result<QuotaChange, TopologyError> {
    parameter.take("component");
    parameter.take("name");
    limits::read(QuotaEntity::of_vhost(vhost), parameter.take("value"))
}

/// Whether a row is of something that the server makes by itself.
fn is_implied(kind: Kind, row: &Value) -> bool {
    match kind {
        Kind::Exchange => row["name"].as_str().is_some_and(is_predeclared),
        Kind::Binding => row["source"] == "",
        Kind::Parameter => holds_limits(row) && limits::are_none(&row["value"]),
        Kind::GlobalParameter => PROVENANCE.iter().any(|name| row["name"] == *name),
        _ => false,
    }
}

fn name_of(row: &Value) -> Option<String> {
    let text = |field: &str| row[field].as_str();
    match text("name").or(text("user")) {
        Some(name) => Some(name.to_owned()),
        None => {
            Some(format!("{} -> {} ({})", text("source")?, text("destination")?, text("routing_key").unwrap_or("")))
        }
    }
}

/// The part `file` of a form (RFC 7578), as `curl -F file=@definitions.json` sends it.
/// No line of JSON begins with two dashes.
fn uploaded_file(body: &[u8]) -> Option<&[u8]> {
    let part = Regex::new(r#"(?s-u)\A--.*?; name="?file\b.*?\r\n\r\n(.*?)\r\n--"#).ok()?;
    Some(part.captures(body)?.get(1)?.as_bytes())
}

/// The top of a document. A key that comes twice, as in files joined by hand, is rejected: a plain map would drop the
/// first list.
struct Keys(Map<String, Value>);

impl<'de> Deserialize<'de> for Keys {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self(Map::new()))
    }
}

impl<'de> Visitor<'de> for Keys {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"definitions such as {"queues": [...], "exchanges": [...]}"#)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some(key) = entries.next_key::<String>()? {
            if self.0.contains_key(&key) {
                return Err(A::Error::custom(format!("duplicate key '{key}'")));
            }
            self.0.insert(key, entries.next_value()?);
        }
        Ok(self)
    }
}
