//! Responses between a queue's leader and its gateways that have no variant of their own in the peer format.
//!
//! Nodes of older releases must be able to decode these responses, so each is sent as an existing variant with another
//! name. Only this file defines that mapping.
use model::{GroupId, NodeId};
use node_base::rpc::queues::{ConsumerRefused, Request, Response, Unpublished};

use crate::context::DeliveryContext;

/// The outcome of a publish whose leader was deposed before the commit. The gateway resends the message, as after
/// `NotHere`, but the log may already contain a copy. `Early` is free for this purpose, because it otherwise applies
/// only to dead letters.
pub(crate) const MAYBE_APPENDED: Unpublished = Unpublished::Early;

/// The text of `Unpublished::Failed` for a resent message that the leader neither stores nor confirms.
pub(crate) const FIRST_COPY_UNKNOWN: &str =
    "the leader changed, and the new leader cannot determine whether the record was stored";

/// The response to a purge or a seek whose leader was deposed before the commit. `Full` otherwise applies only to
/// mailboxes, and no release repeats a request after it.
pub(crate) const MAYBE_CHANGED: Response = Response::Full;

/// A gateway's response to `Request::ReportConsumers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GatewayState {
    /// The gateway has no consumers of the queue, and nothing to report.
    Idle,
    /// The gateway is about to report its consumers with `Request::SyncConsumers`.
    WillSync,
}

impl GatewayState {
    pub(crate) fn response(self) -> Response {
        match self {
            Self::Idle => Response::Done,
            Self::WillSync => Response::NotHere,
        }
    }

    fn of(response: &Response) -> Self {
        if *response == Response::Done { Self::Idle } else { Self::WillSync }
    }
}

impl DeliveryContext {
    /// Asks `gateway` to report its consumers of the queue in `group`. The request is queued before this function
    /// returns. The future yields `None` if the gateway does not respond.
    pub(crate) fn ask_gateway(
        &self,
        gateway: NodeId,
        group: GroupId,
    ) -> impl Future<Output = Option<GatewayState>> + use<> {
        let answer = self.send_request(gateway, group, Request::ReportConsumers, Vec::new());
        async move { answer.await.ok().map(|(response, _)| GatewayState::of(&response)) }
    }
}

/// Why a leader does not admit a consumer that a gateway reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotAdmitted {
    /// The queue has an exclusive consumer, or this consumer wants exclusive access and the queue has other consumers.
    Exclusive,
    /// The leader redelivered messages that the consumer holds, because the consumer's gateway was unresponsive.
    MessagesLost,
}

impl NotAdmitted {
    /// Builds the leader's response to `Request::SyncConsumers` from the numbers of the rejected consumers and the
    /// reasons.
    pub(crate) fn response(refused: Vec<(u64, Self)>) -> Response {
        let refused = refused.into_iter().map(|(consumer, why)| match why {
            Self::Exclusive | Self::MessagesLost => (consumer, ConsumerRefused::Exclusive),
        });
        Response::ConsumersSynced(refused.collect())
    }

    /// Recovers the reason for a rejection on the gateway, since both reasons are sent as the same variant. A consumer
    /// that `was_admitted` earlier is rejected only after its rank and its messages have gone to other consumers.
    pub(crate) fn of(refused: ConsumerRefused, was_admitted: bool) -> Self {
        match refused {
            ConsumerRefused::Exclusive if was_admitted => Self::MessagesLost,
            ConsumerRefused::Exclusive => Self::Exclusive,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_travel_as_the_variants_that_released_builds_use() {
        for (state, response) in [(GatewayState::Idle, Response::Done), (GatewayState::WillSync, Response::NotHere)] {
            assert_eq!(state.response(), response);
            assert_eq!(GatewayState::of(&response), state);
        }

        let response = NotAdmitted::response(vec![(1, NotAdmitted::Exclusive), (2, NotAdmitted::MessagesLost)]);
        let on_the_wire = vec![(1, ConsumerRefused::Exclusive), (2, ConsumerRefused::Exclusive)];
        assert_eq!(response, Response::ConsumersSynced(on_the_wire));
    }
}
