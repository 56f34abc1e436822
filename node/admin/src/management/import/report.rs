//! What becomes of a definitions document, for its sender and for the log.
//! Bounded: `LISTED_MAX` rows are named, all are counted.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Serialize, Serializer};
use serde_json::json;

const LISTED_MAX: usize = 10_000;
/// Rows that the log and the `reason` of an error name.
const SPELLED_OUT_MAX: usize = 50;

/// What a row declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Vhost,
    Policy,
    Queue,
    /// A Redis stream, a JetStream stream or a bucket.
    Stream,
    Exchange,
    Binding,
    User,
    Permission,
    /// The limits of one user or virtual host.
    Limit,
    Parameter,
    GlobalParameter,
    /// A key of the document, or a field of its rows, that is not known.
    Key,
}

impl Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Vhost => "vhost",
            Self::Policy => "policy",
            Self::Queue => "queue",
            Self::Stream => "stream",
            Self::Exchange => "exchange",
            Self::Binding => "binding",
            Self::User => "user",
            Self::Permission => "permission",
            Self::Limit => "limit",
            Self::Parameter => "parameter",
            Self::GlobalParameter => "global parameter",
            Self::Key => "key",
        })
    }
}

impl Serialize for Kind {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

/// How a person finds a row in the document.
#[derive(Clone, Debug, Serialize)]
pub struct Label {
    pub kind: Kind,
    pub name: String,
    /// Empty for what belongs to no virtual host.
    pub vhost: String,
}

#[derive(Clone, Debug, Serialize)]
pub struct LeftOut {
    #[serde(flatten)]
    label: Label,
    reason: String,
}

impl Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Label { kind, name, vhost } = &self.label;
        match vhost.as_str() {
            "" => write!(f, "{kind} '{name}': {}", self.reason),
            _ => write!(f, "{kind} '{name}' in vhost '{vhost}': {}", self.reason),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The node has imported nothing since it started.
    #[default]
    None,
    DryRun,
    Running,
    Done,
    Interrupted,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    pub state: Stage,
    /// Rows that still have to be made.
    pub remaining: usize,
    /// Rows that are there, whether they were made or found.
    pub taken: BTreeMap<Kind, usize>,
    /// Rows that were made or changed.
    pub made: BTreeMap<Kind, usize>,
    pub left_out_count: usize,
    pub left_out: Vec<LeftOut>,
    /// Queues without a type that dead-letter messages at a policy's `delivery-limit`, unlike in RabbitMQ.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub delivery_limited: Vec<Label>,
}

impl Report {
    pub fn count_taken(&mut self, kind: Kind) {
        *self.taken.entry(kind).or_default() += 1;
    }

    pub fn count_made(&mut self, kind: Kind) {
        self.count_taken(kind);
        *self.made.entry(kind).or_default() += 1;
    }

    pub fn count(&mut self, label: Label, outcome: Result<(), impl Display>) {
        match outcome {
            Ok(()) => self.count_made(label.kind),
            Err(reason) => self.leave_out(label, reason),
        }
    }

    pub fn leave_out(&mut self, label: Label, reason: impl Display) {
        self.left_out_count += 1;
        if self.left_out.len() < LISTED_MAX {
            self.left_out.push(LeftOut { label, reason: reason.to_string() });
        }
    }

    pub fn note_limited(&mut self, label: Label) {
        if self.delivery_limited.len() < LISTED_MAX {
            self.delivery_limited.push(label);
        }
    }

    /// rabbitmqadmin shows no report, and refers its user to the server's log.
    pub fn log(&self) {
        for row in self.left_out.iter().take(SPELLED_OUT_MAX) {
            tracing::warn!(row = row.to_string(), "skipped a definition during the import");
        }
        for Label { name, vhost, .. } in self.delivery_limited.iter().take(SPELLED_OUT_MAX) {
            tracing::warn!(
                queue = name,
                vhost,
                "this queue dead-letters messages at a policy's delivery limit, because it has no type; the limit \
                 does not apply to queues declared as classic"
            );
        }
        let made: usize = self.made.values().sum();
        let found = self.taken.values().sum::<usize>() - made;
        tracing::info!(made, found, left_out = self.left_out_count, "the definitions import has ended");
    }

    /// The report with the two fields of an error.
    fn failed(&self, status: StatusCode, error: &str, reason: String) -> Response {
        let mut body = json!(self);
        body["error"] = error.into();
        body["reason"] = reason.into();
        (status, Json(body)).into_response()
    }
}

impl IntoResponse for Report {
    fn into_response(self) -> Response {
        if !matches!(self.state, Stage::Done | Stage::DryRun) {
            let reason =
                format!("The import stopped with {} entries remaining: send the document again.", self.remaining);
            return self.failed(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason);
        }
        // A set-up script that sends only its users, with their limits, goes on.
        let is_fault = |row: &LeftOut| match row.label.kind {
            Kind::User | Kind::Permission => false,
            Kind::Limit => !row.label.vhost.is_empty(),
            _ => true,
        };
        if self.taken.is_empty() && self.left_out.iter().any(is_fault) {
            let rows: Vec<String> = self.left_out.iter().take(SPELLED_OUT_MAX).map(LeftOut::to_string).collect();
            return self.failed(StatusCode::BAD_REQUEST, "bad_request", rows.join("\n"));
        }
        if self.left_out.is_empty() && self.delivery_limited.is_empty() && self.state == Stage::Done {
            return StatusCode::NO_CONTENT.into_response();
        }
        Json(self).into_response()
    }
}
