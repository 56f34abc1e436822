//! ListConfigResources (74): names of what has configs (KIP-1142; version 0 was ListClientMetricsResources).
use model::controller::ConfigResource::{ClientMetrics, Group};
use model::controller::security::Resource;
use node_cluster::access::DescribeConfigs;
use wire::kafka::messages::list_config_resources::ConfigResource;
use wire::kafka::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use wire::kafka::{ErrorCode, Str};

use super::configs::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::Call;

/// The client says which types it wants from this version on; before, client metrics only.
const TYPES_FROM: i16 = 1;
/// All types, in Kafka's order.
const ALL: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];

pub(crate) async fn answer(call: Call, request: ListConfigResourcesRequest) -> ListConfigResourcesResponse {
    if let Err(code) = call.authorize(DescribeConfigs, Resource::CLUSTER) {
        return ListConfigResourcesResponse { error_code: code.code(), ..Default::default() };
    }

    let types = match request.resource_types.as_slice() {
        _ if call.version < TYPES_FROM => &[CLIENT_METRICS][..],
        [] => &ALL[..],
        asked => asked,
    };
    if types.iter().any(|asked| !ALL.contains(asked)) {
        return ListConfigResourcesResponse { error_code: ErrorCode::UnsupportedVersion.code(), ..Default::default() };
    }
    let config_resources = ALL.iter().filter(|kind| types.contains(kind)).flat_map(|kind| resources(&call, *kind));
    ListConfigResourcesResponse { config_resources: config_resources.collect(), ..Default::default() }
}

/// Groups and subscriptions are listed while they have configs.
fn resources(call: &Call, kind: i8) -> Vec<ConfigResource> {
    let image = call.handles().image();
    let names: Vec<Str> = match kind {
        TOPIC => image.visible_topics().map(|topic| topic.name.clone().into()).collect(),
        BROKER | BROKER_LOGGER => image.nodes.keys().map(|id| id.to_string().into()).collect(),
        _ => {
            let names = image.settings.named.keys().filter_map(|resource| match (resource, kind) {
                (Group(name), GROUP) | (ClientMetrics(name), CLIENT_METRICS) => Some(name.clone().into()),
                _ => None,
            });
            names.collect()
        }
    };
    names
        .into_iter()
        .map(|resource_name| ConfigResource { resource_name, resource_type: kind, ..Default::default() })
        .collect()
}
