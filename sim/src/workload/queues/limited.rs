//! A queue without a type that an idempotent Kafka producer fills. The queue has a TTL, and a policy gives it a
//! delivery limit and a length limit that rejects batches. Its consumers and checkers are those of the other queues.

use futures::future::FutureExt;
use node_cluster::access::Caller;
use node_queues::PolicyDeclaration;
use node_services::handles::NodeHandles;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;
use wire::compression::Compression;
use wire::kafka::ErrorCode;
use wire::kafka::batch::BatchBuilder;
use wire::kafka::messages::ProduceRequest;

use super::{GIVE_UP, PLAIN};
use crate::history::Partition;
use crate::history::queues::{Kind, Outcome, Publication};
use crate::operator::ServiceCalls;
use crate::plan::workload_end;
use crate::workload::client::Client;
use crate::workload::produce::{PRODUCE_VERSION, outcome, request};
use crate::workload::{PAUSE, SharedHistory, now};

pub(super) const KIND: Kind = Kind {
    name: "limited",
    is_published: false,
    has_dead_letters: true,
    failures_max: Some(1),
    ttl_ms: Some(1_000),
    consumers: 1,
    ..PLAIN
};
const PARTITION: Partition = Partition { topic: KIND.name, index: 0 };
const LENGTH_MAX: u32 = 6;
const BATCH_RECORDS_MAX: i32 = 4;
/// Higher than every id that the cluster allocates in a run.
const PRODUCER_ID: i64 = 1 << 40;

/// The policy precedes the queue, so every node that knows the queue knows its limits.
pub(super) async fn set_policy(calls: &ServiceCalls) {
    while !calls.succeeds(|handles| try_set_policy(handles).boxed()).await {
        sleep(PAUSE).await;
    }
}

async fn try_set_policy(handles: NodeHandles) -> bool {
    let policy = json!({
        "name": KIND.name,
        "pattern": format!("^{}$", KIND.name),
        "definition": { "delivery-limit": KIND.failures_max, "max-length": LENGTH_MAX, "overflow": "reject-publish" },
    });
    let policy: PolicyDeclaration = serde_json::from_value(policy).expect("a valid policy");
    handles.queues.topology().set_policy(&Caller::owner(), policy).await.is_ok()
}

pub fn spawn(nodes: u32, history: &SharedHistory, tasks: &mut JoinSet<()>) {
    history.borrow_mut().queues.publishers += 1;
    tasks.spawn_local(produce(Client::new(nodes, 0), history.clone()));
}

async fn produce(mut client: Client, history: SharedHistory) {
    let mut sequence = 0;
    for records in (1..=BATCH_RECORDS_MAX).cycle().take_while(|_| now() < workload_end()) {
        let sent = now();
        let publication = Publication { queue: KIND.name, priority: 0, ttl_ms: None, sent, ended: None };
        let numbers: Vec<usize> = (0..records).map(|_| history.borrow_mut().publish(publication.clone())).collect();

        // The timestamps are in 1970, so a TTL that counted from them would end too early.
        let mut batch = BatchBuilder::new(Compression::None).producer(PRODUCER_ID, 0, sequence);
        for number in &numbers {
            batch.push(1, None, Some(format!("{number}:").as_bytes()));
        }
        if send(&mut client, &request(PARTITION, batch.build().expect("a small batch")), &history).await {
            for number in numbers {
                history.borrow_mut().end_publication(now(), number, sent, Outcome::Confirmed);
            }
        }
        sequence += records;
        sleep(8 * PAUSE).await;
    }
    history.borrow_mut().queues.publishers -= 1;
}

/// Repeats the request until it is acknowledged. Returns false if the run ends first.
async fn send(client: &mut Client, request: &ProduceRequest, history: &SharedHistory) -> bool {
    while now() < GIVE_UP {
        if let Ok(leader) = client.leader(PARTITION).await
            && let Ok(response) = client.call_leader(leader, PRODUCE_VERSION, request).await
        {
            let (code, _) = outcome(&response);
            if code == 0 {
                return true;
            }
            if code == ErrorCode::NotEnoughReplicas.code() {
                history.borrow_mut().count("batch rejected by a queue");
            }
        }
        client.forget_leaders();
        sleep(3 * PAUSE).await;
    }
    false
}
