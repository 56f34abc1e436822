//! The commands for whole keys: finding, listing and deleting them. A list has only the strings and the Redis streams
//! that the client may describe, and no log of another protocol.
use std::collections::BTreeSet;

use model::controller::security::Operation;
use model::controller::topology::LogOperation;
use node_cluster::access::{Delete, Permit};
use node_delivery::StreamHandle;
use node_queues::keys::{KeyPage, KeyType};
use wire::resp::{Glob, Reply};

use super::range::GATHERED_BYTES_MAX;
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::words::Words;

/// The longest key.
const GLOB_BYTES_MAX: usize = 1_024;

pub async fn exists(client: &Client, words: Words<'_>) -> Result<Reply> {
    Ok(client.keys().key_types(&client.caller(), &words.names()?).await?.len().into())
}

pub async fn type_of(client: &Client, words: Words<'_>) -> Result<Reply> {
    let types = client.keys().key_types(&client.caller(), &words.names()?).await?;
    Ok(Reply::Status(match types.first() {
        Some(KeyType::Stream) => "stream",
        Some(KeyType::String) => "string",
        None => "none",
    }))
}

fn stream_names(client: &Client) -> Vec<String> {
    let caller = client.caller();
    let image = client.shared.image();
    let is_shown = |stream: &StreamHandle| {
        image.allows(stream.queue(), LogOperation::RedisKey)
            && client.access().may(&caller, Operation::Describe, stream)
    };
    client.queues().streams().list().into_iter().filter(is_shown).map(|stream| stream.name().to_owned()).collect()
}

pub async fn count(client: &Client) -> Result<usize> {
    Ok(client.keys().count_strings(&client.caller()).await? + stream_names(client).len())
}

/// KEYS.
pub async fn matching(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let pattern = glob(words.name()?)?;
    let mut keys: BTreeSet<String> = stream_names(client).into_iter().filter(|key| pattern.is_match(key)).collect();
    let mut bytes = 0;
    let mut next = Some(0);
    while let Some(from) = next {
        let mut page = client.keys().list_strings(&client.caller(), from).await?;
        page.keys.retain(|key| pattern.is_match(key));
        let added: usize = page.keys.iter().map(String::len).sum();
        bytes += added;
        if bytes > GATHERED_BYTES_MAX {
            return Err(Failure::err(format!("the reply would exceed {GATHERED_BYTES_MAX} bytes: use SCAN")));
        }
        client.output.keep(added)?;
        keys.extend(page.keys);
        next = page.next;
    }
    Ok(Reply::array(keys))
}

/// The first reply has all streams, as COUNT is only a hint. The cursor is an offset in the strings' log.
pub async fn scan(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let from = words.integer().ok().filter(|from| *from >= 0).ok_or_else(|| Failure::err("invalid cursor"))?;
    let mut pattern = "*";
    let mut only_type = None;
    while !words.is_empty() {
        if words.has("MATCH") {
            pattern = words.name()?;
        } else if words.has("TYPE") {
            only_type = Some(words.name()?);
        } else if !words.has("COUNT") || words.count()? == 0 {
            return Err(Failure::syntax());
        }
    }
    let pattern = glob(pattern)?;
    let wants = |name: &str| only_type.is_none_or(|only| only.eq_ignore_ascii_case(name));

    let mut page = KeyPage::default();
    if wants("string") {
        page = client.keys().list_strings(&client.caller(), from).await?;
    }
    if wants("stream") && from == 0 {
        page.keys.extend(stream_names(client));
    }
    page.keys.retain(|key| pattern.is_match(key));
    Ok(Reply::Array(vec![page.next.unwrap_or(0).to_string().into(), Reply::array(page.keys)]))
}

pub async fn delete(client: &Client, words: Words<'_>) -> Result<Reply> {
    let caller = client.caller();
    let mut streams = Vec::new();
    let mut others = Vec::new();
    for key in words.names()? {
        match client.keys().stream_to_change(&caller, Delete, key)? {
            Some(stream) => streams.push(stream),
            None => others.push(key),
        }
    }
    streams.sort_unstable_by_key(|stream| stream.group());
    streams.dedup_by_key(|stream| stream.group());
    // This call rejects the log of another protocol before any key is deleted.
    let strings = client.keys().delete_strings(&caller, others).await?;
    delete_all(client, &streams).await?;
    Ok((streams.len() + strings).into())
}

pub fn may_flush(client: &Client, mut words: Words<'_>) -> Result<()> {
    let _the_same_here = words.has("SYNC") || words.has("ASYNC");
    words.end()?;
    match client.shared.config.may_flush {
        true => Ok(()),
        false => {
            Err(Failure::err("FLUSHALL and FLUSHDB are disabled: use DEL, or set redis.flush = true on a test node"))
        }
    }
}

/// Spares what other protocols have made.
pub async fn flush(client: &Client, words: Words<'_>) -> Result<Reply> {
    may_flush(client, words)?;
    let mut streams = Vec::new();
    for stream in client.queues().streams().list() {
        if client.shared.image().allows(stream.queue(), LogOperation::RedisFlush) {
            streams.push(client.also(Delete, &stream)?);
        }
    }
    client.keys().flush_strings(&client.caller()).await?;
    delete_all(client, &streams).await?;
    client.audit("FLUSHALL");
    Ok(Reply::OK)
}

async fn delete_all(client: &Client, streams: &[Permit<Delete, StreamHandle>]) -> Result<()> {
    for stream in streams {
        client.queues().streams().delete(&client.caller(), stream).await?;
        client.audit(format_args!("DEL {}", stream.name()));
    }
    Ok(())
}

pub fn glob(pattern: &(impl AsRef<[u8]> + ?Sized)) -> Result<Glob<'_>> {
    if pattern.as_ref().len() > GLOB_BYTES_MAX {
        return Err(Failure::err(format!("pattern exceeds the limit of {GLOB_BYTES_MAX} bytes")));
    }
    Ok(Glob(pattern.as_ref()))
}
