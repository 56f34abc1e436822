//! Consumer groups: members, lag and forced rebalances.

use axum::Json;
use axum::extract::State;

use super::nodes::Trial;
use super::problem::{InBody, InPath, Problem};
use crate::groups::{ConsumerGroup, Rebalanced};
use crate::rooms::Rooms;

/// The consumer groups, with the lag of each in records and seconds
#[utoipa::path(get, path = "/v1/groups", tag = "groups", responses((status = 200, description = "The groups of all coordinators, sorted by id", body = Vec<ConsumerGroup>)))]
pub async fn list(State(rooms): State<Rooms>) -> Json<Vec<ConsumerGroup>> {
    Json(rooms.groups.consumer_groups().await)
}

/// One consumer group, with its lag in records and seconds
#[utoipa::path(get, path = "/v1/groups/{group}", operation_id = "describe_group", tag = "groups", params(("group" = String, Path, description = "The group's id")),
    responses((status = 200, description = "The group as its coordinator sees it", body = ConsumerGroup),
        (status = "default", description = "There is no such group, or its coordinator does not answer", body = Problem, content_type = "application/problem+json")))]
pub async fn describe(
    State(rooms): State<Rooms>,
    InPath(group): InPath<String>,
) -> Result<Json<ConsumerGroup>, Problem> {
    match rooms.groups.consumer_group(&group).await {
        Ok(Some(found)) => Ok(Json(found)),
        Ok(None) => Err(Problem::not_found(format!("there is no group \"{group}\""))),
        Err(why) => Err(Problem::unavailable(format!("the coordinator of group \"{group}\" does not answer: {why}"))),
    }
}

/// Makes a consumer group rebalance, though nothing has changed in it
#[utoipa::path(post, path = "/v1/groups/{group}/rebalance", tag = "groups", params(("group" = String, Path, description = "The group's id")),
    request_body = Trial,
    responses((status = 200, description = "The rebalance has begun, or the dry run has passed", body = Rebalanced),
        (status = "default", description = "There is no such group, or it has no members", body = Problem, content_type = "application/problem+json")))]
pub async fn rebalance(
    State(rooms): State<Rooms>,
    InPath(group): InPath<String>,
    InBody(trial): InBody<Trial>,
) -> Result<Json<Rebalanced>, Problem> {
    Ok(Json(rooms.groups.rebalance_group(&group, trial.dry_run).await?))
}
