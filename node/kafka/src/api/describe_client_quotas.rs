//! DescribeClientQuotas (48): there are no quotas. Kafka's tool asks for them before it shows a user's credentials.
use model::controller::security::Resource;
use node_core::access::DescribeConfigs;
use wire::kafka::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};

use crate::Call;

pub(crate) async fn answer(call: Call, _: DescribeClientQuotasRequest) -> DescribeClientQuotasResponse {
    let error_code = call.authorize(DescribeConfigs, Resource::CLUSTER).map_or_else(|code| code.code(), |_| 0);
    DescribeClientQuotasResponse { error_code, error_message: None, entries: Some(Vec::new()), ..Default::default() }
}
