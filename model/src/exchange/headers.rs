//! The headers exchange: a binding's arguments are a pattern of headers, `x-match` says how much of it must fit.

use std::collections::BTreeMap;

use super::value::{ArgValue, Args};

/// The argument that says how the other arguments are matched. It is never matched itself.
const MATCH: &str = "x-match";

/// Reads single headers and properties of a message.
pub trait Headers {
    fn get(&self, name: &str) -> Option<ArgValue>;

    /// The property of this name (`message_id`, `correlation_id`, `timestamp`).
    fn property(&self, _name: &str) -> Option<String> {
        None
    }
}

/// Lets tests and tools, which have no message, pass arguments as headers.
impl Headers for Args {
    fn get(&self, name: &str) -> Option<ArgValue> {
        BTreeMap::get(self, name).cloned()
    }
}

/// Whether `x-match` is absent or has a known value.
pub(crate) fn headers_are_legal(pattern: &Args) -> bool {
    let how = BTreeMap::get(pattern, MATCH);
    how.is_none_or(|how| matches!(how.as_text(), Some("all" | "any" | "all-with-x" | "any-with-x")))
}

/// Whether the headers fit. Without `-with-x`, names that begin with `x-` are no part of the pattern, as in RabbitMQ.
pub(super) fn fits(pattern: &Args, headers: &dyn Headers) -> bool {
    let how = BTreeMap::get(pattern, MATCH).and_then(ArgValue::as_text).unwrap_or("all");
    let with_x = how.ends_with("-with-x");
    let any = how.starts_with("any");
    let counts = |name: &str| name != MATCH && (with_x || !name.starts_with("x-"));
    let fits = |(name, wanted): (&String, &ArgValue)| {
        headers.get(name).is_some_and(|value| *wanted == ArgValue::Void || *wanted == value)
    };
    let mut wanted = pattern.iter().filter(|(name, _)| counts(name));
    if any { wanted.any(fits) } else { wanted.all(fits) }
}
