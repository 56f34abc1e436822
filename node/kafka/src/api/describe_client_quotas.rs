//! DescribeClientQuotas (48): the entries of the table that pass a filter (KIP-546), without RabbitMQ's limits.
use std::collections::BTreeMap;
use std::net::IpAddr;

use model::controller::quotas::{QuotaEntity, QuotaName, quota_value};
use wire::kafka::messages::describe_client_quotas::{ComponentData, EntityData, EntryData, ValueData};
use wire::kafka::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use wire::kafka::{ErrorCode, Str};

use super::quotas::{CLIENT_ID, IP, USER, invalid, unknown_type};
use crate::Call;
use crate::errors::{KafkaError, forbidden_code};

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

pub(crate) async fn answer(call: Call, request: DescribeClientQuotasRequest) -> DescribeClientQuotasResponse {
    let found = describe(&call, &request);
    DescribeClientQuotasResponse {
        error_code: KafkaError::code_of(found.as_ref().err()),
        error_message: found.as_ref().err().and_then(KafkaError::text),
        entries: Some(found.unwrap_or_default()),
        ..Default::default()
    }
}

fn describe(call: &Call, request: &DescribeClientQuotasRequest) -> Result<Vec<EntryData>, KafkaError> {
    let table =
        call.handles().cluster.settings().quotas(&call.caller).map_err(|forbidden| forbidden_code(&forbidden))?;
    let mut filter = BTreeMap::new();
    for component in &request.components {
        let kind = component.entity_type.as_str();
        if filter.insert(kind, wanted_name(component)?).is_some() {
            return Err(invalid(format!("duplicate entity type {kind} in the quota filter")));
        }
    }
    if filter.contains_key(IP) && filter.len() > 1 {
        return Err(invalid("a quota filter cannot combine the entity type ip with user or client-id"));
    }

    let mut entries = Vec::new();
    for (entity, values) in table.iter() {
        let parts = parts(entity);
        let passes = filter.iter().all(|(kind, wanted)| {
            parts.get(kind).is_some_and(|name| wanted.as_ref().is_none_or(|wanted| wanted == *name))
        });
        let values = Vec::from_iter(values.iter().filter(|(key, _)| !key.is_limit()).map(|(key, value)| ValueData {
            key: Str::from_static(key.name()),
            value: quota_value(*value),
            ..Default::default()
        }));
        if passes && !values.is_empty() && (!request.strict || parts.len() == filter.len()) {
            let entity = parts.into_iter().map(|(kind, name)| shown(kind, name)).collect();
            entries.push(EntryData { entity, values, ..Default::default() });
        }
    }
    Ok(entries)
}

/// `None` stands for any name, also the default.
fn wanted_name(component: &ComponentData) -> Result<Option<QuotaName>, KafkaError> {
    let kind = component.entity_type.as_str();
    if ![USER, CLIENT_ID, IP].contains(&kind) {
        let code = if kind.is_empty() { ErrorCode::InvalidRequest } else { ErrorCode::UnsupportedVersion };
        return Err(KafkaError::new(code, unknown_type(kind)));
    }
    match (component.match_type, component.r#match.as_ref().map(Str::as_str)) {
        (MATCH_EXACT, Some(name)) => {
            // The table has one spelling for each address.
            let address = name.parse::<IpAddr>().ok().filter(|_| kind == IP);
            Ok(Some(QuotaName::Named(address.map_or_else(|| name.to_owned(), |ip| ip.to_canonical().to_string()))))
        }
        (MATCH_DEFAULT, None) => Ok(Some(QuotaName::Default)),
        (MATCH_ANY, None) => Ok(None),
        _ => Err(invalid(format!("the filter on {kind} must have match type 0 with a name, or 1 or 2 without a name"))),
    }
}

fn parts(entity: &QuotaEntity) -> BTreeMap<&'static str, &QuotaName> {
    let all = [(USER, &entity.user), (CLIENT_ID, &entity.client_id), (IP, &entity.ip)];
    all.into_iter().filter_map(|(kind, name)| Some((kind, name.as_ref()?))).collect()
}

fn shown(kind: &'static str, name: &QuotaName) -> EntityData {
    let entity_name = match name {
        QuotaName::Named(name) => Some(name.clone().into()),
        QuotaName::Default => None,
    };
    EntityData { entity_type: Str::from_static(kind), entity_name, ..Default::default() }
}
