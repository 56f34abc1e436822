//! Rejects the topic configs that would shorten the retention of a protected JetStream stream (ADR 080). The node that
//! gets the request checks this, because stored changes of configs must replay unchanged.

use super::{LogOperation, Queue};
use crate::controller::{Code, Command, ConfigResource, Error, Image};

impl Command {
    /// The resources whose configs this command changes, if it is Kafka's AlterConfigs or IncrementalAlterConfigs.
    pub fn config_resources(&self) -> Vec<&ConfigResource> {
        match self {
            Self::AlterConfigs(alter) => alter.changes.iter().map(|(resource, _)| resource).collect(),
            Self::IncrementalAlterConfigs(alter) => alter.changes.iter().map(|change| &change.resource).collect(),
            _ => Vec::new(),
        }
    }
}

/// Checks that a command of Kafka's AlterConfigs or IncrementalAlterConfigs shortens the retention of no stream that is
/// sealed or has `deny_purge`.
///
/// # Errors
/// Such a stream could lose records sooner than it does in `image`.
pub fn check_retention(image: &Image, command: &Command) -> Result<(), Error> {
    // A stream inherits no retention from the cluster or from a node.
    for resource in command.config_resources() {
        let ConfigResource::Topic(name) = resource else { continue };
        let Some(stream) = image.topic(name).and_then(|topic| image.queue_of_topic(topic.id)) else { continue };
        let Err(rejection) = image.check_kind(stream, LogOperation::KafkaTrim) else { continue };

        let mut changed = image.clone();
        let _the_controller_reports_invalid_configs = command.clone().try_on(&mut changed);
        if keeps_less(image, &changed, stream) {
            return Err(Error::new(Code::PolicyViolation, rejection.to_string()));
        }
    }
    Ok(())
}

fn keeps_less(before: &Image, after: &Image, stream: &Queue) -> bool {
    // The stream's own age deletes older records anyway, unless publishers can exempt their records from that age.
    let limits = before.streams().subject_stream(stream).map(|rules| rules.limits);
    let age_ms = limits.filter(|limits| !limits.allows_ttl).and_then(|limits| limits.age_ms);
    let retention = |image: &Image| {
        let rules = image.configs().retention(image.topic_by_id(stream.topic)?, None).within(age_ms, None);
        Some((rules.ms.unwrap_or(i64::MAX), rules.bytes.unwrap_or(u64::MAX)))
    };
    match (retention(before), retention(after)) {
        (Some((old_ms, old_bytes)), Some((new_ms, new_bytes))) => new_ms < old_ms || new_bytes < old_bytes,
        _ => false,
    }
}
