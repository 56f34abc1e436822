//! DeleteGroups (42): groups without members, and their offsets with them (KIP-229).
use futures::future::join_all;
use model::coordinator::{Command, Reply};
use node_core::access::Run;
use wire::kafka::messages::delete_groups::DeletableGroupResult;
use wire::kafka::messages::{DeleteGroupsRequest, DeleteGroupsResponse};
use wire::kafka::{ErrorCode, Str};

use super::groups::{code, refusal};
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
    let command = call.authorize(Run, Command::DeleteGroup(group.to_string()))?;
    match call.rooms().groups.group_command(group.as_str(), command).await {
        Ok(Reply::Done(deleted)) => deleted.map_err(refusal),
        Ok(_) => Err(ErrorCode::UnknownServerError),
        Err(denied) => Err(code(&denied)),
    }
}
