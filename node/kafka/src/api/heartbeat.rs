//! Heartbeat (12): keeps a classic member's session alive. The response says whether the group is rebalancing.
use node_cluster::access::Read;
use node_groups::CoordinatorError;
use wire::kafka::ErrorCode;
use wire::kafka::messages::{HeartbeatRequest, HeartbeatResponse};

use super::groups::{code, who};
use crate::Call;

pub(crate) async fn answer(call: Call, request: HeartbeatRequest) -> HeartbeatResponse {
    let instance = request.group_instance_id.as_ref();
    let who = who(&request.group_id, &request.member_id, instance, request.generation_id);
    let beaten = match who.and_then(|who| call.authorize(Read, who)) {
        Ok(who) => call
            .handles()
            .groups
            .group_heartbeat(who)
            .await
            .map_or_else(|denied| rejection(&denied), |()| ErrorCode::None),
        Err(code) => code,
    };
    HeartbeatResponse { error_code: beaten.code(), ..Default::default() }
}

/// As in Kafka, a coordinator that still loads the group takes the member for alive: clients (aiokafka, sarama) end
/// their session over any other answer.
fn rejection(denied: &CoordinatorError) -> ErrorCode {
    match code(denied) {
        ErrorCode::CoordinatorLoadInProgress => ErrorCode::None,
        code => code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_gets_no_error_while_the_coordinator_loads() {
        assert_eq!(rejection(&CoordinatorError::Loading), ErrorCode::None);
        assert_eq!(rejection(&CoordinatorError::NotCoordinator), ErrorCode::NotCoordinator);
    }
}
