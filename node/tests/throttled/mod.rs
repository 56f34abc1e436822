//! Quotas for NATS and Redis clients. At a byte a second any message makes a debt that outlasts its test, and only
//! the quota's removal ends a wait. The clients block the test's own thread, and the node runs on the runtime's others.
pub mod disk;
mod nats;
mod redis;
mod way_out;

use model::controller::quotas::{QuotaChange, QuotaEntity, QuotaName};
use node::access::Caller;

use crate::support::node::Node;

async fn set(node: &Node, entity: QuotaEntity, key: &str, value: Option<f64>) {
    let change = QuotaChange::new(entity, [(key, value)]).unwrap();
    node.handles().cluster.settings().change_quota(&Caller::owner(), change).await.unwrap();
}

/// The clients that call themselves `slow`.
fn slow() -> QuotaEntity {
    QuotaEntity { client_id: Some(QuotaName::Named("slow".to_owned())), ..QuotaEntity::default() }
}
