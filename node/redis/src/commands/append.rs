//! The commands that change the entries of a stream: XADD, XTRIM, XDEL and XSETID.
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::config::REDIS_VALUE;
use model::stream::{DeletePolicy, Id, IdRejection, StreamRejection, WantedId};
use node_cluster::access::{Delete, Describe, Permit, Write};
use node_delivery::{NewEntry, StreamCounters, StreamError, StreamHandle, TrimRequest, TrimStrategy};
use tokio::sync::oneshot;
use wire::resp::{Reply, Unknown};

use super::deletion::take_policy;
use crate::client::Client;
use crate::entry::{id_reply, to_parts};
use crate::failure::{Failure, Result};
use crate::words::{self, Words};

/// How often a command that makes its key looks for it. The key may expire, or be deleted, again and again.
pub(super) const LOOKUPS_MAX: usize = 16;
/// How long the deletion of a stream may take to reach this node's image.
const METADATA_TIMEOUT: Duration = Duration::from_secs(1);
/// The most blocks that a trim with `~` and without LIMIT takes.
const BLOCKS_MAX: u64 = 100;

/// The options of XADD and XTRIM that trim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Trimming {
    keep: Option<TrimStrategy>,
    is_approximate: bool,
    limit: Option<u64>,
    policy: Option<DeletePolicy>,
}

impl Trimming {
    /// Takes the next option if it is one of these.
    fn take(&mut self, words: &mut Words<'_>) -> Result<bool> {
        if words.has("LIMIT") {
            self.limit = Some(words.unsigned("The LIMIT argument must be >= 0.")?);
            return Ok(true);
        }
        let is_length = words.has("MAXLEN");
        if !is_length && !words.has("MINID") {
            return Ok(take_policy(words, &mut self.policy));
        }

        if self.keep.is_some() {
            return Err(Failure::err("syntax error, MAXLEN and MINID options at the same time are not compatible"));
        }
        self.is_approximate = !words.has("=") && words.has("~");
        self.keep = Some(match is_length {
            true => TrimStrategy::Newest(words.unsigned("The MAXLEN argument must be >= 0.")?),
            false => TrimStrategy::From(words.id()?),
        });
        Ok(true)
    }

    fn check(self) -> Result<()> {
        if self.limit.is_some() && self.keep.is_none() {
            return Err(Failure::err("syntax error, LIMIT cannot be used without specifying a trimming strategy"));
        }
        if self.limit.is_some() && !self.is_approximate {
            return Err(Failure::err("syntax error, LIMIT cannot be used without the special ~ option"));
        }
        Ok(())
    }

    fn trim(self, block_entries: u64) -> Option<TrimRequest> {
        let exact = TrimRequest { keep: self.keep?, as_of: None, block: 1, limit: None };
        let limit = Some(self.limit.unwrap_or(block_entries.saturating_mul(BLOCKS_MAX))).filter(|limit| *limit > 0);
        Some(if self.is_approximate { TrimRequest { block: block_entries, limit, ..exact } } else { exact })
    }
}

/// Fires once the XADDs that a connection has begun are all stored or rejected; closes if an outcome is unknown.
pub type EarlierAdds = Option<oneshot::Receiver<()>>;

/// An XADD.
#[derive(Debug, PartialEq, Eq)]
pub struct Add<'a> {
    pub key: &'a str,
    may_create: bool,
    trimming: Trimming,
    /// What a repetition of this XADD has in common with it.
    once: Option<Vec<&'a [u8]>>,
    id: WantedId,
    fields: &'a [Bytes],
}

impl<'a> Add<'a> {
    pub fn parse(mut words: Words<'a>) -> Result<Self> {
        let key = words.name()?;
        let mut may_create = true;
        let mut trimming = Trimming::default();
        let mut once: Option<Vec<&[u8]>> = None;
        let mut is_once_by_fields = false;
        loop {
            if words.has("NOMKSTREAM") {
                may_create = false;
            } else if once.is_none() && words.has("IDMP") {
                once = Some(vec![&b"id"[..], &words.word()?[..], &words.word()?[..]]);
            } else if once.is_none() && words.has("IDMPAUTO") {
                once = Some(vec![&b"fields"[..], &words.word()?[..]]);
                is_once_by_fields = true;
            } else if !trimming.take(&mut words)? {
                break;
            }
        }
        trimming.check()?;

        let id = wanted_id(words.word()?)?;
        let fields = words.0;
        if fields.is_empty() || !fields.len().is_multiple_of(2) {
            return Err(Failure::err(Unknown::Arity("xadd")));
        }
        if let Some(once) = &mut once {
            if id != WantedId::Next {
                return Err(Failure::err("syntax error, IDMP and IDMPAUTO can be used only with the ID *"));
            }
            if is_once_by_fields {
                // A client's map may give the same fields in another order.
                let mut pairs: Vec<&[Bytes]> = fields.chunks(2).collect();
                pairs.sort_unstable();
                once.extend(pairs.into_iter().flatten().map(|word| &word[..]));
            }
        }
        Ok(Self { key, may_create, trimming, once, id, fields })
    }

    /// Queues the entry before it returns; an error means that it has not. The trim waits for `earlier`, which from
    /// here on includes this XADD.
    pub fn begin<'c>(
        &self,
        client: &'c Client,
        stream: &Permit<Write, StreamHandle>,
        earlier: &mut EarlierAdds,
    ) -> Result<BoxFuture<'c, Result<Reply>>> {
        let policy = self.trimming.policy.unwrap_or_default();
        let streams = client.delivery().streams();
        let trim = match self.trimming.trim(client.shared.block_entries()) {
            // The trim comes after the append, too late to reject the command.
            Some(trim) => {
                streams.check_trim(stream)?;
                Some((client.also(Delete, stream)?, trim))
            }
            None => None,
        };

        let image = client.shared.image();
        let value_field = image.topic_by_id(stream.queue().topic).and_then(|topic| topic.configs.get(REDIS_VALUE));
        let parts = to_parts(self.fields, value_field.map_or("", String::as_str));
        let caller = client.caller();
        // A trim that spares entries may make no room in a full stream.
        let making_room = self.trimming.keep.filter(|_| policy != DeletePolicy::OnlyAcknowledged);
        let entry = NewEntry {
            writer: &caller,
            key: None,
            value: parts.value,
            headers: &parts.headers,
            id: making_room.map_or(self.id, |keep| self.id.with_trim(keep)),
            once: self.once.as_deref(),
        };
        let appended = streams.append(stream, &entry)?;
        let (decided, with_this) = oneshot::channel();
        let earlier = earlier.replace(with_this);

        Ok(Box::pin(async move {
            let appended = appended.await;
            let are_earlier_decided = match earlier {
                Some(earlier) => earlier.await.is_ok(),
                None => true,
            };
            if are_earlier_decided && !matches!(appended, Err(StreamError::Unavailable(_))) {
                let _maybe_the_last = decided.send(());
            }

            let position = appended?;
            if let Some((stream, trim)) = trim.filter(|_| are_earlier_decided) {
                // The entry is stored, so the client must get its id. The next trim makes up for one that fails.
                let trim = TrimRequest { as_of: Some(position.offset + 1), ..trim };
                drop(Box::pin(streams.trim_with(&stream, trim, policy)).await);
            }
            Ok(id_reply(position.id))
        }))
    }
}

fn wanted_id(word: &[u8]) -> Result<WantedId> {
    let wanted = match word.strip_suffix(b"-*") {
        _ if word == b"*" => Some(WantedId::Next),
        Some(ms) => words::id(ms, 0).filter(|_| !ms.contains(&b'-')).map(|id| WantedId::InMs(id.ms)),
        None => words::id(word, 0).map(WantedId::Exactly),
    };
    if wanted == Some(WantedId::Exactly(Id::ZERO)) {
        return Err(Failure::err("The ID specified in XADD must be greater than 0-0"));
    }
    wanted.ok_or_else(words::invalid_id)
}

pub async fn add(client: &Client, words: Words<'_>) -> Result<Reply> {
    let add = Add::parse(words)?;
    for _ in 0..LOOKUPS_MAX {
        // A command that will be denied must not create its key.
        if add.trimming.keep.is_some() {
            client.find(Write, add.key)?;
            client.find(Delete, add.key)?;
        }
        let opened = client.keys().open_stream(&client.caller(), Write, add.key, add.may_create).await?;
        let stream = match opened {
            Some(stream) => stream,
            None if add.may_create => continue,
            None => return Ok(Reply::Null),
        };

        let added = add.begin(client, &stream, &mut None)?;
        match added.await {
            Err(Failure::NoKey) => {
                client.delivery().queues().is_deleted_within(stream.queue(), METADATA_TIMEOUT).await;
            }
            added => return added,
        }
    }
    Err(deleted_again())
}

pub(super) fn deleted_again() -> Failure {
    Failure::Denied(
        "TRYAGAIN the key is still being deleted, or was deleted again right after it was created".to_owned(),
    )
}

pub async fn trim(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let key = words.name()?;
    let mut trimming = Trimming::default();
    while trimming.take(&mut words)? {}
    words.end()?;
    trimming.check()?;

    let trim = trimming.trim(client.shared.block_entries()).ok_or_else(Failure::syntax)?;
    let policy = trimming.policy.unwrap_or_default();
    Ok(client.delivery().streams().trim_with(&client.stream(Delete, key)?, trim, policy).await?.into())
}

pub async fn delete(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let stream = client.stream(Delete, words.name()?)?;
    Ok(client.delivery().streams().remove(&stream, &words.ids()?).await?.into())
}

pub async fn set_id(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let key = words.name()?;
    let mut last = StreamCounters { id: words.id()?, added: None, removed: None };
    while !words.is_empty() {
        if words.has("ENTRIESADDED") {
            last.added = Some(words.unsigned("entries_added must be positive")?);
        } else if words.has("MAXDELETEDID") {
            last.removed = Some(words.id()?).filter(|id| *id != Id::ZERO);
        } else {
            return Err(Failure::syntax());
        }
    }

    let stream = client.stream(Write, key)?;
    let streams = client.delivery().streams();
    let view = streams.describe(&client.also(Describe, &stream)?).await?;
    let smaller = |than| Err(Failure::err(format!("The ID specified in XSETID is smaller than {than}")));
    if last.id < view.last_removed.max(last.removed.unwrap_or_default()) {
        return smaller("max_deleted_entry_id");
    }
    if last.added.is_some_and(|added| added < view.length) {
        return Err(Failure::err("The entries_added specified in XSETID is smaller than the target stream length"));
    }
    match streams.set_last(&stream, last).await {
        Err(StreamError::Refused(StreamRejection::Id(IdRejection::NotGreater))) => {
            smaller("the target stream top item")
        }
        set => Ok(set.map(|()| Reply::OK)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words::split;

    #[test]
    fn the_options_of_xadd_come_in_any_order_and_end_at_the_id() {
        let words = split("k limit 7 NOMKSTREAM maxlen ~ 5 5-* MAXLEN 1");
        let add = Add::parse(Words(&words)).unwrap();
        assert_eq!((add.may_create, add.id, add.fields), (false, WantedId::InMs(5), &words[8..]));
        let trim = TrimRequest { keep: TrimStrategy::Newest(5), as_of: None, block: 100, limit: Some(7) };
        assert_eq!(add.trimming.trim(100), Some(trim));
    }

    #[test]
    fn a_repetition_is_known_by_its_producer_and_its_id_or_its_fields() {
        let once = |line| Add::parse(Words(&split(line))).unwrap().once.unwrap().join(&b' ');
        assert_eq!(once("k IDMP p 1 * a 1"), once("k IDMP p 1 * b 2"));
        assert_ne!(once("k IDMP p 1 * a 1"), once("k IDMP q 1 * a 1"));
        assert_eq!(once("k IDMPAUTO p * a 1 b 2"), once("k IDMPAUTO p * b 2 a 1"));
        assert_ne!(once("k IDMPAUTO p * a 1 b 2"), once("k IDMPAUTO p * a 2 b 1"));
    }

    #[test]
    fn a_malformed_xadd_is_rejected_in_words() {
        for (line, words) in [
            ("k * a 1 b", "wrong number of arguments"),
            ("k MAXLEN 1 *", "wrong number of arguments"),
            ("k 0-0 a 1", "greater than 0-0"),
            ("k 1-2-* a 1", "Invalid stream ID"),
            ("k MAXLEN -1 * a 1", "must be >= 0"),
            ("k MAXLEN 1 MINID 1 * a 1", "not compatible"),
            ("k MAXLEN 1 LIMIT 1 * a 1", "special ~"),
            ("k IDMP p 1 1-1 a 1", "only with the ID *"),
            ("k ACKED DELREF MAXLEN 1 * a 1", "Invalid stream ID"),
        ] {
            let all = split(line);
            let refused = Add::parse(Words(&all));
            assert!(matches!(&refused, Err(Failure::Refused(text)) if text.contains(words)), "{line}: {refused:?}");
        }
    }
}
