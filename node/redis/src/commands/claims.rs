//! The pending entries of a group: XPENDING, XCLAIM and XAUTOCLAIM. Bounded: records are sent page by page.
use model::stream::{Claimed, Count, Id, Pending, Position, Terms, When};
use node_cluster::access::{Describe, Permit, Read};
use node_delivery::{ClaimRequest, ClaimTarget, NamedCursor, PendingQuery, StreamError};
use tokio::time::Instant;
use wire::resp::{Protocol, Reply, shown};

use super::SENT;
use super::range::{GATHERED_BYTES_MAX, too_large};
use crate::client::Client;
use crate::entry::{self, Entries, id_reply};
use crate::failure::{Failure, Result};
use crate::words::Words;

/// XAUTOCLAIM claims so many entries unless it has a COUNT, and looks at `LOOKS` times as many.
const AUTO_COUNT: usize = 100;
const LOOKS: usize = 10;
const ROWS_AT_ONCE: usize = 2_048;

pub async fn pending(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let key = words.name()?;
    let group = words.name()?;
    if words.is_empty() {
        return summary(client, &client.group(Describe, key, group)?).await;
    }

    let min_idle_ms = if words.has("IDLE") { words.integer()? } else { 0 };
    let mut query =
        PendingQuery { from: words.start()?, to: words.stop()?, count: words.count()?, min_idle_ms, consumer: None };
    if !words.is_empty() {
        query.consumer = Some(words.name()?.to_owned());
    }
    words.end()?;

    let row = |one: Pending| {
        let idle_ms = (client.shared.clock().wall_ms() - one.delivered_ms).max(0);
        vec![id_reply(one.position.id), one.consumer.into(), idle_ms.into(), one.deliveries.into()]
    };
    let mut room = GATHERED_BYTES_MAX;
    rows(client, &client.group(Describe, key, group)?, query, &mut room, row).await
}

/// An array with a row for each pending entry that matches. Its bytes come out of `room`.
pub async fn rows(
    client: &Client,
    cursor: &Permit<Describe, NamedCursor>,
    mut query: PendingQuery,
    room: &mut usize,
    row: impl Fn(Pending) -> Vec<Reply>,
) -> Result<Reply> {
    let mut rows = Entries::default();
    loop {
        let count = (query.count - rows.count).min(ROWS_AT_ONCE);
        let some = client.delivery().consumers().pending(cursor, PendingQuery { count, ..query.clone() }).await?;
        let next = some.last().filter(|_| some.len() == ROWS_AT_ONCE).and_then(|last| last.position.id.next());
        let before = rows.bytes.len();
        rows.count += some.len();
        for one in some {
            Reply::Array(row(one)).put(&mut rows.bytes, Protocol::Resp2);
        }
        client.output.keep(rows.bytes.len() - before)?;

        let left = room.checked_sub(rows.bytes.len()).ok_or_else(too_large)?;
        let Some(next) = next else {
            *room = left;
            return Ok(rows.into_array());
        };
        query.from = next;
    }
}

async fn summary(client: &Client, cursor: &Permit<Describe, NamedCursor>) -> Result<Reply> {
    let consumers = client.delivery().consumers();
    let view = consumers.describe_cursor(cursor).await?;
    let Some((first, last)) = view.pending_ids else {
        return Ok(Reply::Array(vec![Reply::Integer(0), Reply::Null, Reply::Null, Reply::NullArray]));
    };
    let owners = consumers.consumers_of(cursor).await?.into_iter().filter(|one| one.pending > 0);
    let owners = Reply::array(owners.map(|one| Reply::array([one.name, one.pending.to_string()])));
    Ok(Reply::Array(vec![view.pending.into(), id_reply(first), id_reply(last), owners]))
}

/// The arguments that both claims begin with.
struct Claimant<'a> {
    key: &'a str,
    group: &'a str,
    consumer: &'a str,
    terms: Terms,
    wants_only_ids: bool,
}

impl<'a> Claimant<'a> {
    fn parse(words: &mut Words<'a>) -> Result<Self> {
        Ok(Self {
            key: words.name()?,
            group: words.name()?,
            consumer: words.name()?,
            terms: Terms { min_idle_ms: words.integer()?, ..Terms::default() },
            wants_only_ids: false,
        })
    }

    /// A claim without records does not count as a delivery.
    async fn claim(
        &self,
        client: &Client,
        cursor: &Permit<Read, NamedCursor>,
        of: ClaimTarget,
    ) -> Result<(Claimed, Option<Id>)> {
        let count = match self.terms.count {
            Count::Add if self.wants_only_ids => Count::Keep,
            count => count,
        };
        let claim = ClaimRequest { consumer: self.consumer.to_owned(), of, terms: Terms { count, ..self.terms } };

        let began = Instant::now();
        let consumers = client.delivery().consumers();
        let handover = consumers.handover();
        let claimed = consumers.claim(cursor, claim, &handover).await?;
        client.hand_over(&handover, began)?;
        Ok(claimed)
    }

    async fn send(&self, client: &Client, cursor: &Permit<Read, NamedCursor>, claimed: &[Position]) -> Result<()> {
        if !self.wants_only_ids {
            return send_entries(client, cursor, claimed, |_| Vec::new()).await;
        }
        client.put(Reply::array(claimed.iter().map(|position| id_reply(position.id)))).await;
        Ok(())
    }
}

pub async fn claim(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let mut claimant = Claimant::parse(&mut words)?;
    let id_count = words.0.iter().take_while(|word| word.first().is_some_and(u8::is_ascii_digit)).count();
    let ids = Words(&words.0[..id_count]).ids()?;

    words.0 = &words.0[id_count..];
    while !words.is_empty() {
        if words.has("IDLE") {
            claimant.terms.delivered = When::MsAgo(words.integer()?);
        } else if words.has("TIME") {
            claimant.terms.delivered = When::At(words.integer()?);
        } else if words.has("RETRYCOUNT") {
            claimant.terms.count = words.integer()?.try_into().map_or(Count::Add, Count::Set);
        } else if words.has("FORCE") {
            claimant.terms.force = true;
        } else if words.has("JUSTID") {
            claimant.wants_only_ids = true;
        } else {
            return Err(Failure::err(format!("Unrecognized XCLAIM option '{}'", shown(words.word()?))));
        }
    }

    let cursor = client.group(Read, claimant.key, claimant.group)?;
    let (claimed, _) = claimant.claim(client, &cursor, ClaimTarget::Ids(ids)).await?;
    claimant.send(client, &cursor, &claimed.messages).await?;
    Ok(SENT)
}

pub async fn auto_claim(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let mut claimant = Claimant::parse(&mut words)?;
    let from = words.start()?;
    let mut count = AUTO_COUNT;
    while !words.is_empty() {
        if words.has("COUNT") {
            count = words.count()?;
        } else if words.has("JUSTID") {
            claimant.wants_only_ids = true;
        } else {
            return Err(Failure::syntax());
        }
    }
    let looks = count.checked_mul(LOOKS).filter(|looks| *looks > 0).ok_or_else(|| Failure::err("COUNT must be > 0"))?;

    let cursor = client.group(Read, claimant.key, claimant.group)?;
    let (claimed, next) = claimant.claim(client, &cursor, ClaimTarget::Scan { from, count, looks }).await?;
    client.put(Reply::ArrayOf(3)).await;
    client.put(id_reply(next.unwrap_or_default())).await;
    claimant.send(client, &cursor, &claimed.messages).await?;
    Ok(Reply::array(claimed.dropped.into_iter().map(id_reply)))
}

/// Sends an array of the entries at these positions, each with the `figures` of its index. One whose record is gone has
/// no fields.
pub async fn send_entries(
    client: &Client,
    cursor: &Permit<Read, NamedCursor>,
    positions: &[Position],
    figures: impl Fn(usize) -> Vec<Reply> + Send,
) -> Result<()> {
    client.put(Reply::ArrayOf(positions.len())).await;
    let mut sent = 0;
    while sent < positions.len() {
        let wanted = &positions[sent..];
        let found = match client.delivery().streams().fetch(cursor, wanted).await {
            Err(StreamError::Deleted) => vec![None; wanted.len()],
            found => found.map_err(Failure::cut)?,
        };
        let count = found.len();
        let mut bytes = Vec::new();
        for (index, entry) in (sent..).zip(found) {
            match entry {
                Some(entry) => entry::put(&mut bytes, &entry, &figures(index)),
                None => {
                    let gone = [id_reply(positions[index].id), Reply::NullArray].into_iter().chain(figures(index));
                    Reply::array(gone).put(&mut bytes, client.output.protocol());
                }
            }
        }

        if client.output.keep(bytes.len()).is_ok() {
            client.put(Reply::Encoded(bytes)).await;
            sent += count;
        } else {
            drop(bytes);
            client.output.wait_for_memory().await;
        }
    }
    Ok(())
}
