//! DeleteAcls (31): removes the ACLs that filters find, and lists each under the first filter that found it (KIP-140).
//! Invariant: filters search an image that the controller has confirmed, so no revocation misses an ACL.
use std::sync::Arc;

use model::controller::security::{Acl, SecurityChange};
use wire::kafka::ErrorCode;
use wire::kafka::messages::delete_acls::{DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use wire::kafka::messages::{DeleteAclsRequest, DeleteAclsResponse};

use super::acls::{Fields, check_enabled};
use super::control;
use crate::Call;
use crate::errors::KafkaError;

type Found = Result<Vec<Arc<Acl>>, KafkaError>;

pub(crate) async fn answer(call: Call, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let mut left = current_acls(&call).await;
    let mut found: Vec<Found> = Vec::new();
    for filter in request.filters.into_iter().map(fields) {
        let left =
            left.as_mut().map_err(|rejection| rejection.clone()).and_then(|left| filter.check_filter().map(|()| left));
        found.push(left.map(|left| left.extract_if(.., |acl| filter.finds(acl)).collect()));
        tokio::task::coop::consume_budget().await;
    }

    let removals = found.iter().flatten().flatten().map(|acl| Ok(SecurityChange::RemoveAcl(Acl::clone(acl))));
    let mut outcomes = control::secure_each(&call, removals.collect()).await.into_iter();
    let result = |found: Found| DeleteAclsFilterResult {
        error_code: KafkaError::code_of(found.as_ref().err()),
        error_message: found.as_ref().err().and_then(KafkaError::text),
        matching_acls: found.iter().flatten().zip(&mut outcomes).map(|(acl, outcome)| matching(acl, outcome)).collect(),
        ..Default::default()
    };
    DeleteAclsResponse { filter_results: found.into_iter().map(result).collect(), ..Default::default() }
}

async fn current_acls(call: &Call) -> Found {
    check_enabled(call)?;
    call.handles().cluster.security().may_secure(&call.caller).await.map_err(control::not_secured)?;
    let image = call.handles().confirmed_image().await.ok_or(ErrorCode::RequestTimedOut)?;
    Ok(image.security().rules.acls().to_vec())
}

fn fields(filter: DeleteAclsFilter) -> Fields {
    Fields {
        kind: filter.resource_type_filter,
        name: filter.resource_name_filter,
        pattern: filter.pattern_type_filter,
        principal: filter.principal_filter,
        host: filter.host_filter,
        operation: filter.operation,
        permission: filter.permission_type,
    }
}

/// An ACL that another request has just removed is gone all the same.
fn matching(acl: &Acl, outcome: Result<(), KafkaError>) -> DeleteAclsMatchingAcl {
    let rejection = outcome.err().filter(|rejection| rejection.code != ErrorCode::ResourceNotFound);
    let fields = Fields::of(acl);
    DeleteAclsMatchingAcl {
        error_code: KafkaError::code_of(rejection.as_ref()),
        error_message: rejection.as_ref().and_then(KafkaError::text),
        resource_type: fields.kind,
        resource_name: fields.name.unwrap_or_default(),
        pattern_type: fields.pattern,
        principal: fields.principal.unwrap_or_default(),
        host: fields.host.unwrap_or_default(),
        operation: fields.operation,
        permission_type: fields.permission,
        ..Default::default()
    }
}
