//! A Kafka client creates the topic of the stream of `trims` by asking for its name, and the first XADD makes that
//! topic a Redis stream. The checkers of `trims` then judge the stream, including that first entry.

use futures::future::{FutureExt, ready};
use model::level::Level;
use node_services::handles::NodeHandles;
use wire::kafka::messages::MetadataRequest;
use wire::kafka::messages::metadata::MetadataRequestTopic;

use super::client::Client;
use super::trims::{SCRATCH, SCRATCH_LOG};
use crate::operator::ServiceCalls;
use crate::plan::NODES;
use crate::workload::client::{Client as KafkaClient, METADATA_VERSION};
use crate::workload::now;

pub async fn run(writer: &mut Client, calls: &ServiceCalls) {
    // Some conversions precede the faults, and some meet them.
    writer.pause(0..6_000).await;
    if !calls.succeeds(|handles| ready(can_adopt(&handles)).boxed()).await {
        return;
    }

    let topic = MetadataRequestTopic::default().with_name(Some(SCRATCH.to_owned().into()));
    let request = MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(true);
    let mut kafka = KafkaClient::new(NODES, 0);
    loop {
        let response = kafka.call_any(METADATA_VERSION, &request).await;
        if response.is_ok_and(|response| response.topics.iter().any(|topic| !topic.partitions.is_empty())) {
            break;
        }
        writer.pause(1..40).await;
    }

    // If the XADD fails before the conversion, the MKSTREAM of `trims` converts the topic.
    if writer.add(SCRATCH_LOG, SCRATCH).await.is_err() {
        return;
    }
    let Ok(reply) = writer.call(&format!("TYPE {SCRATCH}")).await else { return };
    let mut history = writer.history.borrow_mut();
    if reply.texts() == ["stream"] {
        history.count("topic became a stream");
    } else {
        history.violate(now(), format!("S21 TopicAdopted: {SCRATCH} is not a Redis stream after its first XADD"));
    }
}

/// A cluster that began at an older storage level creates topics with several partitions.
fn can_adopt(handles: &NodeHandles) -> bool {
    let image = handles.image();
    image.require(Level::V8).is_ok() && image.default_partitions() == 1
}
