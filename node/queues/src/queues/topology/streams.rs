//! Describes a Redis stream, a JetStream stream or a NATS key-value bucket, so that an import or a restore can create
//! it exactly as a Redis or NATS client would have.
//!
//! Invariant: a declaration never changes an existing stream, because a new limit could delete the stream's messages.

use model::controller::internal::STRINGS_TOPIC;
use model::controller::topology::{
    DEFAULT_VHOST, LogKind, NewStream, Origin, PutStream, Queue, SubjectStream, TopologyChange,
};
use model::controller::{Image, TopologyError};
use model::limits::ARGUMENT_BYTES_MAX;
use model::named::Named;
use model::stream::StreamLimits;
use model::subject;
use node_cluster::random_topic_id;
use serde::{Deserialize, Serialize};

/// The definition of a Redis stream, a JetStream stream or a NATS key-value bucket, as exports and backups contain it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamDeclaration {
    pub vhost: String,
    pub name: String,
    /// The subjects and limits of a JetStream stream or a NATS key-value bucket, or `None` for Redis data. The change
    /// counter `limits.version` is ignored when a stream is created from this definition.
    pub rules: Option<SubjectStream>,
}

/// The reason why a Redis or NATS stream from an import or a backup cannot be created: its definition is invalid, or
/// conflicts with an existing stream.
#[derive(Debug, thiserror::Error)]
enum DeclarationError {
    #[error("a Redis stream must be in the vhost '/'")]
    RedisVhost,
    #[error("the name of a {kind} must not contain whitespace, '.', '*', '>', '/' or '\\'")]
    InvalidName { kind: LogKind },
    #[error("window_ms must be above 0, and the other limits above 0 or null")]
    LimitNotPositive,
    #[error("per_key needs is_indexed")]
    IndexRequired,
    #[error("marker_ttl_ms must be at least 1000, and needs allows_ttl and is_indexed")]
    InvalidMarkerTtl,
    #[error("the note must be at most {ARGUMENT_BYTES_MAX} bytes long")]
    NoteTooLong,
    /// The stream's list of NATS subjects is invalid, for example because a subject is malformed.
    #[error("{reason}")]
    InvalidSubjects { reason: String },
    #[error("'{name}' is a {existing}, not a {declared}")]
    KindMismatch { name: String, existing: LogKind, declared: LogKind },
    #[error("'{name}' already exists with different subjects or limits: change them with a NATS client")]
    RulesMismatch { name: String },
}

impl StreamDeclaration {
    /// Returns the definition from which an existing Redis or NATS stream can be recreated. Returns `None` for a Kafka
    /// topic, and for a RabbitMQ queue or stream.
    pub fn of(image: &Image, queue: &Queue) -> Option<Self> {
        let rules = match queue.kind() {
            LogKind::Topic | LogKind::Queue | LogKind::RabbitStream => return None,
            LogKind::RedisStream | LogKind::RedisStrings => None,
            LogKind::JetStream | LogKind::Bucket => Some(SubjectStream::clone(image.streams().subject_stream(queue)?)),
        };
        Some(Self { vhost: queue.vhost.clone(), name: queue.name.clone(), rules })
    }

    pub fn kind(&self) -> LogKind {
        match self.rules {
            Some(_) => LogKind::of_nats(&self.name),
            None if self.is_strings() => LogKind::RedisStrings,
            None => LogKind::RedisStream,
        }
    }

    /// Returns whether this definition describes the internal log that stores all Redis string keys, which is
    /// recognized by its reserved name and its empty virtual host. Only a restore from a backup accepts such a
    /// definition.
    pub fn is_strings(&self) -> bool {
        self.vhost.is_empty() && self.name == STRINGS_TOPIC
    }

    /// Returns the controller command that creates this stream, or `None` if the cluster metadata `image` already
    /// contains an equivalent stream.
    pub(super) fn change(&self, image: &Image) -> Result<Option<TopologyChange>, TopologyError> {
        let precondition = |error: DeclarationError| TopologyError::Precondition(error.to_string());
        self.check().map_err(precondition)?;
        if let Some(known) = image.topology.vhost(&self.vhost).and_then(|vhost| vhost.queue(&self.name)) {
            return self.check_same(image, known).map(|()| None).map_err(precondition);
        }

        let topic = random_topic_id();
        Ok(Some(match self.rules.clone() {
            None => TopologyChange::DeclareStream(NewStream::of_own_topic(&self.name, topic, Origin::Redis)),
            Some(mut stream) => {
                stream.limits.version = 1;
                TopologyChange::PutStream(Named(PutStream { name: self.name.clone(), topic, stream }))
            }
        }))
    }

    /// Checks that an imported stream definition follows the same rules as one from a Redis or NATS client, such as a
    /// valid name and positive limits.
    fn check(&self) -> Result<(), DeclarationError> {
        let Some(rules) = &self.rules else {
            let is_reachable = self.vhost == DEFAULT_VHOST;
            return if is_reachable { Ok(()) } else { Err(DeclarationError::RedisVhost) };
        };
        if !subject::is_name(&self.name) {
            return Err(DeclarationError::InvalidName { kind: self.kind() });
        }

        let StreamLimits { messages, bytes, per_key, age_ms, window_ms, is_indexed, .. } = rules.limits;
        if [messages, bytes, per_key].contains(&Some(0)) || age_ms.is_some_and(|ms| ms <= 0) || window_ms <= 0 {
            return Err(DeclarationError::LimitNotPositive);
        }
        if per_key.is_some() && !is_indexed {
            return Err(DeclarationError::IndexRequired);
        }
        let StreamLimits { allows_ttl, marker_ttl_ms, is_sealed, .. } = rules.limits;
        if marker_ttl_ms.is_some_and(|ms| ms < 1_000 || !allows_ttl || !(is_indexed || is_sealed)) {
            return Err(DeclarationError::InvalidMarkerTtl);
        }
        if rules.note.len() > ARGUMENT_BYTES_MAX {
            return Err(DeclarationError::NoteTooLong);
        }
        rules.check_patterns().map_err(|reason| DeclarationError::InvalidSubjects { reason })
    }

    /// Checks that the existing stream `known` has the same kind, subjects and limits as this imported definition. The
    /// stored copy of the NATS client's JSON configuration is not compared, because it contains the stream's creation
    /// time.
    fn check_same(&self, image: &Image, known: &Queue) -> Result<(), DeclarationError> {
        if known.kind() != self.kind() {
            return Err(DeclarationError::KindMismatch {
                name: self.name.clone(),
                existing: known.kind(),
                declared: self.kind(),
            });
        }
        let Some((has, wants)) = image.streams().subject_stream(known).zip(self.rules.as_ref()) else { return Ok(()) };

        // Accept an existing stream that allows per-message TTLs although the imported definition does not. A NATS
        // client may have enabled them implicitly since the definition was exported.
        let allows_ttl = has.limits.allows_ttl || wants.limits.allows_ttl;
        let limits = StreamLimits { version: has.limits.version, allows_ttl, ..wants.limits };
        if has.subjects != wants.subjects || has.limits != limits {
            return Err(DeclarationError::RulesMismatch { name: self.name.clone() });
        }
        Ok(())
    }
}
