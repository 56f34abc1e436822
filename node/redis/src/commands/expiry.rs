//! EXPIRE, TTL and their relatives, for strings and streams, and the four forms in which Redis writes a time.
use node_queues::keys::ExpireIf;
use wire::resp::{Reply, Verb, shown};

use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::words::Words;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeForm {
    unit_ms: i64,
    /// The time counts from 1970, not from now.
    is_absolute: bool,
}

impl TimeForm {
    const EX: Self = Self { unit_ms: 1_000, is_absolute: false };
    const PX: Self = Self { unit_ms: 1, is_absolute: false };
    const EXAT: Self = Self { unit_ms: 1_000, is_absolute: true };
    const PXAT: Self = Self { unit_ms: 1, is_absolute: true };

    /// The form of a command's own time.
    pub fn of(verb: Verb) -> Self {
        match verb {
            Verb::PExpire | Verb::PTtl | Verb::PSetEx => Self::PX,
            Verb::ExpireAt | Verb::ExpireTime => Self::EXAT,
            Verb::PExpireAt | Verb::PExpireTime => Self::PXAT,
            _ => Self::EX,
        }
    }

    /// Takes the next word if it is one of SET's options for a time.
    pub fn take(words: &mut Words<'_>) -> Option<Self> {
        let options = [("EX", Self::EX), ("PX", Self::PX), ("EXAT", Self::EXAT), ("PXAT", Self::PXAT)];
        options.into_iter().find(|(option, _)| words.has(option)).map(|(_, form)| form)
    }

    /// `None` if the deadline does not fit a number.
    pub fn ttl_ms(self, time: i64, now_ms: i64) -> Option<i64> {
        let ms = time.checked_mul(self.unit_ms)?;
        if self.is_absolute { Some(ms.saturating_sub(now_ms)) } else { ms.checked_add(now_ms).map(|_| ms) }
    }
}

pub fn invalid_time(command: &str) -> Failure {
    Failure::err(format!("invalid expire time in '{command}' command"))
}

fn conditions(mut words: Words<'_>) -> Result<ExpireIf> {
    let mut all = ExpireIf::default();
    while !words.is_empty() {
        let option = words.word()?;
        match &option.to_ascii_uppercase()[..] {
            b"NX" => all.has_none = true,
            b"XX" => all.has_one = true,
            b"GT" => all.is_later = true,
            b"LT" => all.is_sooner = true,
            _ => return Err(Failure::err(format!("Unsupported option {}", shown(option)))),
        }
    }

    if all.has_none && (all.has_one || all.is_later || all.is_sooner) {
        return Err(Failure::err("NX and XX, GT or LT options at the same time are not compatible"));
    }
    if all.is_later && all.is_sooner {
        return Err(Failure::err("GT and LT options at the same time are not compatible"));
    }
    Ok(all)
}

pub async fn expire(client: &Client, mut words: Words<'_>, form: TimeForm, command: &str) -> Result<Reply> {
    let key = words.name()?;
    let time = words.word()?;
    let conditions = conditions(words)?;
    let time = Words(std::slice::from_ref(time)).integer()?;
    let ttl_ms = form.ttl_ms(time, client.shared.clock().wall_ms()).ok_or_else(|| invalid_time(command))?;

    let is_changed = client.keys().expire_key(&client.caller(), key, Some(ttl_ms), conditions).await?;
    Ok(Reply::Integer(is_changed.into()))
}

pub async fn persist(client: &Client, mut words: Words<'_>) -> Result<Reply> {
    let conditions = ExpireIf { has_one: true, ..ExpireIf::default() };
    Ok(Reply::Integer(client.keys().expire_key(&client.caller(), words.name()?, None, conditions).await?.into()))
}

/// TTL and EXPIRETIME, rounded to their unit.
pub async fn deadline(client: &Client, mut words: Words<'_>, form: TimeForm) -> Result<Reply> {
    let lifetime = client.keys().key_lifetime(&client.caller(), words.name()?).await?.ok_or(Failure::NoKey)?;
    let ms = if form.is_absolute { lifetime.at_ms } else { lifetime.left_ms };
    Ok(Reply::Integer(ms.map_or(-1, |ms| ms.saturating_add(form.unit_ms / 2) / form.unit_ms)))
}
