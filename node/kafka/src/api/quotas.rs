//! What the two APIs of quotas share: Kafka's types of entities, and the rejection of bad input.
use wire::kafka::ErrorCode;

use crate::errors::KafkaError;

pub(super) const USER: &str = "user";
pub(super) const CLIENT_ID: &str = "client-id";
pub(super) const IP: &str = "ip";

pub(super) fn unknown_type(kind: &str) -> String {
    format!("unknown entity type '{kind:.100}': use {USER}, {CLIENT_ID} or {IP}")
}

pub(super) fn invalid(why: impl Into<String>) -> KafkaError {
    KafkaError::new(ErrorCode::InvalidRequest, why)
}
