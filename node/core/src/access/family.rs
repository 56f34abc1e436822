//! Names that clients make up anew, such as inboxes. A family of them is one entry of `acl missing`, and has one rule.
//! Invariant: a family's rule allows each of its names. NATS' clients are known by the forms that their libraries make.
use model::controller::security::{Kind, Operation, Resource, Right};
use model::controller::topology::{GENERATED, SUBJECTS_EXCHANGE};
use model::limits::NAME_BYTES_MAX;
use model::subject::{ONE, REST};

/// So many names of one form show that they are ids, and not a few fixed names.
pub const EXAMPLES: usize = 3;

const DEFAULT_INBOX: &str = "_INBOX";
/// The shown name of all inboxes that have no prefix of their own.
pub(super) const DEFAULT_INBOXES: &str = "_INBOX.>";
/// What follows an inbox's prefix: a NUID, or the two short words of nats.go's asynchronous publishes. With anything
/// wider, the prefix `_INBOX.bob` would cover `_INBOX.bob.eu`.
const INBOX: &str = r"([^.]{22}(\.|$)|[^.]{6}\.([^.]{6}|\*)$)";
const NUID_BYTES: usize = 22;
/// Without `#`, which as a binding key would stand for many words.
const ANY_WORD: &str = "[^.#]+";
const WORD_WITH_DIGIT: &str = "[^.]*[0-9][^.]*";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Family {
    /// With the name that is shown for the family.
    pub right: Right<'static>,
    pub(super) rule: Rule,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    Name,
    /// The groups that begin so. The text is empty where their names have nothing in common.
    Prefix(String),
    /// The subjects that match.
    Expression(String),
}

impl Family {
    pub fn alone(right: &Right<'_>) -> Self {
        Self { right: right.owned(), rule: Rule::Name }
    }

    /// The family that one name is enough to show.
    pub fn certain(right: &Right<'_>) -> Self {
        Self::of(right, false)
    }

    /// The family of the name, if [`EXAMPLES`] of its names are asked for.
    pub fn guessed(right: &Right<'_>) -> Self {
        Self::of(right, true)
    }

    fn of(right: &Right<'_>, guesses: bool) -> Self {
        let mut family = Self::alone(right);
        let Resource { kind, name, .. } = &right.resource;
        if let Some(subject) = subject_of(&right.resource).filter(|subject| subject.len() <= NAME_BYTES_MAX) {
            let (shown, expression) = of_subject(subject, right.operation, guesses);
            family.right.resource.key = Some(shown.into());
            family.rule = Rule::Expression(expression);
        } else if *kind == Kind::Queue && name.starts_with(GENERATED) {
            family.right.resource.name = GENERATED.into();
        } else if *kind == Kind::Group
            && let Some(prefix) = before_made_up(name, guesses)
        {
            family.right.resource.name = format!("{prefix}ID").into();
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
fn of_subject(subject: &str, operation: Operation, guesses: bool) -> (String, String) {
    let words: Vec<&str> = subject.split('.').collect();
    let (head, tail) = match (inbox_prefix(&words), &words[..]) {
        (Some(prefix @ [DEFAULT_INBOX]), _) => (prefix, Some((REST, ""))),
        // A bucket's keys are its writer's data.
        (_, ["$KV" | "$O", _, _, ..]) if operation == Operation::Write => (&words[..2], Some((REST, ""))),
        (Some(prefix), _) => (prefix, Some(("ID", INBOX))),
        (None, [head @ .., ONE, "#"]) => (head, Some((REST, ""))),
        (None, all) => (all, None),
    };
    // Only the last such word, since an earlier one is more often a tenant or a version.
    let id = head.iter().rposition(|word| word.bytes().any(|byte| byte.is_ascii_digit()));
    let id = id.filter(|at| guesses && *at > 0 && tail.is_none());

    let part = |(at, word): (usize, &&str)| match *word {
        _ if id == Some(at) => ("ID".to_owned(), WORD_WITH_DIGIT.to_owned()),
        ONE => (ONE.to_owned(), ANY_WORD.to_owned()),
        word => (word.to_owned(), regex::escape(word)),
    };
    let last = tail.map(|(shown, expression)| (shown.to_owned(), expression.to_owned()));
    let (shown, parts): (Vec<String>, Vec<String>) = head.iter().enumerate().map(part).chain(last).unzip();
    (shown.join("."), format!("^{}{}", parts.join(r"\."), if tail.is_none() { "$" } else { "" }))
}

/// The words before the part that a client's library has made up.
fn inbox_prefix<'a>(words: &'a [&'a str]) -> Option<&'a [&'a str]> {
    if let Some(at) = words.iter().skip(1).position(|word| is_nuid(word)) {
        return Some(&words[..=at]);
    }
    // Two short words are common in other subjects too.
    let is_for_inboxes = |word: &&str| word.to_ascii_lowercase().contains("inbox");
    match words {
        [DEFAULT_INBOX, next, ..] if *next == ONE || next.bytes().all(|byte| byte.is_ascii_digit()) => {
            Some(&words[..1])
        }
        [prefix @ .., connection, request] if prefix.iter().any(is_for_inboxes) => {
            let is_word = connection.bytes().all(|byte| byte.is_ascii_lowercase());
            (is_token(connection, 6) && !is_word && (is_token(request, 6) || *request == ONE)).then_some(prefix)
        }
        _ => None,
    }
}

/// What precedes the made-up part of a consumer's name, as in `oc_NUID_1`. For a consumer without a name, a node makes
/// up 16 hex digits, and nats.go eight signs that a chosen name may have too.
fn before_made_up(name: &str, guesses: bool) -> Option<&str> {
    if let Some(nuid) = name.split(['_', '-']).find(|part| is_nuid(part)) {
        return name.split_once(nuid).map(|(prefix, _)| prefix);
    }
    let is_of_node = name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_of_go = is_token(name, 8) && name.bytes().skip(1).any(|byte| byte.is_ascii_uppercase());
    (is_of_node || (guesses && is_of_go)).then_some("")
}

/// A name of that length, such as `OrderPaymentAuthorized`, has few capitals and no digit.
fn is_nuid(word: &str) -> bool {
    is_token(word, NUID_BYTES)
        && (word.bytes().any(|byte| byte.is_ascii_digit()) || word.bytes().filter(u8::is_ascii_uppercase).count() > 4)
}

fn is_token(word: &str, bytes: usize) -> bool {
    word.len() == bytes && word.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    const NUID: &str = "x7GkP2mQvR9sLw4ZbN1cYd";

    #[test]
    fn the_rule_for_a_subject_allows_its_family_and_no_neighbour() {
        for (asked, shown, allowed, refused) in [
            ("_INBOX.%.*", "_INBOX.>", "_INBOX.%", "orders"),
            ("_INBOX.a1B2c3.Zz9Yy8", "_INBOX.>", "_INBOX.%.1", "orders"),
            ("_INBOX.bob.%.a1B2c3d4", "_INBOX.bob.ID", "_INBOX.bob.a1B2c3.*", "_INBOX.bob.eu.%"),
            ("_INBOX.bob.a1B2c3.*", "_INBOX.bob.ID", "_INBOX.bob.%", "_INBOX.bob.europe.%"),
            ("_INBOX.worker.%", "_INBOX.worker.ID", "_INBOX.worker.%.*", "_INBOX.%"),
            ("replies.%.%", "replies.ID", "replies.%", "replies.all"),
            ("events.*.#", "events.>", "events.a.b", "events"),
            ("*.#", ">", "a", ""),
            ("*.news", "*.news", "a.news", "#.news"),
            ("shop.7.orders.17", "shop.7.orders.ID", "shop.7.orders.9f-3c", "shop.8.orders.17"),
            ("orders.17", "orders.ID", "orders.18", "orders.secret"),
            ("metrics.host01.uptime", "metrics.ID.uptime", "metrics.host02.uptime", "metrics.host01.logins"),
            ("a.OrderPaymentAuthorized", "a.OrderPaymentAuthorized", "a.OrderPaymentAuthorized", "a.%"),
        ] {
            let [asked, allowed, refused] = [asked, allowed, refused].map(|text| text.replace('%', NUID));
            let (name, expression) = of_subject(&asked, Operation::Read, true);
            let rule = Regex::new(&expression).unwrap();
            assert_eq!(name, shown);
            assert!(rule.is_match(&asked) && rule.is_match(&allowed), "{expression}");
            assert!(refused.is_empty() || !rule.is_match(&refused), "{expression}");
        }
    }
}
