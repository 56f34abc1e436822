//! XRANGE and XREVRANGE. Bounded: a reply beyond `GATHERED_BYTES_MAX` announces its length, and follows page by page.
use model::controller::topology::LogOperation;
use node_cluster::access::{Describe, Permit, Read};
use node_delivery::{RangeBound, ReadRange, StreamHandle};
use wire::resp::Reply;

use super::SENT;
use crate::client::Client;
use crate::entry::Entries;
use crate::failure::{Failure, Result};
use crate::words::Words;

/// The bytes of entries that a command gathers before it answers.
pub const GATHERED_BYTES_MAX: usize = 8 << 20;

/// The first entries of a span, and the span of the others, whose count is 0 if there are none.
pub async fn gather(
    client: &Client,
    stream: &Permit<Read, StreamHandle>,
    mut span: ReadRange,
) -> Result<(Entries, ReadRange)> {
    let mut entries = Entries::default();
    while span.count > 0 && entries.bytes.len() < GATHERED_BYTES_MAX {
        let page = client.delivery().streams().read(stream, span).await?;
        let before = entries.bytes.len();
        entries.extend(&page.entries);
        client.output.keep(entries.bytes.len() - before)?;

        let count = (span.count - page.entries.len()).min(page.left.try_into().unwrap_or(usize::MAX));
        span = ReadRange { count, ..span.within(&page.rest) };
    }
    Ok((entries, span))
}

pub fn too_large() -> Failure {
    Failure::err(format!("the reply would exceed {GATHERED_BYTES_MAX} bytes: use a smaller COUNT"))
}

/// Compaction and transactions leave gaps, so the length of a range is not known ahead.
async fn has_gaps(client: &Client, stream: &Permit<Read, StreamHandle>) -> Result<bool> {
    let image = client.shared.image();
    let topic = image.topic_by_id(stream.queue().topic).filter(|_| stream.queue().is_partition());
    if topic.is_some_and(|topic| image.configs().compaction(topic, Some(client.shared.node_id())).is_some()) {
        return Ok(true);
    }
    let is_shared = image.allows(stream.queue(), LogOperation::KafkaTransaction);
    Ok(is_shared && client.delivery().streams().totals(&client.also(Describe, stream)?).await?.has_transactions)
}

pub async fn range(client: &Client, mut words: Words<'_>, backwards: bool) -> Result<Reply> {
    let key = words.name()?;
    let (from, to) = if backwards {
        let to = words.stop()?;
        (words.start()?, to)
    } else {
        (words.start()?, words.stop()?)
    };
    let mut count = usize::MAX;
    while words.has("COUNT") {
        count = words.count()?;
    }
    words.end()?;

    let stream = client.stream(Read, key)?;
    if count == 0 {
        return Ok(Reply::NullArray);
    }
    let span = ReadRange { from: RangeBound::Id(from), to: RangeBound::after(to), count, backwards, confirmed: true };
    let (first, mut rest) = gather(client, &stream, span).await?;
    if rest.count > 0 && has_gaps(client, &stream).await? {
        return Err(too_large());
    }
    client.put(Reply::ArrayOf(first.count + rest.count)).await;
    client.put(Reply::Encoded(first.bytes)).await;

    while rest.count > 0 {
        let stream = client.also(Read, &stream).map_err(|_| Failure::cut("the read permission was revoked"))?;
        let page = client.delivery().streams().read(&stream, rest).await.map_err(Failure::cut)?;
        if page.entries.is_empty() {
            return Err(Failure::cut("entries in the requested range were deleted"));
        }
        let entries = Entries::of(&page.entries);
        let next = ReadRange { count: rest.count - entries.count, ..rest.within(&page.rest) };
        drop(page);

        if client.output.keep(entries.bytes.len()).is_ok() {
            client.put(Reply::Encoded(entries.bytes)).await;
            rest = next;
        } else {
            drop(entries);
            client.output.wait_for_memory().await;
        }
    }
    Ok(SENT)
}
