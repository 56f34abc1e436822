//! Matches a message's keys and headers against an exchange's bindings. Pure; owns the copy-on-write routing tables.
//! Apply must never route: no replicated state depends on a route.

mod hash;
mod headers;
mod table;
mod topic;
mod value;

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use hash::share_of;
pub(crate) use hash::{spread_hash, weight_of};
pub use headers::Headers;
pub(crate) use headers::headers_are_legal;
pub use table::Table;
pub use value::{ArgValue, Args};

/// The parts of a message that routing reads.
#[derive(Clone, Copy)]
pub struct Routed<'a> {
    /// The routing keys, matched together: the message's own key first, then the keys in its CC and BCC headers.
    pub keys: &'a [&'a str],
    /// Headers and properties.
    pub headers: &'a dyn Headers,
    /// Whether the message states a delay, which `x-delayed-message` exchanges apply.
    pub waits: bool,
}

/// How an exchange routes. Variants are only ever added at the end: their order is on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ExchangeKind {
    /// The binding key is the routing key.
    #[default]
    Direct,
    /// The binding key is a pattern of words: `*` is one word, `#` any number.
    Topic,
    /// Every binding.
    Fanout,
    /// The binding's arguments are headers of the message: see `x-match`.
    Headers,
    /// One binding, by a hash; the binding key is its weight.
    ConsistentHash,
    /// One binding, by a hash of the routing key modulo their number. Storage level 3.
    ModulusHash,
}

impl ExchangeKind {
    /// All, with the names that AMQP clients use.
    pub const ALL: [(&'static str, ExchangeKind); 6] = [
        ("direct", ExchangeKind::Direct),
        ("topic", ExchangeKind::Topic),
        ("fanout", ExchangeKind::Fanout),
        ("headers", ExchangeKind::Headers),
        ("x-consistent-hash", ExchangeKind::ConsistentHash),
        ("x-modulus-hash", ExchangeKind::ModulusHash),
    ];

    /// The kind of this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(known, _)| *known == name).map(|(_, kind)| kind)
    }

    pub fn name(self) -> &'static str {
        Self::ALL.into_iter().find(|(_, kind)| *kind == self).map_or("", |(name, _)| name)
    }
}

/// What a consistent hash is taken of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashOn {
    /// The routing key.
    #[default]
    Key,
    /// This header.
    Header(String),
    /// This property: `message_id`, `correlation_id` or `timestamp`.
    Property(String),
}

/// Where a binding leads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Destination {
    /// A queue, by name.
    Queue(String),
    /// Another exchange, by name.
    Exchange(String),
}

impl Destination {
    pub fn name(&self) -> &str {
        match self {
            Destination::Queue(name) | Destination::Exchange(name) => name,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Binding {
    /// The source exchange.
    pub source: String,
    pub destination: Destination,
    pub key: String,
    /// Arguments; a headers exchange matches them.
    pub arguments: Args,
}
