//! Where a queue stands: the states of its messages along the log, its consumers, and which consumer holds what.
//! Works from any node. Looking never moves the cursor.

use std::sync::Arc;

use model::GroupId;
use model::controller::topology::Queue;

use super::DeliveryReports;
use crate::access::{Permit, Read};
use crate::base::AskError;
use crate::delivery::PEEK_MAX;
use crate::message::unpacker::Unpacker;
use crate::message::view;
use crate::peer::refusal::RemoteError;
use crate::rpc::channels::ConsumerKey;
use crate::rpc::clients::ConnectionReport;
use crate::rpc::requests::Cursor;
use crate::rpc::tools::QueueCursorView;

/// The bytes of batches that one view reads, unless its first batch is larger.
const READ_BYTES: usize = 4 << 20;

/// A consumer of a queue, as its gateway knows it.
pub struct QueueConsumer {
    /// The name by which a [`QueueCursorView`] knows the consumer.
    pub key: ConsumerKey,
    pub tag: String,
    /// The name of the consumer's connection.
    pub connection: String,
    /// The client's address and port.
    pub client: String,
}

impl QueueCursorView {
    /// How many messages a consumer holds; `None` if the leader does not know the consumer yet.
    pub fn held_by(&self, consumer: ConsumerKey) -> Option<usize> {
        self.held.iter().find(|(key, _)| *key == consumer).map(|(_, count)| *count)
    }
}

impl DeliveryReports {
    /// The cursor of a queue, with up to `count` unsettled messages from offset `from` on, but without their records.
    pub async fn cursor(&self, queue: &Arc<Queue>, from: i64, count: usize) -> Result<QueueCursorView, AskError> {
        let mut cursor = self.cursor_with_records(&Permit::node(queue.clone()), from, count).await?;
        cursor.messages.iter_mut().for_each(|message| message.record = None);
        Ok(cursor)
    }

    pub async fn cursor_with_records(
        &self,
        queue: &Permit<Read, Arc<Queue>>,
        from: i64,
        count: usize,
    ) -> Result<QueueCursorView, AskError> {
        let queue = queue.partition_group;
        self.context.ask_leader(queue, Cursor { queue, from, count }).await
    }

    /// The consumers of a queue on the nodes that answer.
    pub async fn consumers(&self, queue: &Queue) -> Vec<QueueConsumer> {
        let mut all = Vec::new();
        for (connection, channels) in self.channels(Some(queue.partition_group)).await.by_connection {
            let ConnectionReport { name, node, peer_host, peer_port, .. } = connection;
            for (tag, consumer) in channels.into_iter().flat_map(|channel| channel.consumers) {
                if consumer.queue == queue.partition_group {
                    let key = ConsumerKey { gateway: node, number: consumer.number };
                    let client = format!("{peer_host}:{peer_port}");
                    all.push(QueueConsumer { key, tag, connection: name.clone(), client });
                }
            }
        }
        all
    }

    pub(crate) async fn cursor_here(
        &self,
        queue: GroupId,
        from: i64,
        count: usize,
    ) -> Result<QueueCursorView, RemoteError> {
        let local = self.context.node_logs().current_leader(queue)?;
        let components = self.registry.get(queue).ok_or(RemoteError::NotLeader)?;
        let mut cursor =
            components.log.queue_loop.view(from, count.min(PEEK_MAX)).await.ok_or(RemoteError::NotLeader)?;

        let offsets: Vec<i64> = cursor.messages.iter().map(|message| message.peeked.offset).collect();
        let found = self.context.records().records(&local, &offsets, READ_BYTES).await.map_err(RemoteError::failed)?;

        let mut unpacker = Unpacker::default();
        for message in &mut cursor.messages {
            let offset = message.peeked.offset;
            let record = found.batches.get(&offset).and_then(|(_, batch)| unpacker.record(batch, offset));
            message.record = record.as_ref().map(view::brief);
            if unpacker.is_spent() {
                break;
            }
        }
        Ok(cursor)
    }
}
