//! Names that clients make up anew, such as inboxes. A family of them is one entry of `acl missing`, and has one rule.
//! Invariant: a family's rule allows each of its names, and a short id never widens the subjects that a user reads.
use model::controller::security::{Kind, Operation, Permission, Resource};
use model::controller::topology::{GENERATED, SUBJECTS_EXCHANGE};
use model::limits::NAME_BYTES_MAX;
use model::subject::{ONE, REST};

const INBOX: &str = "_INBOX";
/// The shown name of all inboxes that have no prefix of their own.
pub(super) const DEFAULT_INBOXES: &str = "_INBOX.>";
/// Shown in the place of a made-up word.
const ID: &str = "ID";
/// What divides the keys and channels of Redis. No topic of Kafka has these signs, so no prefix with one covers any.
const SEPARATORS: [char; 2] = [':', '#'];

const AFTER_PREFIX: &str = r"[0-9A-Za-z]{22}(\.|$)";
/// Also the two short words of nats.go's asynchronous publishes. With anything wider, the prefix `_INBOX.bob` would
/// cover `_INBOX.bob.eu`.
const AFTER_INBOX: &str = r"([0-9A-Za-z]{22}(\.|$)|[^.]{6}\.([^.]{6}|\*)$)";
/// Without `#`, which as a binding key would stand for many words.
const ANY_WORD: &str = "[^.#]+";
const NUMBER: &str = "[0-9]+";
const LONG_HEX: &str = "[0-9A-Fa-f-]{16,}";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Family {
    /// With the name that is shown for the family.
    pub permission: Permission<'static>,
    pub(super) rule: Rule,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    Name,
    /// The subjects that match.
    Expression(String),
    /// None fits groups with made-up names: an ACL's prefix would cover other users' durable consumers too.
    MadeUpGroup,
    /// The keys and channels of Redis that begin so.
    Prefix(String),
}

impl Family {
    pub fn alone(permission: &Permission<'_>) -> Self {
        Self { permission: permission.owned(), rule: Rule::Name }
    }

    pub fn of(permission: &Permission<'_>) -> Self {
        let mut family = Self::alone(permission);
        let Resource { kind, name, .. } = &permission.resource;
        if let Some(subject) = subject_of(&permission.resource).filter(|subject| subject.len() <= NAME_BYTES_MAX) {
            let (shown, expression) = of_subject(subject, permission.operation);
            family.permission.resource.key = Some(shown.into());
            family.rule = Rule::Expression(expression);
        } else if *kind == Kind::Queue && name.starts_with(GENERATED) {
            family.permission.resource.name = GENERATED.into();
        } else if *kind == Kind::Group
            && let Some(prefix) = before_made_up(name)
        {
            family.permission.resource.name = format!("{prefix}{ID}").into();
            family.rule = Rule::MadeUpGroup;
        } else if *kind == Kind::Topic
            && let Some(prefix) = before_id(name)
        {
            family.permission.resource.name = format!("{prefix}{ID}").into();
            family.rule = Rule::Prefix(prefix.to_owned());
        }
        family
    }
}

/// Whether the resource is `amq.nats`, or one of its subjects.
pub(super) fn is_of_subjects(resource: &Resource<'_>) -> bool {
    resource.kind == Kind::Exchange && resource.name == SUBJECTS_EXCHANGE
}

pub(super) fn subject_of<'a>(resource: &'a Resource<'_>) -> Option<&'a str> {
    resource.key.as_deref().filter(|_| is_of_subjects(resource))
}

/// The shown name and the expression for a subject, or for the binding key of a pattern.
fn of_subject(subject: &str, operation: Operation) -> (String, String) {
    let words: Vec<&str> = subject.split('.').collect();
    let is_write = operation == Operation::Write;
    let literal = |word: &&str| if *word == ONE { ANY_WORD.to_owned() } else { regex::escape(word) };
    let (mut shown, mut parts) = (words.clone(), words.iter().map(literal).collect::<Vec<_>>());

    if let Some((at, name, rest)) = open_end(&words, is_write) {
        shown.splice(at.., [name]);
        parts.splice(at.., [rest.to_owned()]);
        return (shown.join("."), format!("^{}", parts.join(r"\.")));
    }

    // An id before the last word is often a tenant's, so a reader keeps it.
    let first = if is_write { 1 } else { (words.len() - 1).max(1) };
    let id = |at: usize| match words[at] {
        word if is_write && is_number(word) => Some((at, NUMBER)),
        word => is_long_hex(word).then_some((at, LONG_HEX)),
    };
    if let Some((at, form)) = (first..words.len()).rev().find_map(id) {
        shown[at] = ID;
        parts[at] = form.to_owned();
    }
    (shown.join("."), format!("^{}$", parts.join(r"\.")))
}

/// The word from which a family's subjects differ, with the shown name and the expression for the rest.
fn open_end(words: &[&str], is_write: bool) -> Option<(usize, &'static str, &'static str)> {
    let is_inbox = words[0].to_ascii_uppercase().starts_with(INBOX);
    let behind_colon = (1..words.len()).find(|at| is_inbox && words[at - 1].ends_with(':'));
    let nuid = (1..words.len()).find(|at| is_nuid(words[*at]));
    let made_up = nuid.or(match *words {
        [INBOX, next, ..] if next == ONE || is_number(next) || is_long_hex(next) => Some(1),
        [_, .., connection, request] if is_inbox && is_async_reply(connection, request) => Some(words.len() - 2),
        _ => None,
    });

    match (behind_colon, made_up, words) {
        (Some(at), ..) => Some((at, REST, "")),
        // A bucket's keys are its writer's data.
        (.., ["$KV" | "$O", _, _, ..]) if is_write => Some((2, REST, "")),
        (_, Some(1), [INBOX, ..]) => Some((1, REST, "")),
        (_, Some(at), _) => Some((at, ID, if is_inbox { AFTER_INBOX } else { AFTER_PREFIX })),
        (.., [head @ .., ONE, "#"]) => Some((head.len(), REST, "")),
        _ => None,
    }
}

/// What precedes the made-up part of a consumer's name, as in `oc_NUID_1`. A node makes up 16 hex digits.
fn before_made_up(name: &str) -> Option<&str> {
    let is_of_node = |part: &str| part == name && part.len() == 16 && is_long_hex(part);
    let part = name.split(['_', '-']).find(|part| is_nuid(part) || is_of_node(part))?;
    name.split_once(part).map(|(prefix, _)| prefix)
}

/// What precedes the last id in a key or a channel of Redis, as in `lock:order:17`. A word such as `v2` is no id.
fn before_id(name: &str) -> Option<&str> {
    let is_id = |word: &str| {
        let has_digit = word.bytes().any(|byte| byte.is_ascii_digit());
        is_number(word) || (has_digit && word.len() >= 6) || word.len() >= 20
    };
    let mut splits = name.rmatch_indices(SEPARATORS).map(|(at, _)| name.split_at(at + 1));
    splits.find(|(_, rest)| rest.split(SEPARATORS).next().is_some_and(is_id)).map(|(prefix, _)| prefix)
}

/// nats.go makes up a consumer's name from eight signs, which a chosen name may have too.
pub(super) fn may_be_made_up(name: &str) -> bool {
    is_token(name, 8) && name.bytes().skip(1).any(|byte| byte.is_ascii_uppercase())
}

fn is_async_reply(connection: &str, request: &str) -> bool {
    let is_word = connection.bytes().all(|byte| byte.is_ascii_lowercase());
    is_token(connection, 6) && !is_word && (is_token(request, 6) || request == ONE)
}

/// A chosen name of that length, such as `OrderPaymentAuthorized`, has few capitals.
fn is_nuid(word: &str) -> bool {
    let capitals = word.bytes().filter(u8::is_ascii_uppercase).count();
    is_token(word, 22) && (capitals > 4 || (capitals > 0 && word.bytes().any(|byte| byte.is_ascii_digit())))
}

/// Such as a UUID. A date with a time has fewer digits.
fn is_long_hex(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
        && word.bytes().filter(u8::is_ascii_hexdigit).count() >= 16
}

fn is_number(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_token(word: &str, bytes: usize) -> bool {
    word.len() == bytes && word.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use Operation::{Read, Write};
    use regex::Regex;

    use super::*;

    const NUID: &str = "x7GkP2mQvR9sLw4ZbN1cYd";
    const UUID: &str = "3f2b8c1e-7a54-4d09-b6e3-0c9d5a1f4e72";

    #[test]
    fn a_key_of_redis_has_a_prefix_up_to_its_last_id() {
        for (name, prefix) in [
            ("lock:17", Some("lock:")),
            ("shop:7:seen:order-17:eu", Some("shop:7:seen:")),
            ("socket.io-response#/#a1b2c3#", Some("socket.io-response#/#")),
            ("app:v2:leader", None),
            ("orders.17", None),
            ("17:orders", None),
        ] {
            assert_eq!(before_id(name), prefix, "{name}");
        }
    }

    #[test]
    fn the_rule_for_a_subject_allows_its_family_and_no_neighbour() {
        for (operation, asked, shown, allowed, refused) in [
            (Read, "_INBOX.%.*", "_INBOX.>", "_INBOX.%", "orders"),
            (Read, "_INBOX.a1B2c3.Zz9Yy8", "_INBOX.>", "_INBOX.%.1", "orders"),
            (Read, "_INBOX.bob:.%.*", "_INBOX.bob:.>", "_INBOX.bob:.a", "_INBOX.bob.eu:.%"),
            (Read, "_INBOX.bob.%.a1B2c3d4", "_INBOX.bob.ID", "_INBOX.bob.a1B2c3.*", "_INBOX.bob.eu.%"),
            (Read, "_INBOX.bob.a1B2c3.*", "_INBOX.bob.ID", "_INBOX.bob.%", "_INBOX.bob.europe.%"),
            (Read, "_INBOX.worker.%", "_INBOX.worker.ID", "_INBOX.worker.%.*", "_INBOX.%"),
            (Read, "replies.%.%", "replies.ID", "replies.%", "replies.secret.report"),
            (Read, "events.*.#", "events.>", "events.a.b", "events"),
            (Read, "*.#", ">", "a", ""),
            (Read, "*.news", "*.news", "a.news", "#.news"),
            (Read, "sensor.1", "sensor.1", "sensor.1", "sensor.4"),
            (Read, "done.@", "done.ID", "done.0123456789abcdef", "done.17"),
            (Read, "@.@.news", "@.@.news", "@.@.news", "@.0123456789abcdef.news"),
            (Read, "a.OrderPaymentAuthorized", "a.OrderPaymentAuthorized", "a.OrderPaymentAuthorized", "a.%"),
            (Write, "shop.7.orders.17.paid", "shop.7.orders.ID.paid", "shop.7.orders.9.paid", "shop.8.orders.17.paid"),
            (Write, "$KV.settings.colour", "$KV.settings.>", "$KV.settings.a.b", "$KV.secrets.colour"),
        ] {
            let fill = |text: &str| text.replace('%', NUID).replace('@', UUID);
            let [asked, shown, allowed, refused] = [asked, shown, allowed, refused].map(fill);
            let (name, expression) = of_subject(&asked, operation);
            let rule = Regex::new(&expression).unwrap();
            assert_eq!(name, shown);
            assert!(rule.is_match(&asked) && rule.is_match(&allowed), "{expression}");
            assert!(refused.is_empty() || !rule.is_match(&refused), "{expression}");
        }
    }
}
