//! XGROUP and XACK. A group is a named cursor.
use model::controller::security::Resource;
use model::controller::topology::DEFAULT_VHOST;
use model::stream::Id;
use node_cluster::access::{Delete, Describe, Permit, Read};
use node_delivery::{CursorStart, NamedCursor};
use wire::resp::Reply;

use super::append::{LOOKUPS_MAX, deleted_again};
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::words::Words;

/// The arguments of CREATE and SETID.
struct Place<'a> {
    key: &'a str,
    group: &'a str,
    /// `None` for `$`.
    after: Option<Id>,
    read: Option<u64>,
    makes_stream: bool,
}

impl<'a> Place<'a> {
    fn parse(mut words: Words<'a>) -> Result<Self> {
        let mut place = Self { key: words.name()?, group: words.name()?, after: None, read: None, makes_stream: false };
        if !words.has("$") {
            place.after = Some(if words.has("-") { Id::ZERO } else { words.id()? });
        }
        while !words.is_empty() {
            if words.has("MKSTREAM") {
                place.makes_stream = true;
            } else if !words.has("ENTRIESREAD") {
                return Err(Failure::syntax());
            } else if !words.has("-1") {
                place.read = Some(words.unsigned("value for ENTRIESREAD must be positive or -1")?);
            }
        }
        Ok(place)
    }

    async fn find(&self, client: &Client) -> Result<(Permit<Read, NamedCursor>, CursorStart)> {
        let cursor = client.group(Read, self.key, self.group)?;
        let id = match self.after {
            Some(id) => id,
            None => client.delivery().streams().describe(&client.also(Describe, &cursor.stream)?).await?.last,
        };
        Ok((cursor, CursorStart::After { id, read: self.read }))
    }
}

pub async fn create(client: &Client, words: Words<'_>) -> Result<Reply> {
    let place = Place::parse(words)?;
    for _ in 0..LOOKUPS_MAX {
        match create_at(client, &place).await {
            Err(Failure::NoKey) if place.makes_stream => {}
            created => return created,
        }
    }
    Err(deleted_again())
}

async fn create_at(client: &Client, place: &Place<'_>) -> Result<Reply> {
    if place.makes_stream {
        let caller = client.caller();
        // A command that will be denied must not create its key.
        if client.find(Read, place.key)?.is_some() {
            client.group(Read, place.key, place.group)?;
        } else {
            client.access().authorize(&caller, Read, Resource::group(place.group).in_vhost(DEFAULT_VHOST))?;
        }
        client.keys().open_stream(&caller, Read, place.key, true).await?;
    }
    let (cursor, start) = place.find(client).await?;
    client.delivery().consumers().open_group(&cursor, start).await?;
    Ok(Reply::OK)
}

pub async fn set_id(client: &Client, words: Words<'_>) -> Result<Reply> {
    let place = Place::parse(words)?;
    if place.makes_stream {
        return Err(Failure::syntax());
    }
    let (cursor, start) = place.find(client).await?;
    client.delivery().consumers().seek_cursor(&cursor, start).await?;
    Ok(Reply::OK)
}

pub async fn destroy(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let cursor = client.group(Delete, words.name()?, words.name()?)?;
    client.delivery().consumers().close_group(&cursor).await?;
    client.audit(format_args!("XGROUP DESTROY {} {}", cursor.stream.name(), cursor.name));
    Ok(Reply::Integer(1))
}

pub async fn create_consumer(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let cursor = client.group(Read, words.name()?, words.name()?)?;
    Ok(Reply::Integer(client.delivery().consumers().add_consumer(&cursor, words.name()?).await?.into()))
}

pub async fn delete_consumer(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let cursor = client.group(Read, words.name()?, words.name()?)?;
    Ok(client.delivery().consumers().remove_consumer(&cursor, words.name()?).await?.into())
}

pub async fn acknowledge(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let cursor = client.group(Read, words.name()?, words.name()?)?;
    Ok(client.delivery().consumers().accept(&cursor, &words.ids()?).await?.into())
}
