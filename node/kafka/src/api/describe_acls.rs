//! DescribeAcls (29): the ACLs that a filter finds, by resource (KIP-140).
use std::sync::Arc;

use model::controller::security::{Acl, Resource};
use node_cluster::access::Describe;
use wire::kafka::messages::describe_acls::{AclDescription, DescribeAclsResource};
use wire::kafka::messages::{DescribeAclsRequest, DescribeAclsResponse};

use super::acls::{Fields, check_enabled};
use crate::Call;
use crate::errors::KafkaError;

pub(crate) async fn answer(call: Call, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = Fields {
        kind: request.resource_type_filter,
        name: request.resource_name_filter,
        pattern: request.pattern_type_filter,
        principal: request.principal_filter,
        host: request.host_filter,
        operation: request.operation,
        permission: request.permission_type,
    };
    match find(&call, &filter) {
        Ok(resources) => DescribeAclsResponse { resources, error_message: None, ..Default::default() },
        Err(rejection) => DescribeAclsResponse {
            error_code: rejection.code.code(),
            error_message: rejection.text(),
            ..Default::default()
        },
    }
}

fn find(call: &Call, filter: &Fields) -> Result<Vec<DescribeAclsResource>, KafkaError> {
    check_enabled(call)?;
    call.authorize(Describe, Resource::CLUSTER)?;
    filter.check_filter()?;

    let image = call.handles().image();
    let found: Vec<&Arc<Acl>> = image.security().rules.acls().iter().filter(|acl| filter.finds(acl)).collect();
    let by_resource =
        found.chunk_by(|one, next| (one.kind, one.is_prefix, &one.name) == (next.kind, next.is_prefix, &next.name));
    Ok(by_resource.map(resource).collect())
}

fn resource(acls: &[&Arc<Acl>]) -> DescribeAclsResource {
    let description = |acl: &&Arc<Acl>| {
        let Fields { principal, host, operation, permission, .. } = Fields::of(acl);
        AclDescription {
            principal: principal.unwrap_or_default(),
            host: host.unwrap_or_default(),
            operation,
            permission_type: permission,
            ..Default::default()
        }
    };
    let Fields { kind, name, pattern, .. } = Fields::of(acls[0]);
    DescribeAclsResource {
        resource_type: kind,
        resource_name: name.unwrap_or_default(),
        pattern_type: pattern,
        acls: acls.iter().map(description).collect(),
        ..Default::default()
    }
}
