//! AlterUserScramCredentials (51): sets or deletes the keys of users (KIP-554). The response has one result a user.
use std::collections::BTreeMap;

use model::controller::security::{Algorithm, SecurityChange};
use node_cluster::access::passwords;
use wire::kafka::messages::alter_user_scram_credentials::{AlterUserScramCredentialsResult, ScramCredentialUpsertion};
use wire::kafka::messages::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};
use wire::kafka::{ErrorCode, Str};

use super::{control, scram_mechanism};
use crate::Call;
use crate::errors::KafkaError;

pub(crate) async fn answer(call: Call, request: AlterUserScramCredentialsRequest) -> AlterUserScramCredentialsResponse {
    let deletions = request.deletions.iter().map(|one| (&one.name, deletion(&one.name, one.mechanism)));
    let upsertions = request.upsertions.iter().map(|one| (&one.name, upsertion(one)));
    let mut by_user = BTreeMap::new();
    for (name, change) in deletions.chain(upsertions) {
        let twice = || KafkaError::new(ErrorCode::DuplicateResource, "A request may change a user only once.");
        by_user.entry(name.as_str()).and_modify(|earlier| *earlier = Err(twice())).or_insert(change);
    }

    let (names, changes): (Vec<_>, Vec<_>) = by_user.into_iter().unzip();
    let result = |(name, outcome): (&str, Result<(), KafkaError>)| AlterUserScramCredentialsResult {
        user: Str::from(name.to_owned()),
        error_code: KafkaError::code_of(outcome.as_ref().err()),
        error_message: outcome.err().and_then(|rejection| rejection.text()),
        ..Default::default()
    };
    let results = names.into_iter().zip(control::secure_each(&call, changes).await).map(result).collect();
    AlterUserScramCredentialsResponse { results, ..Default::default() }
}

fn deletion(name: &Str, mechanism: i8) -> Result<SecurityChange, KafkaError> {
    Ok(SecurityChange::SetKeys { name: name.as_str().to_owned(), algorithm: algorithm(mechanism)?, keys: None })
}

fn upsertion(asked: &ScramCredentialUpsertion) -> Result<SecurityChange, KafkaError> {
    let algorithm = algorithm(asked.mechanism)?;
    let keys = passwords::scram_keys(algorithm, asked.iterations.cast_unsigned(), &asked.salt, &asked.salted_password);
    let keys = Some(keys.map_err(control::rejection)?);
    Ok(SecurityChange::SetKeys { name: asked.name.as_str().to_owned(), algorithm, keys })
}

fn algorithm(mechanism: i8) -> Result<Algorithm, KafkaError> {
    let known = Algorithm::ALL.into_iter().find(|algorithm| scram_mechanism(*algorithm) == mechanism);
    known.ok_or_else(|| {
        KafkaError::new(ErrorCode::UnsupportedSaslMechanism, format!("Unknown SCRAM mechanism {mechanism}."))
    })
}
