//! The resource type BROKER_LOGGER of the config APIs (KIP-412): this node's log levels, by log4j's names.
//! As in Kafka, a change is not stored: it lasts until the process ends.
use model::controller::security::Resource;
use model::controller::{ConfigOp, OpKind};
use node_base::telemetry::levels;
use node_cluster::access::{AlterConfigs, DescribeConfigs};
use tracing::level_filters::LevelFilter;
use wire::kafka::ErrorCode;
use wire::kafka::messages::describe_configs::DescribeConfigsResourceResult;

use crate::Call;
use crate::errors::KafkaError;

/// Kafka's ConfigSource DYNAMIC_BROKER_LOGGER_CONFIG.
const SOURCE: i8 = 6;

/// Every logger with its level.
pub(super) fn describe(call: &Call, node: &str) -> Result<Vec<DescribeConfigsResourceResult>, KafkaError> {
    call.authorize(DescribeConfigs, Resource::CLUSTER)?;
    check_node(call, node)?;
    let entry = |(logger, level): (&str, LevelFilter)| DescribeConfigsResourceResult {
        name: logger.to_owned().into(),
        value: Some(level.to_string().to_uppercase().into()),
        config_source: SOURCE,
        ..Default::default()
    };
    Ok(levels::all().into_iter().map(entry).collect())
}

/// Changes all the levels that `ops` name, or none.
pub(super) fn alter(call: &Call, node: &str, ops: &[ConfigOp], validate_only: bool) -> Result<(), KafkaError> {
    call.authorize(AlterConfigs, Resource::CLUSTER)?;
    call.note_change(["log levels"]);
    check_node(call, node)?;
    let loggers: Vec<&str> = levels::all().into_keys().collect();
    let mut changes = Vec::new();
    for op in ops {
        let Some(logger) = loggers.iter().find(|logger| **logger == op.key) else {
            let words = format!("Logger {:.255} does not exist. The loggers are: {}.", op.key, loggers.join(", "));
            return Err(KafkaError::new(ErrorCode::InvalidConfig, words));
        };
        changes.push((*logger, level(op)?));
    }
    if !validate_only {
        for (logger, level) in changes {
            levels::set(logger, level);
        }
    }
    Ok(())
}

/// The level that a step sets; none if it deletes the level.
fn level(op: &ConfigOp) -> Result<Option<LevelFilter>, KafkaError> {
    match (op.kind, op.value.as_deref().unwrap_or_default().to_uppercase().as_str()) {
        (OpKind::Delete, _) => Ok(None),
        (OpKind::Set, "FATAL") => Ok(Some(LevelFilter::ERROR)),
        (OpKind::Set, name @ ("OFF" | "ERROR" | "WARN" | "INFO" | "DEBUG" | "TRACE")) => Ok(name.parse().ok()),
        (OpKind::Set, other) => {
            let words =
                format!("The level of {} must be OFF, ERROR, WARN, INFO, DEBUG or TRACE, not {other:.255}.", op.key);
            Err(KafkaError::new(ErrorCode::InvalidConfig, words))
        }
        _ => Err(KafkaError::new(ErrorCode::InvalidRequest, "A log level can only be set or deleted.")),
    }
}

fn check_node(call: &Call, node: &str) -> Result<(), KafkaError> {
    let this = call.handles().node_id();
    if node.parse() == Ok(this.0) {
        return Ok(());
    }
    Err(KafkaError::new(
        ErrorCode::InvalidRequest,
        format!("A request for the log levels of node '{node:.255}' must be sent to that node, not to node {this}."),
    ))
}
