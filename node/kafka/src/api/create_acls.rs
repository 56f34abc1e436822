//! CreateAcls (30): each ACL is added or rejected individually (KIP-140).
use model::controller::security::SecurityChange;
use wire::kafka::messages::create_acls::{AclCreation, AclCreationResult};
use wire::kafka::messages::{CreateAclsRequest, CreateAclsResponse};

use super::acls::{Fields, check_enabled};
use super::control;
use crate::Call;
use crate::errors::KafkaError;

pub(crate) async fn answer(call: Call, request: CreateAclsRequest) -> CreateAclsResponse {
    let change = |asked| check_enabled(&call).and_then(|()| fields(asked).acl()).map(SecurityChange::AddAcl);
    let changes = request.creations.into_iter().map(change).collect();

    let result = |outcome: Result<(), KafkaError>| AclCreationResult {
        error_code: KafkaError::code_of(outcome.as_ref().err()),
        error_message: outcome.err().and_then(|rejection| rejection.text()),
        ..Default::default()
    };
    let results = control::secure_each(&call, changes).await.into_iter().map(result).collect();
    CreateAclsResponse { results, ..Default::default() }
}

fn fields(asked: AclCreation) -> Fields {
    Fields {
        kind: asked.resource_type,
        name: Some(asked.resource_name),
        pattern: asked.resource_pattern_type,
        principal: Some(asked.principal),
        host: Some(asked.host),
        operation: asked.operation,
        permission: asked.permission_type,
    }
}
