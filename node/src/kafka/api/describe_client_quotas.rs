//! DescribeClientQuotas (48): there are no quotas. Kafka's tool asks for them before it shows a user's credentials.
use wire::kafka::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};

use crate::kafka::Call;

pub(in crate::kafka) async fn answer(_: Call, _: DescribeClientQuotasRequest) -> DescribeClientQuotasResponse {
    DescribeClientQuotasResponse { error_message: None, entries: Some(Vec::new()), ..Default::default() }
}
