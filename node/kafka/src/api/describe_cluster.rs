//! DescribeCluster (60): the nodes, also fenced ones if asked for (KIP-700, KIP-919, KIP-1073).
use model::NodeId;
use model::controller::security::Resource;
use wire::kafka::messages::describe_cluster::DescribeClusterBroker;
use wire::kafka::messages::{DescribeClusterRequest, DescribeClusterResponse};
use wire::kafka::{ErrorCode, Str};

use super::node;
use crate::Call;
use crate::errors::KafkaError;
use crate::view::{self, NO_OPERATIONS};

/// Endpoint types: what the client wants addresses of.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub(crate) async fn answer(call: Call, request: DescribeClusterRequest) -> DescribeClusterResponse {
    if let Some(rejection) = rejection(request.endpoint_type) {
        return DescribeClusterResponse {
            error_code: rejection.code.code(),
            error_message: rejection.text(),
            ..Default::default()
        };
    }
    let image = call.handles().image();
    let fenced = |id: NodeId| view::is_fenced(&call, id);
    let nodes = image.nodes.keys().copied().filter(|id| request.include_fenced_brokers || !fenced(*id));
    let brokers = nodes.filter_map(|id| {
        let (host, port, rack) = call.endpoint(id)?;
        let rack = rack.map(Str::from);
        let is_fenced = fenced(id);
        let broker_id = node(id);
        let host = host.into();
        let port = port.into();
        Some(DescribeClusterBroker { broker_id, host, port, rack, is_fenced, ..Default::default() })
    });
    DescribeClusterResponse {
        endpoint_type: BROKERS,
        cluster_id: call.handles().cluster_id().into(),
        controller_id: node(call.controller()),
        brokers: brokers.collect(),
        cluster_authorized_operations: match request.include_cluster_authorized_operations {
            true => call.operations(Resource::CLUSTER),
            false => NO_OPERATIONS,
        },
        ..Default::default()
    }
}

fn rejection(endpoint_type: i8) -> Option<KafkaError> {
    match endpoint_type {
        BROKERS => None,
        CONTROLLERS => {
            let words = "the request was sent to a broker listener, not a controller";
            Some(KafkaError::new(ErrorCode::MismatchedEndpointType, words))
        }
        other => Some(KafkaError::new(ErrorCode::UnsupportedEndpointType, format!("unknown endpoint type {other}"))),
    }
}
