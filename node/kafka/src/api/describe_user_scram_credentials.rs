//! DescribeUserScramCredentials (50): the mechanisms and iterations of users (KIP-554). Never shows a salt or a key.
use model::controller::security::{Algorithm, Resource, Security};
use node_cluster::access::Describe;
use wire::kafka::messages::describe_user_scram_credentials::{CredentialInfo, DescribeUserScramCredentialsResult};
use wire::kafka::messages::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
use wire::kafka::{ErrorCode, Str};

use super::scram_mechanism;
use crate::Call;
use crate::errors::KafkaError;

pub(crate) async fn answer(
    call: Call,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    if let Err(code) = call.authorize(Describe, Resource::CLUSTER) {
        return DescribeUserScramCredentialsResponse {
            error_code: code.code(),
            error_message: None,
            ..Default::default()
        };
    }

    let image = call.handles().image();
    let security = image.security();
    let mut names: Vec<String> =
        request.users.into_iter().flatten().map(|user| user.name.as_str().to_owned()).collect();
    if names.is_empty() {
        let with_keys = security.users.iter().filter(|(_, user)| !user.password.scram.is_empty());
        names = with_keys.map(|(name, _)| name.clone()).collect();
    }

    names.sort();
    let results = names.chunk_by(String::eq).map(|same| result(security, &same[0], same.len() == 1)).collect();
    DescribeUserScramCredentialsResponse { error_message: None, results, ..Default::default() }
}

fn result(security: &Security, name: &str, is_asked_once: bool) -> DescribeUserScramCredentialsResult {
    let info = |algorithm: Algorithm| {
        let iterations = security.users.get(name)?.password.scram.get(&algorithm)?.iterations.cast_signed();
        Some(CredentialInfo { mechanism: scram_mechanism(algorithm), iterations, ..Default::default() })
    };
    let infos: Vec<_> = Algorithm::ALL.into_iter().filter(|_| is_asked_once).filter_map(info).collect();
    let rejection = match (is_asked_once, infos.is_empty()) {
        (false, _) => {
            Some(KafkaError::new(ErrorCode::DuplicateResource, format!("Duplicate user '{name}' in request.")))
        }
        (_, true) => {
            Some(KafkaError::new(ErrorCode::ResourceNotFound, format!("The user '{name}' has no credential.")))
        }
        _ => None,
    };
    DescribeUserScramCredentialsResult {
        user: Str::from(name.to_owned()),
        error_code: KafkaError::code_of(rejection.as_ref()),
        error_message: rejection.as_ref().and_then(KafkaError::text),
        credential_infos: infos,
        ..Default::default()
    }
}
