//! The commands that only strings have: SET and its short forms, GET, GETDEL and DELEX.
use std::mem::discriminant;

use futures::future::BoxFuture;
use model::stream::Ttl;
use node_queues::KeyError;
use node_queues::keys::{NewString, SetOutcome, ValueTest};
use wire::resp::{Reply, Unknown, Verb};

use super::expiry::{TimeForm, invalid_time};
use super::keys;
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::words::Words;

pub fn is_set(verb: Verb) -> bool {
    matches!(verb, Verb::Set | Verb::SetNx | Verb::SetEx | Verb::PSetEx)
}

/// Takes the next option if it compares the value.
fn take_comparison<'a>(words: &mut Words<'a>) -> Result<Option<ValueTest<'a>>> {
    if words.has("IFDEQ") || words.has("IFDNE") {
        return Err(Failure::err("IFDEQ and IFDNE are not supported: use IFEQ or IFNE to compare the value"));
    }
    Ok(if words.has("IFEQ") {
        Some(ValueTest::Equal(&words.word()?[..]))
    } else if words.has("IFNE") {
        Some(ValueTest::Unequal(&words.word()?[..]))
    } else {
        None
    })
}

/// Takes the next option if it is a condition of SET.
fn take_test<'a>(words: &mut Words<'a>) -> Result<Option<ValueTest<'a>>> {
    if words.has("NX") {
        return Ok(Some(ValueTest::Absent));
    }
    if words.has("XX") { Ok(Some(ValueTest::Present)) } else { take_comparison(words) }
}

/// An option may be repeated, but not beside its alternatives.
fn parse(verb: Verb, mut words: Words<'_>, now_ms: i64) -> Result<NewString<'_>> {
    let key = words.name()?;
    let mut time = None;
    if matches!(verb, Verb::SetEx | Verb::PSetEx) {
        time = Some((TimeForm::of(verb), words.word()?));
    }
    let test = if verb == Verb::SetNx { ValueTest::Absent } else { ValueTest::Always };
    let mut new = NewString { key, value: &words.word()?[..], test, ttl: None, wants_previous: false };

    while !words.is_empty() {
        if let Some(test) = take_test(&mut words)? {
            if new.test != ValueTest::Always && discriminant(&new.test) != discriminant(&test) {
                return Err(Failure::syntax());
            }
            new.test = test;
        } else if words.has("GET") {
            new.wants_previous = true;
        } else if time.is_none() && words.has("KEEPTTL") {
            new.ttl = Some(Ttl::Keep);
        } else {
            let form = TimeForm::take(&mut words).ok_or_else(Failure::syntax)?;
            if new.ttl.is_some() || time.is_some_and(|(earlier, _)| earlier != form) {
                return Err(Failure::syntax());
            }
            time = Some((form, words.word()?));
        }
    }

    if let Some((form, word)) = time {
        let time = Words(std::slice::from_ref(word)).integer()?;
        let ttl_ms = form.ttl_ms(time, now_ms).filter(|_| time > 0);
        new.ttl = Some(Ttl::Ms(ttl_ms.ok_or_else(|| invalid_time(&format!("{verb:?}").to_lowercase()))?));
    }
    Ok(new)
}

fn set_reply(verb: Verb, is_set: bool) -> Reply {
    match is_set {
        _ if verb == Verb::SetNx => Reply::Integer(is_set.into()),
        true => Reply::OK,
        false => Reply::Null,
    }
}

/// Sends a SET on its way, unless it must run alone: to read first, to make the strings' log, or to be rejected.
pub fn begin_set(client: &Client, verb: Verb, words: Words<'_>) -> Option<BoxFuture<'static, Result<Reply>>> {
    let new = parse(verb, words, client.shared.clock().wall_ms()).ok()?;
    let setting = client.keys().begin_set(&client.caller(), &new).ok()??;
    Some(Box::pin(async move { setting.await.map(|is_set| set_reply(verb, is_set)).map_err(Failure::from) }))
}

pub async fn set(client: &Client, words: Words<'_>, verb: Verb) -> Result<Reply> {
    let new = parse(verb, words, client.shared.clock().wall_ms())?;
    let SetOutcome { is_set, previous } = client.keys().set_string(&client.caller(), &new).await?;
    Ok(if new.wants_previous { previous.into() } else { set_reply(verb, is_set) })
}

pub async fn get(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    Ok(client.keys().get_string(&client.caller(), words.name()?).await?.into())
}

pub async fn take(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    client.output.buffer.protect();
    Ok(client.keys().take_string(&client.caller(), words.name()?, ValueTest::Present).await?.into())
}

/// DELEX, which without a condition is DEL.
pub async fn delete_if(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    match words.0.len() {
        1 => return keys::delete(client, words).await,
        3 => {}
        _ => return Err(Failure::err(Unknown::Arity("delex"))),
    }
    let key = words.name()?;
    let invalid = || Failure::err("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let test = take_comparison(&mut words)?.ok_or_else(invalid)?;

    match client.keys().take_string(&client.caller(), key, test).await {
        Err(KeyError::WrongType) => Err(Failure::err("Key should be of string type if conditions are specified")),
        taken => Ok(Reply::Integer(taken?.is_some().into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words::split;

    #[test]
    fn every_form_of_a_time_becomes_a_ttl() {
        for (verb, line, ttl) in [
            (Verb::Set, "k v", None),
            (Verb::Set, "k v ex 1 NX EX 2", Some(Ttl::Ms(2_000))),
            (Verb::Set, "k v IFEQ EX PX 2", Some(Ttl::Ms(2))),
            (Verb::Set, "k v EXAT 7", Some(Ttl::Ms(2_000))),
            (Verb::Set, "k v PXAT 7", Some(Ttl::Ms(-4_993))),
            (Verb::Set, "k v GET KEEPTTL", Some(Ttl::Keep)),
            (Verb::PSetEx, "k 2 v", Some(Ttl::Ms(2))),
        ] {
            let words = split(line);
            let new = parse(verb, Words(&words), 5_000).unwrap();
            assert_eq!((new.key, new.value, new.ttl), ("k", &b"v"[..], ttl), "{line}");
        }
    }
}
