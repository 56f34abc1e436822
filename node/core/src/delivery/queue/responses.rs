//! The answers between a queue's leader and its gateways for which the peer format has no variants of their own.
//! Released builds must decode them, so they travel as other variants; only this file knows as which.
use model::{GroupId, NodeId};

use crate::delivery::context::DeliveryContext;
use crate::rpc::queues::{ConsumerRefused, Request, Response, Unpublished};

/// The outcome of a message whose leader was deposed before its commit. The gateway resends the message, as after
/// `NotHere`, but a first copy may exist. Apart from this, only a dead letter is ever early.
pub(crate) const MAYBE_APPENDED: Unpublished = Unpublished::Early;

/// A gateway's answer to [`Request::ReportConsumers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GatewayState {
    /// The gateway has no consumers of the queue, and nothing to report.
    Idle,
    /// The gateway is about to send its consumers.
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
    /// Asks `gateway` for its consumers of the queue in `group`; `None` if the gateway does not answer. The request is
    /// queued before this returns.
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
    /// The consumer conflicts with an exclusive one, or is exclusive and not alone.
    Exclusive,
    /// Messages that the consumer holds were redelivered while its node was silent.
    MessagesLost,
}

impl NotAdmitted {
    /// The leader's response to a sync in which it refused these consumers.
    pub(crate) fn response(refused: Vec<(u64, Self)>) -> Response {
        let refused = refused.into_iter().map(|(consumer, why)| match why {
            Self::Exclusive | Self::MessagesLost => (consumer, ConsumerRefused::Exclusive),
        });
        Response::ConsumersSynced(refused.collect())
    }

    /// Both reasons travel as one. A consumer that a leader has admitted before is refused only after its place and
    /// its messages were given away.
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
