//! AlterClientQuotas (49): sets and removes quotas (KIP-546). Each entity's changes are made whole or not at all.
//! Never: changes one of RabbitMQ's limits, which Kafka's tools cannot show.
use std::collections::BTreeSet;

use model::controller::quotas::{QuotaChange, QuotaEntity, QuotaKey, QuotaName};
use node_cluster::MetadataChangeError;
use wire::kafka::Str;
use wire::kafka::messages::alter_client_quotas::{request, response};
use wire::kafka::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};

use super::control::{each_by, reject_twice, rejection};
use super::quotas::{CLIENT_ID, IP, USER, invalid, unknown_type};
use crate::Call;
use crate::errors::{KafkaError, Verb, forbidden_code};

pub(crate) async fn answer(call: Call, request: AlterClientQuotasRequest) -> AlterClientQuotasResponse {
    let keyed = request.entries.iter().map(|asked| (parts(asked), asked)).collect();
    let items = reject_twice(keyed, |_| "duplicate quota entity in the request".to_owned());
    let changes = items.into_iter().map(|item| change(item?.1)).collect();
    let results = each_by(changes, |changes| alter(&call, changes, request.validate_only)).await;

    let echo = |part: request::EntityData| response::EntityData {
        entity_type: part.entity_type,
        entity_name: part.entity_name,
        ..Default::default()
    };
    let entries = request.entries.into_iter().zip(results).map(|(asked, result)| response::EntryData {
        error_code: KafkaError::code_of(result.as_ref().err()),
        error_message: result.as_ref().err().and_then(KafkaError::text),
        entity: asked.entity.into_iter().map(echo).collect(),
        ..Default::default()
    });
    AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() }
}

async fn alter(
    call: &Call,
    changes: Vec<QuotaChange>,
    validate_only: bool,
) -> Result<Vec<Result<(), KafkaError>>, KafkaError> {
    match call.handles().cluster.settings().change_quotas(&call.caller, changes, validate_only).await {
        Ok(results) => Ok(results.into_iter().map(|result| result.map_err(rejection)).collect()),
        Err(MetadataChangeError::Refused(error)) => Err(rejection(error)),
        Err(MetadataChangeError::Controller(error)) => Err(Verb::Control.rejection(&error)),
        Err(MetadataChangeError::Forbidden(forbidden)) => Err(forbidden_code(&forbidden).into()),
    }
}

/// The types and names of an entry's entity.
fn parts(asked: &request::EntryData) -> BTreeSet<(&str, Option<&str>)> {
    asked.entity.iter().map(|part| (part.entity_type.as_str(), part.entity_name.as_ref().map(Str::as_str))).collect()
}

fn change(asked: &request::EntryData) -> Result<QuotaChange, KafkaError> {
    let mut entity = QuotaEntity::default();
    for (kind, name) in parts(asked) {
        let part = match kind {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            IP => &mut entity.ip,
            _ => return Err(invalid(unknown_type(kind))),
        };
        if part.replace(name.map_or(QuotaName::Default, |name| QuotaName::Named(name.to_owned()))).is_some() {
            return Err(invalid(format!("duplicate entity type {kind} in the quota entity")));
        }
    }

    let mut values = Vec::new();
    for op in &asked.ops {
        let name = op.key.as_str();
        match (QuotaKey::named(name).map(QuotaKey::is_limit), op.remove) {
            // As in Kafka, removing an unknown key is no error.
            (None | Some(true), true) => {}
            (Some(true), false) => {
                return Err(invalid(format!("{name} cannot be set through the Kafka API: use `flotilla quota set`")));
            }
            _ => values.push((name, (!op.remove).then_some(op.value))),
        }
    }
    QuotaChange::new(entity, values).map_err(rejection)
}
