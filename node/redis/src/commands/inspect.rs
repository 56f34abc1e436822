//! XLEN and XINFO. A reply that is made of several calls shows no single moment.
use model::stream::{Id, NamedCursorView, Pending};
use node_cluster::access::{Describe, Permit, Read};
use node_delivery::{NamedCursor, PendingQuery, RangeBound, ReadRange, StreamEntry, StreamHandle};
use wire::resp::Reply;

use super::claims::rows;
use super::range::{GATHERED_BYTES_MAX, gather, too_large};
use crate::client::Client;
use crate::entry::{self, id_reply};
use crate::failure::Result;
use crate::words::Words;

/// How many entries FULL shows of each list, unless it has a COUNT.
const FULL_COUNT: usize = 10;

/// A group that the client may see.
struct Group {
    cursor: Permit<Describe, NamedCursor>,
    view: NamedCursorView,
}

pub async fn length(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    Ok(client.delivery().streams().describe(&client.stream(Describe, words.name()?)?).await?.length.into())
}

pub async fn stream(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let key = words.name()?;
    let is_full = words.has("FULL");
    let count = if is_full && words.has("COUNT") { words.count()? } else { FULL_COUNT };
    let count = if count == 0 { usize::MAX } else { count };
    words.end()?;

    let readable = client.stream(Read, key)?;
    let stream = client.also(Describe, &readable)?;
    let view = client.delivery().streams().describe(&stream).await?;
    let first = outermost(client, &readable, false).await?;
    // The blocks that a trim with `~` takes stand in for the nodes of Redis' tree.
    let blocks = view.length.div_ceil(client.shared.block_entries());
    let mut fields = vec![
        ("length", view.length.into()),
        ("radix-tree-keys", blocks.into()),
        ("radix-tree-nodes", (blocks + 1).into()),
        ("last-generated-id", id_reply(view.last)),
        ("max-deleted-entry-id", id_reply(view.last_removed)),
        ("entries-added", view.added.into()),
        ("recorded-first-entry-id", id_reply(first.as_ref().map_or(Id::ZERO, |first| first.position.id))),
    ];

    if is_full {
        let (entries, rest) = gather(client, &readable, ReadRange::tail(RangeBound::START, count)).await?;
        if rest.count > 0 {
            return Err(too_large());
        }
        let mut groups = Vec::new();
        let mut room = GATHERED_BYTES_MAX;
        for group in groups_of(client, &stream).await? {
            groups.push(group.in_full(client, count, &mut room).await?);
        }
        fields.extend([("entries", entries.into_array()), ("groups", Reply::Array(groups))]);
    } else {
        let last = outermost(client, &readable, true).await?;
        let [first, last] = [first, last].map(|one| one.as_ref().map_or(Reply::Null, entry::reply));
        fields.extend([("groups", view.cursors.into()), ("first-entry", first), ("last-entry", last)]);
    }
    Ok(Reply::Map(fields))
}

async fn outermost(
    client: &Client,
    stream: &Permit<Read, StreamHandle>,
    backwards: bool,
) -> Result<Option<StreamEntry>> {
    Ok(client
        .delivery()
        .streams()
        .read(stream, ReadRange { backwards, ..ReadRange::tail(RangeBound::START, 1) })
        .await?
        .entries
        .pop())
}

pub async fn groups(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let stream = client.stream(Describe, words.name()?)?;
    Ok(Reply::array(groups_of(client, &stream).await?.into_iter().map(|group| {
        Reply::Map(vec![
            ("name", group.view.name.clone().into()),
            ("consumers", group.view.consumers.into()),
            ("pending", group.view.pending.into()),
            ("last-delivered-id", id_reply(group.view.progress.last)),
            ("entries-read", group.view.progress.read.into()),
            ("lag", group.view.unread.into()),
        ])
    })))
}

pub async fn consumers(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let all =
        client.delivery().consumers().consumers_of(&client.group(Describe, words.name()?, words.name()?)?).await?;
    let now_ms = client.shared.clock().wall_ms();
    let since = |time_ms: i64| (now_ms - time_ms).max(0);
    Ok(Reply::array(all.into_iter().map(|consumer| {
        Reply::Map(vec![
            ("name", consumer.name.into()),
            ("pending", consumer.pending.into()),
            ("idle", since(consumer.seen_ms).into()),
            ("inactive", consumer.active_ms.map_or(-1, since).into()),
        ])
    })))
}

async fn groups_of(client: &Client, stream: &Permit<Describe, StreamHandle>) -> Result<Vec<Group>> {
    let views = client.delivery().consumers().cursors_of(stream).await?;
    let caller = client.caller();
    let offered = |view: NamedCursorView| {
        Some(Group { cursor: client.access().authorize_quietly(&caller, Describe, stream.cursor(&view.name))?, view })
    };
    Ok(views.into_iter().filter(|view| view.rules.share.is_none()).filter_map(offered).collect())
}

impl Group {
    async fn in_full(&self, client: &Client, count: usize, room: &mut usize) -> Result<Reply> {
        let query = |consumer| PendingQuery { from: Id::ZERO, to: Id::MAX, consumer, min_idle_ms: 0, count };
        let row = |one: Pending| vec![id_reply(one.position.id), one.delivered_ms.into(), one.deliveries.into()];

        let mut consumers = Vec::new();
        for consumer in client.delivery().consumers().consumers_of(&self.cursor).await? {
            let mut owned = Reply::ArrayOf(0);
            if consumer.pending > 0 {
                owned = rows(client, &self.cursor, query(Some(consumer.name.clone())), room, row).await?;
            }
            consumers.push(Reply::Map(vec![
                ("name", consumer.name.into()),
                ("seen-time", consumer.seen_ms.into()),
                ("active-time", consumer.active_ms.unwrap_or(-1).into()),
                ("pel-count", consumer.pending.into()),
                ("pending", owned),
            ]));
        }

        let with_owner = |one: Pending| {
            let owner = one.consumer.clone().into();
            let mut row = row(one);
            row.insert(1, owner);
            row
        };
        let pending = rows(client, &self.cursor, query(None), room, with_owner).await?;
        Ok(Reply::Map(vec![
            ("name", self.view.name.clone().into()),
            ("last-delivered-id", id_reply(self.view.progress.last)),
            ("entries-read", self.view.progress.read.into()),
            ("lag", self.view.unread.into()),
            ("pel-count", self.view.pending.into()),
            ("pending", pending),
            ("consumers", Reply::Array(consumers)),
        ]))
    }
}
