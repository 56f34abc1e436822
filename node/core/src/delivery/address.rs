//! How callers name a log and its named cursors, and which rights those need: Kafka's, on the topic and on the cursor's
//! name as a group.
use std::sync::Arc;

use model::controller::security::{Operation, Resource, Right};
use model::controller::topology::Queue;
use model::controller::{Image, Topic};
use model::{GroupId, PartitionIndex};
use sha2::{Digest, Sha256};

use crate::access::{Guarded, Permit, on_log, on_stream};
use crate::rpc::streams::{Call, CursorCall};

/// A log as readers and named cursors see it: that of a stream, of a queue, or any other partition.
#[derive(Clone, Debug)]
pub struct StreamHandle(pub(crate) Arc<Queue>);

/// A cursor of a log, which need not exist.
#[derive(Clone, Debug)]
pub struct NamedCursor {
    pub stream: StreamHandle,
    pub name: String,
}

impl StreamHandle {
    /// `None` if the topic has no such partition, or holds no records.
    pub fn of_partition(image: &Image, topic: &Topic, index: PartitionIndex) -> Option<Self> {
        let plain = Queue::of_partition(topic, index)?;
        Some(Self(image.queue_of_topic(topic.id).cloned().unwrap_or_else(|| Arc::new(plain))))
    }

    pub fn from_queue(queue: Arc<Queue>) -> Self {
        Self(queue)
    }

    /// Who may do something to a queue may do it to the queue's log.
    pub fn permit_of<A>(queue: Permit<A, Arc<Queue>>) -> Permit<A, Self> {
        Permit::node(Self(queue.into_inner()))
    }

    /// The name of the stream, queue or topic.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// For a partition without a queue, one that stands in.
    pub fn queue(&self) -> &Arc<Queue> {
        &self.0
    }

    pub fn group(&self) -> GroupId {
        self.0.partition_group
    }

    pub fn cursor(&self, name: &str) -> NamedCursor {
        NamedCursor { stream: self.clone(), name: name.to_owned() }
    }
}

impl NamedCursor {
    pub(crate) fn call(&self, call: CursorCall) -> Call {
        Call::Cursor(self.name.clone(), call)
    }
}

impl Guarded for StreamHandle {
    fn rights<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Right<'a>> {
        on_log(&self.0, operation, image)
    }
}

/// Whoever changes a cursor must be allowed to read its log.
impl Guarded for NamedCursor {
    fn rights<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Right<'a>> {
        let reading = if operation == Operation::Describe { operation } else { Operation::Read };
        let mut rights = self.stream.rights(reading, image);
        rights.push(operation.on(on_stream(Resource::group(&self.name), self.stream.queue())));
        rights
    }
}

/// Half a SHA-256. Each word comes with its length, so that no two lists of words have the same bytes.
pub fn digest(words: &[&[u8]]) -> u128 {
    let mut hash = Sha256::new();
    for word in words {
        hash.update((word.len() as u64).to_be_bytes());
        hash.update(word);
    }
    let whole: [u8; 32] = hash.finalize().into();
    whole.first_chunk().map_or(0, |half| u128::from_be_bytes(*half))
}
