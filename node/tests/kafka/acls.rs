//! The three ACL APIs in every version, and what their filters find.
use model::controller::security::{Acl, Authorization, Kind, Operation, Role, SecurityChange};
use wire::kafka::messages::create_acls::AclCreation;
use wire::kafka::messages::delete_acls::DeleteAclsFilter;
use wire::kafka::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use wire::kafka::{ErrorCode, Str};

use crate::kafka::login::{add_user, secure};
use crate::support::client::Client;
use crate::support::node::{Node, start};

const ANY: i8 = 1;
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;

/// Lets bob read topics.
fn reading(name: &'static str, pattern: i8) -> AclCreation {
    AclCreation {
        resource_type: 2,
        resource_name: Str::from_static(name),
        resource_pattern_type: pattern,
        principal: Str::from_static("User:bob"),
        host: Str::from_static("*"),
        operation: 3,
        permission_type: 3,
        ..Default::default()
    }
}

impl Client {
    async fn create_acls(&mut self, version: i16, creations: Vec<AclCreation>) -> Vec<i16> {
        let response = self.call(version, &CreateAclsRequest { creations, ..Default::default() }).await;
        response.results.iter().map(|result| result.error_code).collect()
    }

    async fn describe_acls(
        &mut self,
        version: i16,
        name: Option<&'static str>,
        pattern: i8,
    ) -> Result<Vec<String>, i16> {
        let request = DescribeAclsRequest {
            resource_type_filter: ANY,
            resource_name_filter: name.map(Str::from_static),
            pattern_type_filter: pattern,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
            ..Default::default()
        };
        let response = self.call(version, &request).await;
        let names = response.resources.iter().map(|resource| resource.resource_name.to_string());
        if response.error_code == 0 { Ok(names.collect()) } else { Err(response.error_code) }
    }

    async fn delete_acls(&mut self, version: i16, pattern: i8) -> Result<usize, i16> {
        let filter = DeleteAclsFilter {
            resource_type_filter: ANY,
            resource_name_filter: None,
            pattern_type_filter: pattern,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
            ..Default::default()
        };
        let response = self.call(version, &DeleteAclsRequest { filters: vec![filter], ..Default::default() }).await;
        let result = &response.filter_results[0];
        if result.error_code == 0 { Ok(result.matching_acls.len()) } else { Err(result.error_code) }
    }
}

pub async fn client_of(node: &Node, name: &str, role: Option<Role>) -> Client {
    add_user(node, name, role).await;
    let mut client = node.client().await;
    assert_eq!(client.log_in(name, "pencil").await.error_code, 0);
    client
}

#[tokio::test]
async fn acls_are_created_found_and_deleted_in_every_version() {
    let node = start().await;
    assert_eq!(node.client().await.describe_acls(1, None, ANY).await, Err(ErrorCode::SecurityDisabled.code()));
    let mut ann = client_of(&node, "ann", Some(Role::Admin)).await;
    let invalid = ErrorCode::InvalidRequest.code();
    // No filter finds this one.
    let of_streams = Acl {
        kind: Kind::Vhost,
        is_prefix: false,
        name: "orders".to_owned(),
        principal: "User:bob".to_owned(),
        host: "*".to_owned(),
        operation: Operation::Read,
        is_deny: false,
    };
    secure(&node, SecurityChange::AddStreamsAcl(of_streams)).await;

    for version in 1..=3 {
        let good =
            [reading("orders", LITERAL), reading("*", LITERAL), reading("ord", PREFIXED), reading("x", PREFIXED)];
        assert_eq!(ann.create_acls(version, good.to_vec()).await, [0; 4]);
        let again = vec![reading("orders", MATCH), reading("orders", LITERAL), reading("", LITERAL)];
        assert_eq!(ann.create_acls(version, again).await, [invalid, 0, invalid]);

        assert_eq!(ann.describe_acls(version, Some("orders"), MATCH).await.unwrap(), ["*", "orders", "ord"]);
        assert_eq!(ann.describe_acls(version, Some("ord"), ANY).await.unwrap(), ["ord"]);
        assert_eq!(ann.describe_acls(version, None, 0).await, Err(invalid));
        assert_eq!(ann.delete_acls(version, PREFIXED).await, Ok(2));
        assert_eq!(ann.describe_acls(version, None, ANY).await.unwrap(), ["*", "orders"]);
        assert_eq!(ann.delete_acls(version, ANY).await, Ok(2));
    }
}

#[tokio::test]
async fn an_acl_to_alter_the_cluster_changes_acls_only_in_a_closed_cluster() {
    let node = start().await;
    let mut ann = client_of(&node, "ann", Some(Role::Admin)).await;
    let mut bob = client_of(&node, "bob", Some(Role::Operator)).await;
    let refused = ErrorCode::ClusterAuthorizationFailed.code();
    let altering = AclCreation { resource_type: 4, operation: 7, ..reading("kafka-cluster", LITERAL) };

    assert_eq!(ann.create_acls(3, vec![altering]).await, [0]);
    assert_eq!(bob.delete_acls(3, ANY).await, Err(refused));
    secure(&node, SecurityChange::Authorize(Authorization::Closed)).await;
    assert_eq!(bob.delete_acls(3, ANY).await, Ok(1));
    assert_eq!(bob.create_acls(3, vec![reading("*", LITERAL)]).await, [refused], "the role alone is not enough");
}
