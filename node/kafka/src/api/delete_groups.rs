//! DeleteGroups (42): groups of any type without members, and their offsets with them (KIP-229).
use futures::future::join_all;
use node_cluster::access::{Delete, GroupName};
use wire::kafka::messages::delete_groups::DeletableGroupResult;
use wire::kafka::messages::{DeleteGroupsRequest, DeleteGroupsResponse};
use wire::kafka::{ErrorCode, Str};

use super::groups::code;
use crate::Call;

pub(crate) async fn answer(call: Call, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let results = join_all(request.groups_names.into_iter().map(|group| result(&call, group))).await;
    call.note_change(results.iter().filter(|result| result.error_code == 0).map(|result| &result.group_id));
    DeleteGroupsResponse { results, ..Default::default() }
}

async fn result(call: &Call, group_id: Str) -> DeletableGroupResult {
    let error_code = delete(call, &group_id).await.err().unwrap_or(ErrorCode::None).code();
    DeletableGroupResult { group_id, error_code, ..Default::default() }
}

async fn delete(call: &Call, group: &Str) -> Result<(), ErrorCode> {
    let group = call.authorize(Delete, GroupName(group.as_str()))?;
    call.handles().shares.delete_group(group).await.map_err(|denied| code(&denied))
}
