//! What the four config APIs share: Kafka's resource types, and this node's own config file as Kafka keys.
use model::NodeId;
use model::config::THREE_FOR_TWO;
use model::controller::image::Configs;
use model::controller::{Command, ConfigResource};
use node_cluster::access::Guarded;
use node_cluster::outcome;
use wire::kafka::{ErrorCode, Str};

use super::control::{self, DEFAULT_TIMEOUT, reject_twice};
use crate::Call;
use crate::errors::KafkaError;

/// Kafka's ConfigResource.Type on the wire.
pub(super) const TOPIC: i8 = 2;
/// A node, or all of them by the empty name.
pub(super) const BROKER: i8 = 4;
/// Log levels of a node.
pub(super) const BROKER_LOGGER: i8 = 8;
/// Telemetry subscriptions.
pub(super) const CLIENT_METRICS: i8 = 16;
/// Consumer groups.
pub(super) const GROUP: i8 = 32;

/// The resource of a request.
pub(super) fn resource(kind: i8, name: &str) -> Result<ConfigResource, KafkaError> {
    let reject = |words: &str| Err(KafkaError::new(ErrorCode::InvalidRequest, words));
    match kind {
        TOPIC => Ok(ConfigResource::Topic(name.to_owned())),
        BROKER if name.is_empty() => Ok(ConfigResource::Cluster),
        BROKER => match name.parse() {
            Ok(id) => Ok(ConfigResource::Node(NodeId(id))),
            Err(_) => {
                let words = format!("Node id must be an integer, but it is: {name}");
                Err(KafkaError::new(ErrorCode::InvalidRequest, words))
            }
        },
        BROKER_LOGGER => reject("Use IncrementalAlterConfigs to change log levels."),
        GROUP | CLIENT_METRICS if name.is_empty() => reject("The name of a group or a subscription must not be empty."),
        GROUP => Ok(ConfigResource::Group(name.to_owned())),
        CLIENT_METRICS => Ok(ConfigResource::ClientMetrics(name.to_owned())),
        _ => Err(KafkaError::new(ErrorCode::InvalidRequest, format!("Unsupported resource type: {kind}"))),
    }
}

/// What to change, by resource type and name as sent.
pub(super) type Asked<A> = ((i8, String), A);

/// Changes several resources with one command; `change` builds each resource's part of it. Returns the type, name and
/// rejection, if any, of each resource in request order.
pub(super) async fn alter<A, T: Guarded>(
    call: &Call,
    asked: Vec<Asked<A>>,
    change: impl Fn(ConfigResource, A) -> Result<T, KafkaError>,
    command: impl FnOnce(Vec<T>) -> Command,
) -> Vec<(i8, Str, Option<KafkaError>)> {
    let names: Vec<(i8, Str)> = asked.iter().map(|((kind, name), _)| (*kind, name.clone().into())).collect();
    let items = reject_twice(asked, |(kind, name)| format!("Duplicate resource '{name}' of type {kind} in request."));
    let items = items.into_iter().map(|item| {
        let ((kind, name), asked) = item?;
        change(resource(kind, &name)?, asked)
    });
    let items: Vec<Result<T, KafkaError>> = items.collect();
    let results = control::each(call, DEFAULT_TIMEOUT, items, command, outcome::each).await;
    names.into_iter().zip(results).map(|((kind, name), result)| (kind, name, result.err())).collect()
}

/// The settings of the node's own config file, by the names that Kafka has for them, with the client's listener.
pub(super) fn statics(call: &Call) -> Configs {
    let config = call.handles().config();
    let (name, kafka) = match &call.client.extra_listener {
        Some(extra) => (extra.name.to_ascii_uppercase(), &extra.listener),
        None => ("PLAINTEXT".to_owned(), &config.listeners.kafka),
    };
    let bound = kafka.bind.to_string();
    let advertised = kafka.advertise.clone().unwrap_or_else(|| bound.clone());
    let mut statics = Configs::from([
        ("node.id".to_owned(), config.node_id.to_string()),
        ("process.roles".to_owned(), "broker,controller".to_owned()),
        ("log.dirs".to_owned(), config.data.display().to_string()),
        ("listeners".to_owned(), format!("{name}://{bound}")),
        ("advertised.listeners".to_owned(), format!("{name}://{advertised}")),
        ("log.retention.check.interval.ms".to_owned(), config.storage.retention_check.as_millis().to_string()),
        ("replica.lag.time.max.ms".to_owned(), config.raft.replica_lag_max.as_millis().to_string()),
    ]);
    if let Some(rack) = &config.rack {
        statics.insert("broker.rack".to_owned(), rack.clone());
    }
    if !config.auto_create.enabled {
        statics.insert("auto.create.topics.enable".to_owned(), "false".to_owned());
    }
    if config.raft.three_replicas_for_two {
        statics.insert(THREE_FOR_TWO.to_owned(), "true".to_owned());
    }
    statics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_are_named_as_in_kafka() {
        assert_eq!(resource(TOPIC, "t"), Ok(ConfigResource::Topic("t".into())));
        assert_eq!(resource(BROKER, ""), Ok(ConfigResource::Cluster));
        assert_eq!(resource(BROKER, "2"), Ok(ConfigResource::Node(NodeId(2))));
        for (kind, name) in [(BROKER, "two"), (BROKER, "-1"), (GROUP, ""), (BROKER_LOGGER, "1"), (0, ""), (-7, "x")] {
            assert_eq!(resource(kind, name).unwrap_err().code, ErrorCode::InvalidRequest, "{kind} {name}");
        }
    }
}
