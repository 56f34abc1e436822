//! The leader's handlers of the requests in `log_requests::queues`. An append goes to the partition directly, and the
//! other requests become commands for the queue's leader loop.
use std::collections::BTreeMap;
use std::future::ready;
use std::slice;

use futures::FutureExt;
use futures::future::BoxFuture;
use model::NodeId;
use model::stream::WantedId;
use node_base::memory::Holder;
use node_base::router::AppendChain;
use node_peer::rpc::log_requests::queues::{
    AppendDeadLetters, CountQueue, GetMessage, PeekQueue, Publish, PurgeQueue, SeekQueue, Settle, SyncConsumers,
};
use node_peer::rpc::queues::{Appended, Got, Item, Peeked, PeekedMessages, QueueCounts};
use node_peer::rpc::streams::CallError;

use super::{Led, Needs, Routes};
use crate::PEEK_MAX;
use crate::proposals::Result;
use crate::queue::handle::{Command, ConsumerSync};
use crate::served_log::{CURSOR, ServedLog};

/// The maximum size of the batches in a peek response. A single larger message is still returned.
const PEEK_BYTES: usize = 1 << 20;

pub(super) fn add(routes: &mut Routes<'_>) {
    routes.add(needs_of_publish, |led, from, request| {
        let outcomes = publish(&led, from, request);
        async move { Ok(outcomes.ok_or(CallError::NotHere)?.await) }
    });
    routes.add(needs_of_letters, |led, _from, AppendDeadLetters { letters, batches, .. }| {
        led.log.clone().append_dead_letters(&letters, batches).map(Ok)
    });
    routes.add(needs_queue, |led, from, SyncConsumers { attachment, all, consumers, gone, .. }| {
        let synced = ConsumerSync { from, attachment, all, consumers, gone };
        led.log.queue_loop.ask(|responder| Command::SyncConsumers { synced, responder })
    });
    routes.add(needs_queue, |led, from, Settle { settled, .. }| {
        led.log.queue_loop.ask(|responder| Command::Settle { from, settled, responder })
    });
    routes.add(needs_queue, |led, from, GetMessage { attachment, consumer, .. }| {
        let get = |responder| Command::Get { from, attachment, consumer, awaited: None, responder };
        let got = led.log.queue_loop.ask(get);
        async move { with_record(&led.log, from, got.await?).await }
    });

    routes.add(|_| Needs::QueueOrStream, count);
    routes.add(needs_queue, |led, _from, PeekQueue { from, count, .. }| {
        let count = PEEK_MAX.min(count as usize);
        let peeked = led.log.queue_loop.ask(|responder| Command::Peek { from, count, responder });
        async move { with_records(&led.log, peeked.await?).await }
    });
    routes.add(needs_queue, |led, _from, PurgeQueue { .. }| led.log.queue_loop.change(Command::Purge));
    routes.add(needs_queue, |led, _from, SeekQueue { to, .. }| async move {
        let log = &led.log;
        let to = log.context.node_logs().offset_at_position(&log.local, to).await.map_err(|_| CallError::NotHere)?;
        log.queue_loop.change(|responder| Command::Seek { to, responder }).await
    });
}

fn needs_queue<R>(_request: &R) -> Needs {
    Needs::Queue
}

/// A plain topic partition accepts only the records that ask for the next stream id. A gateway sends an explicit id
/// only to a stream, so such a record waits until the leader too knows that the topic has become a stream.
fn needs_of_publish(request: &Publish) -> Needs {
    let mut ids = request.messages.iter().filter_map(|message| message.id).peekable();
    let wants_next_ids = ids.peek().is_some() && ids.all(|id| matches!(id, WantedId::Next | WantedId::NextIf(_)));
    if wants_next_ids { Needs::AnyLog } else { Needs::QueueOrStream }
}

/// A plain topic partition accepts only the dead letters of named cursors.
fn needs_of_letters(request: &AppendDeadLetters) -> Needs {
    if request.letters.iter().any(|letter| letter.source.queue == CURSOR) {
        Needs::QueueOrStream
    } else {
        Needs::AnyLog
    }
}

/// Submits the messages, and returns their future outcomes. Returns `None` if they could overtake earlier messages.
fn publish(led: &Led, from: NodeId, request: Publish) -> Option<BoxFuture<'static, Vec<Appended>>> {
    let log = led.log.clone();
    let Some(sequence) = request.sequence else { return Some(log.publish(request, &AppendChain::default()).outcomes) };

    let pipelines = &led.log.queue_loop.pipelines;
    let chain = pipelines.admit(from, sequence)?;
    let appending = log.publish(request, &chain);
    if appending.is_submitted {
        pipelines.submitted(from, sequence.number, chain);
    }
    Some(appending.outcomes)
}

fn count(led: Led, _from: NodeId, request: CountQueue) -> impl Future<Output = Result<QueueCounts>> {
    let log = led.log.clone();
    let counts = if log.queue.is_stream() {
        let stats = log.stats(log.context.queue_now());
        ready(stats.map(|stats| stats.counts).ok_or(CallError::NotHere)).boxed()
    } else {
        let command = if request.renews { Command::Renew } else { Command::Count };
        log.queue_loop.ask(command)
    };
    async move {
        let counts = counts.await?;
        confirm(&log).await.map(|()| counts)
    }
}

/// Attaches the record batch to the message of a get (AMQP `basic.get`).
async fn with_record(log: &ServedLog, gateway: NodeId, got: Option<(Item, u64)>) -> Result<Option<Got>> {
    let Some((item, remaining)) = got else { return confirm(log).await.map(|()| None) };
    let _charge = log.context.push_memory().reserve(Holder::Node(gateway)).await;
    let mut found =
        log.context.records().records(&log.local, &[item.offset], 0).await.map_err(|_| CallError::NotHere)?;
    let Some((_, batch)) = found.batches.remove(&item.offset) else {
        log.queue_loop.missing(found.missing);
        return Err(CallError::NotHere);
    };
    log.local.traffic().note_fetched(slice::from_ref(&batch), 1);
    Ok(Some(Got { item, remaining, batch }))
}

/// Attaches the record batches to the messages of a peek, each batch once. Omits the messages whose records are missing
/// from the log or do not fit into `PEEK_BYTES`.
async fn with_records(log: &ServedLog, mut messages: Vec<Peeked>) -> Result<PeekedMessages> {
    let offsets: Vec<i64> = messages.iter().map(|peeked| peeked.offset).collect();
    let found =
        log.context.records().records(&log.local, &offsets, PEEK_BYTES).await.map_err(|_| CallError::NotHere)?;
    let mut batches = Vec::new();
    let mut indexes = BTreeMap::new();
    messages.retain_mut(|peeked| {
        let Some((first, batch)) = found.batches.get(&peeked.offset) else { return false };
        peeked.part = *indexes.entry(*first).or_insert_with(|| {
            batches.push(batch.clone());
            batches.len() as u32 - 1
        });
        true
    });
    Ok(PeekedMessages { messages, batches })
}

/// Fails unless a majority confirms this leader. A deposed leader lacks its successor's messages and consumers, so it
/// must not report a queue as empty or unused.
async fn confirm(log: &ServedLog) -> Result<()> {
    if log.is_confirmed().await { Ok(()) } else { Err(CallError::NotHere) }
}
