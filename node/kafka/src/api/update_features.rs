//! UpdateFeatures (57): raises or lowers finalized feature levels (KIP-584). Either all updates apply or none does.
use model::controller::{Command, FeatureUpdate, UpdateFeatures};
use node_cluster::outcome;
use wire::kafka::messages::update_features::{FeatureUpdateKey, UpdatableFeatureResult};
use wire::kafka::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use wire::kafka::{ErrorCode, Str};

use super::control::{self, clamp_timeout, reject_twice};
use crate::Call;
use crate::errors::KafkaError;

const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

pub(crate) async fn answer(call: Call, request: UpdateFeaturesRequest) -> UpdateFeaturesResponse {
    let names: Vec<Str> = request.feature_updates.iter().map(|update| update.feature.clone()).collect();
    let validate_only = request.validate_only;
    let version = call.version;
    let asked: Vec<(String, FeatureUpdateKey)> =
        request.feature_updates.into_iter().map(|update| (update.feature.as_str().to_owned(), update)).collect();
    let items = reject_twice(asked, |name| format!("Duplicate feature '{name}' in request."));
    let items: Vec<_> = items.into_iter().map(|item| item.and_then(|(_, update)| wanted(&update, version))).collect();
    let command = |updates| Command::UpdateFeatures(UpdateFeatures { updates, validate_only });
    let results = match items.iter().find_map(|item| item.as_ref().err().cloned()) {
        Some(rejection) => names.iter().map(|_| Err(rejection.clone())).collect(),
        None => control::each(&call, clamp_timeout(request.timeout_ms), items, command, outcome::each).await,
    };
    response(version, names.into_iter().zip(results.into_iter().map(Result::err)).collect())
}

/// What is asked of one feature. Version 0 has a flag where later ones have a type.
fn wanted(update: &FeatureUpdateKey, version: i16) -> Result<FeatureUpdate, KafkaError> {
    let may_lower = match (version, update.upgrade_type) {
        (0, _) => update.allow_downgrade,
        (_, UPGRADE) => false,
        (_, SAFE_DOWNGRADE | UNSAFE_DOWNGRADE) => true,
        (_, other) => {
            return Err(KafkaError::new(ErrorCode::InvalidRequest, format!("Unknown upgrade type {other}.")));
        }
    };
    Ok(FeatureUpdate { name: update.feature.as_str().to_owned(), level: update.max_version_level, may_lower })
}

/// The first rejection fails the whole request, as in Kafka 4. Versions below 2 also have a result for each feature.
fn response(version: i16, results: Vec<(Str, Option<KafkaError>)>) -> UpdateFeaturesResponse {
    let first = results.iter().find_map(|(_, rejection)| rejection.as_ref());
    let error_code = KafkaError::code_of(first);
    let error_message = first.and_then(KafkaError::text);

    let result = |(feature, rejection): (Str, Option<KafkaError>)| UpdatableFeatureResult {
        feature,
        error_code: KafkaError::code_of(rejection.as_ref()),
        error_message: rejection.as_ref().and_then(KafkaError::text),
        ..Default::default()
    };
    let results = if version < 2 { results.into_iter().map(result).collect() } else { Vec::new() };
    UpdateFeaturesResponse { error_code, error_message, results, ..Default::default() }
}
