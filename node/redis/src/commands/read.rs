//! XREAD and XREADGROUP: look at each key, and if none has entries, wait for any of them and look again.
//! Invariants: only waits are cancelled, never a take; entries that a consumer has taken are sent to it, or are given
//! back and its connection ends.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all, ready, try_join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use model::GroupId;
use model::stream::{Id, Position, Terms};
use node_cluster::access::{Describe, Permit, Read};
use node_delivery::{
    BlockedRead, ClaimRequest, ClaimTarget, GroupConsumer, Handover, IdleClaim, IdleMessage, NamedCursor, Page,
    RangeBound, ReadRange, StreamEntry, StreamHandle, TakeRequest, Waiter, without_count,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};
use wire::resp::{Reply, Verb, shown};

use super::range::GATHERED_BYTES_MAX;
use super::{SENT, claims};
use crate::client::Client;
use crate::entry::{self, Entries};
use crate::failure::{End, Failure, Result};
use crate::words::{self, Words};

/// Keys that are looked at together.
const AT_ONCE: usize = 16;
/// The time that an XREAD has for a look, however short its BLOCK.
const LOOK: Duration = Duration::from_secs(2);
/// Stands for BLOCK 0.
const FOR_EVER: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

/// Where the entries of a key begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Begin {
    After(Id),
    /// `$`, until the first look has found the last id.
    New,
    /// `+`
    Newest,
    /// `>`
    Unread,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Member<'a> {
    group: &'a str,
    consumer: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Options<'a> {
    member: Option<Member<'a>>,
    count: usize,
    block: Option<Duration>,
    needs_ack: bool,
    /// The idle time of CLAIM.
    min_idle_ms: Option<i64>,
}

#[derive(Debug, PartialEq, Eq)]
struct Source<'a> {
    key: &'a str,
    begin: Begin,
}

enum Found<'a> {
    Entries(Entries),
    /// The consumer's own entries, whose records are yet to be read. There may be none.
    Owned(Permit<Read, NamedCursor>, Vec<Position>),
    /// As `Owned`, of a read with CLAIM: the claimed entries, and then new ones.
    Claimed(Permit<Read, NamedCursor>, Vec<IdleMessage>),
    /// Ends when another look may find more.
    Nothing(BoxFuture<'a, ()>),
}

fn parse(mut words: Words<'_>, verb: Verb) -> Result<(Options<'_>, Vec<Source<'_>>)> {
    let is_group = verb == Verb::XReadGroup;
    let mut options = Options { member: None, count: usize::MAX, block: None, needs_ack: true, min_idle_ms: None };
    while !words.has("STREAMS") {
        if words.has("COUNT") {
            options.count = Some(words.count()?).filter(|count| *count > 0).unwrap_or(usize::MAX);
        } else if words.has("BLOCK") {
            let block = Duration::from_millis(words.unsigned("timeout is negative")?);
            options.block = Some(if block.is_zero() { FOR_EVER } else { block.min(FOR_EVER) });
        } else if is_group && words.has("GROUP") {
            options.member = Some(Member { group: words.name()?, consumer: words.name()? });
        } else if is_group && words.has("NOACK") {
            options.needs_ack = false;
        } else if words.has("CLAIM") {
            options.min_idle_ms = Some(min_idle_time(&mut words, is_group)?);
        } else {
            return Err(Failure::syntax());
        }
    }

    if words.is_empty() || !words.0.len().is_multiple_of(2) {
        let (name, ids) = if is_group { ("xreadgroup", "ID or '>'") } else { ("xread", "ID, '+', or '$'") };
        let text = format!("Unbalanced '{name}' list of streams: for each stream key an {ids} must be specified.");
        return Err(Failure::err(text));
    }
    if is_group && options.member.is_none() {
        return Err(Failure::err("Missing GROUP option for XREADGROUP"));
    }

    let (keys, ids) = words.0.split_at(words.0.len() / 2);
    let mut sources = Vec::with_capacity(keys.len());
    for (key, id) in keys.iter().zip(ids) {
        let begin = match (&id[..], is_group) {
            (b">", true) => Begin::Unread,
            (b"$", false) => Begin::New,
            (b"+", false) => Begin::Newest,
            (b">", false) => return Err(Failure::err("The > ID can be specified only when calling XREADGROUP")),
            (b"$" | b"+", true) => {
                return Err(Failure::err(
                    "XREADGROUP does not accept $ or +: use > for new entries, or an ID for pending entries",
                ));
            }
            _ => Begin::After(words::id(id, 0).ok_or_else(words::invalid_id)?),
        };
        sources.push(Source { key: words::name(key)?, begin });
    }
    Ok((options, sources))
}

fn min_idle_time(words: &mut Words<'_>, is_group: bool) -> Result<i64> {
    if !is_group {
        return Err(Failure::err("The CLAIM option is only supported by XREADGROUP. You called XREAD instead."));
    }
    let min_idle_ms = words.integer().map_err(|_| Failure::err("min-idle-time is not an integer or out of range"))?;
    if min_idle_ms < 0 { Err(Failure::err("min-idle-time must be a positive integer")) } else { Ok(min_idle_ms) }
}

pub async fn read(client: &Client, words: Words<'_>, verb: Verb, may_block: bool) -> Result<Reply> {
    let (options, mut sources) = parse(words, verb)?;
    let keys: Vec<&str> = sources.iter().map(|source| source.key).collect();
    let began = Instant::now();
    let until = options.block.filter(|_| may_block).map(|block| began + block);
    let handover = client.delivery().consumers().handover();
    let waiters = Mutex::default();
    let mut reader = Reader { client, handover: &handover, waiters: &waiters, options, began, until, is_first: true };
    reader.check(&keys).await?;

    let quota_until = until.filter(|_| may_answer_nothing(&sources, options)).unwrap_or(began + FOR_EVER);
    let mut blocked = None;
    let mut counted = None;
    loop {
        // A transaction has waited before its EXEC.
        let must_wait = may_block && client.has_read_too_much();
        if must_wait && !Box::pin(reader.wait_for_quota(&mut sources, quota_until)).await? {
            return Ok(Reply::NullArray);
        }
        let changes = client.access().changes();
        let all = match reader.look_at_all(&mut sources).await {
            Err(Failure::NoMemory) => {
                client.output.wait_for_memory().await;
                continue;
            }
            all => all?,
        };
        let mut waits = FuturesUnordered::new();
        let mut news = Vec::new();
        for (index, found) in all {
            match found {
                Found::Nothing(wait) => waits.push(wait),
                found => news.push((keys[index], found)),
            }
        }
        if !news.is_empty() {
            drop((blocked, waits));
            waiters.lock().clear();
            client.hand_over(&handover, began)?;
            return send(client, news).await;
        }
        let Some(until) = until else { return Ok(Reply::NullArray) };

        reader.is_first = false;
        client.output.release();
        blocked.get_or_insert_with(|| client.shared.stats.block());
        // A key may have been created since the last wait.
        drop(counted.replace(note_blocked(client, &keys, options.member)));
        tokio::select! {
            biased;
            _ = client.has_left.wait() => return Err(Failure::End(End::Closed)),
            () = sleep_until(until) => return Ok(Reply::NullArray),
            () = client.holds_too_long() => return Ok(Reply::NullArray),
            // The next look asks for its permits again.
            () = client.access().changed_since(changes) => {}
            _ = waits.next() => {}
        }
        drop(waits);
        client.shared.running.ended(&keys).await;
    }
}

/// Whether a quota may let the BLOCK end though there are entries. The client's next `$` or `+` would skip them, and it
/// would take its history for empty.
fn may_answer_nothing(sources: &[Source<'_>], options: Options<'_>) -> bool {
    sources.iter().all(|source| match source.begin {
        Begin::After(_) => options.member.is_none(),
        Begin::Unread => true,
        Begin::New | Begin::Newest => false,
    })
}

/// Counts the client among the consumers of those keys that exist.
fn note_blocked<'a>(client: &'a Client, keys: &[&str], member: Option<Member<'_>>) -> BlockedRead<'a> {
    let streams = keys.iter().filter_map(|key| client.queues().streams().get(key).ok().flatten());
    let logs: Vec<_> = streams.map(|stream| stream.group()).collect();
    client
        .delivery()
        .reports()
        .note_blocked(&logs, member.map(|Member { group, consumer }| GroupConsumer { group, consumer }))
}

async fn send(client: &Client, news: Vec<(&str, Found<'_>)>) -> Result<Reply> {
    client.put(Reply::KeysOf(news.len())).await;
    for (key, found) in news {
        client.put(Reply::Key(key.to_owned().into())).await;
        match found {
            Found::Entries(entries) => {
                client.put(Reply::ArrayOf(entries.count)).await;
                client.put(Reply::Encoded(entries.bytes)).await;
            }
            Found::Owned(cursor, owned) => claims::send_entries(client, &cursor, &owned, |_| Vec::new()).await?,
            Found::Claimed(cursor, claimed) => {
                let positions: Vec<Position> = claimed.iter().map(|one| one.position).collect();
                let figures =
                    |index: usize| vec![Reply::from(claimed[index].idle_ms), Reply::from(claimed[index].deliveries)];
                claims::send_entries(client, &cursor, &positions, figures).await?;
            }
            Found::Nothing(_) => client.put(Reply::ArrayOf(0)).await,
        }
    }
    Ok(SENT)
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    client: &'a Client,
    handover: &'a Handover,
    /// The consumer's places in its group's lines, by log.
    waiters: &'a Mutex<BTreeMap<GroupId, Arc<Waiter>>>,
    options: Options<'a>,
    began: Instant,
    /// Set if the command may block.
    until: Option<Instant>,
    is_first: bool,
}

impl<'a> Reader<'a> {
    /// Makes sure that a group of several keys takes from none of them if it is rejected for one.
    async fn check(self, keys: &[&str]) -> Result<()> {
        let Some(member) = self.options.member.filter(|_| keys.len() > 1) else { return Ok(()) };
        for some in keys.chunks(AT_ONCE) {
            let checks: Vec<_> = some.iter().map(|key| self.check_one(key, member)).collect();
            try_join_all(checks).await?;
        }
        Ok(())
    }

    async fn check_one(self, key: &str, member: Member<'_>) -> Result<()> {
        let checked = async {
            if !self.is_down(&self.client.group(Read, key, member.group)?.stream) {
                self.client
                    .delivery()
                    .consumers()
                    .check_group(&self.client.group(Describe, key, member.group)?)
                    .await?;
            }
            Ok(())
        };
        checked.await.map_err(|failure| member.explain(failure, key))
    }

    /// Waits for the client's quota, outside the groups' lines. Returns false if `until` comes first.
    async fn wait_for_quota(self, sources: &mut [Source<'a>], until: Instant) -> Result<bool> {
        // `$` means the time of the command.
        for source in sources {
            if source.begin == Begin::New {
                let _found_again = self.look(source).boxed().await;
            }
        }
        self.client.output.release();
        self.waiters.lock().clear();

        match timeout_at(until, self.client.wait_to_read()).await {
            Ok(waited) => waited.map(|()| true).map_err(Failure::End),
            Err(_) => Ok(false),
        }
    }

    /// A take from a stream without a majority would outlast the BLOCK.
    fn is_down(self, stream: &StreamHandle) -> bool {
        self.is_first && self.until.is_some() && self.client.shared.is_majority_down(stream.group())
    }

    /// What the keys have, by their index. Once a reply is large enough, further keys wait for the next command. So the
    /// look begins at a random key, or the last ones would starve.
    async fn look_at_all(self, sources: &mut [Source<'a>]) -> Result<BTreeMap<usize, Found<'a>>> {
        let count = sources.len();
        let first = if count > AT_ONCE { rand::random_range(0..count) } else { 0 };
        let (before, from_first) = sources.split_at_mut(first);
        let mut rotated: Vec<&mut Source<'a>> = from_first.iter_mut().chain(before).collect();

        let mut all = BTreeMap::new();
        let mut bytes = 0;
        let mut refused = None;
        for some in rotated.chunks_mut(AT_ONCE) {
            let looks: Vec<_> = some.iter_mut().map(|source| self.look(source).boxed()).collect();
            let mut position_bytes = 0;
            for found in join_all(looks).await {
                let found = match found {
                    Ok(found) => found,
                    Err(failure @ (Failure::Refused(_) | Failure::Denied(_))) if self.options.member.is_some() => {
                        refused.get_or_insert(failure);
                        Found::Nothing(ready(()).boxed())
                    }
                    Err(failure) => return Err(failure),
                };
                bytes += found.bytes();
                // A look has counted its entries already.
                if !matches!(found, Found::Entries(_)) {
                    position_bytes += found.bytes();
                }
                all.insert((first + all.len()) % count, found);
            }
            if bytes >= GATHERED_BYTES_MAX || self.client.output.keep(position_bytes).is_err() {
                break;
            }
        }
        // What is taken from one key must reach the consumer, whatever has become of another.
        refused.filter(|_| bytes == 0).map_or(Ok(all), Err)
    }

    async fn look(self, source: &mut Source<'a>) -> Result<Found<'a>> {
        let key = source.key;
        if let Some(member) = self.options.member {
            return self.take(member, source).await.map_err(|failure| member.explain(failure, key));
        }

        let read = match self.until {
            Some(until) => timeout_at(until.max(Instant::now() + LOOK), self.read(source)).await.ok(),
            None => Some(self.read(source).await),
        };
        match read {
            Some(Err(Failure::NoKey)) => {
                if !matches!(source.begin, Begin::After(_)) {
                    source.begin = Begin::After(Id::ZERO);
                }
                Ok(Found::Nothing(created(self.client, key).boxed()))
            }
            Some(found) if self.until.is_none() || !matches!(found, Err(Failure::Unavailable(_))) => found,
            // Nobody leads the stream, and the client has asked to wait.
            _ => Ok(Found::Nothing(ready(()).boxed())),
        }
    }

    async fn read(self, source: &mut Source<'a>) -> Result<Found<'a>> {
        let streams = self.client.delivery().streams();
        let stream = self.client.stream(Read, source.key)?;
        let after = match source.begin {
            Begin::After(id) => id,
            _ => streams.describe(&self.client.also(Describe, &stream)?).await?.last,
        };

        let span = match source.begin {
            Begin::Newest => ReadRange { backwards: true, ..ReadRange::tail(RangeBound::START, 1) },
            _ => ReadRange {
                confirmed: self.until.is_none(),
                ..ReadRange::tail(RangeBound::after(after), self.options.count)
            },
        };
        // A look that is repeated must find the same entries.
        if source.begin == Begin::New {
            source.begin = Begin::After(after);
        }
        let page = streams.read(&stream, span).await?;
        if !page.entries.is_empty() {
            return self.keep(&page.entries);
        }
        source.begin = Begin::After(after);
        Ok(Found::Nothing(Box::pin(async move { drop(streams.wait(&stream, page.seen).await) })))
    }

    async fn take(self, member: Member<'_>, source: &Source<'_>) -> Result<Found<'a>> {
        let wait_queues = self.client.delivery().wait_queues();
        let consumers = self.client.delivery().consumers();
        let cursor = self.client.group(Read, source.key, member.group)?;
        if let Begin::After(after) = source.begin {
            let owned = self.owned(&cursor, member.consumer, after).await?;
            return Ok(Found::Owned(cursor, owned));
        }

        let new_waiter = || Arc::new(wait_queues.new_waiter(&cursor, false));
        let waiter = self.waiters.lock().entry(cursor.stream.group()).or_insert_with(new_waiter).clone();
        let mut claim = IdleClaim::default();
        let may_claim = self.options.min_idle_ms.is_some();
        if !self.is_down(&cursor.stream) {
            let mut take = TakeRequest { consumer: member.consumer.to_owned(), count: self.options.count };
            if let Some(min_idle_ms) = self.options.min_idle_ms {
                claim = Box::pin(consumers.claim_idle(&cursor, take.clone(), min_idle_ms, self.handover)).await?;
                take.count = take.count.saturating_sub(claim.messages.len());
            }
            if take.count == 0 {
                return Ok(Found::Claimed(cursor, claim.messages));
            }

            let page = match self.take_new(&cursor, take, &waiter).await {
                // A full group rejects new entries, and drains by its claims.
                Err(Failure::Denied(_)) if !claim.messages.is_empty() => {
                    return Ok(Found::Claimed(cursor, claim.messages));
                }
                page => page?,
            };
            if !page.entries.is_empty() || !claim.messages.is_empty() {
                return Ok(self.taken(cursor, claim.messages, &page.entries));
            }
        }

        Ok(Found::Nothing(Box::pin(async move {
            tokio::select! {
                biased;
                () = wait_queues.await_wake_up(&waiter) => {}
                _ = consumers.wait_idle(&cursor, &claim), if may_claim => {}
            }
        })))
    }

    async fn take_new(self, cursor: &Permit<Read, NamedCursor>, take: TakeRequest, waiter: &Waiter) -> Result<Page> {
        let consumers = self.client.delivery().consumers();
        // Accepted entries cannot go back, so those of NOACK are handed over by themselves.
        let own = consumers.handover();
        let handover = if self.options.needs_ack { self.handover } else { &own };
        let page = consumers.take_as_waiter(cursor, take, self.until.and(Some(waiter)), handover).await?;
        if !self.options.needs_ack {
            self.client.output.buffer.protect();
            self.client.hand_over(&own, self.began)?;
            let ids = Vec::from_iter(page.entries.iter().map(|entry| entry.position.id));
            without_count(consumers.accept(cursor, &ids).await)?;
        }
        Ok(page)
    }

    /// A take cannot be repeated, but its records can be read again.
    fn taken(self, cursor: Permit<Read, NamedCursor>, mut claimed: Vec<IdleMessage>, new: &[StreamEntry]) -> Found<'a> {
        if claimed.is_empty()
            && let Ok(kept) = self.keep(new)
        {
            return kept;
        }
        let positions = new.iter().map(|entry| entry.position);
        if self.options.min_idle_ms.is_none() {
            return Found::Owned(cursor, positions.collect());
        }
        claimed.extend(positions.map(|position| IdleMessage { position, idle_ms: 0, deliveries: 0 }));
        Found::Claimed(cursor, claimed)
    }

    fn keep(self, entries: &[StreamEntry]) -> Result<Found<'a>> {
        // With CLAIM, a new entry has no idle time and no earlier delivery.
        let figures = vec![Reply::Integer(0); if self.options.min_idle_ms.is_some() { 2 } else { 0 }];
        let mut bytes = Vec::new();
        for one in entries {
            entry::put(&mut bytes, one, &figures);
        }
        self.client.output.keep(bytes.len())?;
        Ok(Found::Entries(Entries { count: entries.len(), bytes }))
    }

    /// Delivers the consumer's pending entries to it again.
    async fn owned(self, cursor: &Permit<Read, NamedCursor>, consumer: &str, after: Id) -> Result<Vec<Position>> {
        let mut owned = Vec::new();
        let mut next = after.next();
        while let Some(from) = next.filter(|_| owned.len() < self.options.count) {
            let of = ClaimTarget::Scan { from, count: self.options.count - owned.len(), looks: usize::MAX };
            let claim =
                ClaimRequest { consumer: consumer.to_owned(), of, terms: Terms { own_only: true, ..Terms::default() } };
            let (claimed, goes_on) = self.client.delivery().consumers().claim(cursor, claim, self.handover).await?;
            next = goes_on.filter(|_| self.client.output.keep(size_of_val(&claimed.messages[..])).is_ok());
            owned.extend(claimed.messages);
        }
        Ok(owned)
    }
}

/// Ends when the key names something.
async fn created(client: &Client, key: &str) {
    let mut images = client.shared.image_watch();
    while matches!(client.queues().streams().get(key), Ok(None)) && images.changed().await.is_ok() {}
}

impl Found<'_> {
    fn bytes(&self) -> usize {
        match self {
            Found::Entries(entries) => entries.bytes.len(),
            Found::Owned(_, owned) => size_of_val(&owned[..]),
            Found::Claimed(_, claimed) => size_of_val(&claimed[..]),
            Found::Nothing(_) => 0,
        }
    }
}

impl Member<'_> {
    fn explain(self, failure: Failure, key: &str) -> Failure {
        let [key, group] = [key, self.group].map(|name| shown(name.as_bytes()));
        match failure {
            Failure::NoKey | Failure::NoGroup => Failure::Refused(format!(
                "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
            )),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words::split;

    #[test]
    fn each_key_gets_its_id() {
        let words = split("block 0 GROUP streams c NOACK COUNT 0 CLAIM 5 STREAMS a b > 7");
        let (options, sources) = parse(Words(&words), Verb::XReadGroup).unwrap();
        let member = Some(Member { group: "streams", consumer: "c" });
        assert_eq!(
            options,
            Options { member, count: usize::MAX, block: Some(FOR_EVER), needs_ack: false, min_idle_ms: Some(5) }
        );
        let after = Begin::After(Id { ms: 7, seq: 0 });
        assert_eq!(sources, [Source { key: "a", begin: Begin::Unread }, Source { key: "b", begin: after }]);
    }

    #[test]
    fn a_malformed_read_is_rejected_in_words() {
        for (verb, line, words) in [
            (Verb::XRead, "COUNT 1 BLOCK 1", "syntax error"),
            (Verb::XRead, "GROUP g c STREAMS a 0", "syntax error"),
            (Verb::XRead, "BLOCK -1 STREAMS a 0", "timeout is negative"),
            (Verb::XRead, "STREAMS a b 0", "Unbalanced 'xread'"),
            (Verb::XRead, "STREAMS a >", "only when calling XREADGROUP"),
            (Verb::XReadGroup, "COUNT 1 NOACK STREAMS a >", "Missing GROUP"),
            (Verb::XReadGroup, "GROUP g c STREAMS a $", "use > for new entries"),
            (Verb::XRead, "CLAIM 1 STREAMS a 0", "only supported by XREADGROUP"),
            (Verb::XReadGroup, "GROUP g c CLAIM STREAMS a >", "min-idle-time is not an integer"),
            (Verb::XReadGroup, "GROUP g c CLAIM -1 STREAMS a >", "must be a positive integer"),
        ] {
            let all = split(line);
            let refused = parse(Words(&all), verb);
            assert!(matches!(&refused, Err(Failure::Refused(text)) if text.contains(words)), "{line}: {refused:?}");
        }
    }
}
