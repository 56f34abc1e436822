//! Every config key a Kafka 4 client may ask about: type, default, legal values, and whether Flotilla honours it.
//! Owns the tables and the check of a value. Invariant: no value enters the image that this check rejects.
//! Must never accept a value silently that changes meaning and is not implemented.

mod broker;
mod group;
mod hints;
mod own;
pub mod share;
mod topic;
mod transactions;

pub use broker::{BROKER_KEYS, PRODUCER_ID_EXPIRATION, THROTTLED_RATE, TRANSACTION_TIMEOUT_MAX};
pub use group::{CLIENT_METRICS_KEYS, GROUP_KEYS};
pub use hints::{BROKER_HINTS, HOURS_KEYS, REAUTH_KEY, UNKNOWN_BROKER_KEY};
pub use own::{
    AUTOMATION, CLASSIC_DELIVERY_COUNT, OWN_KEYS, REBALANCE_AFTER, RECLAIM_HISTORY, REPAIR_AFTER, THREE_FOR_TWO,
};
use share::SHARE_KEYS;
pub use topic::{QUEUE_DECLARE, REDIS_VALUE, TOPIC_KEYS};
use transactions::TRANSACTION_KEYS;
pub use transactions::{LATE_END_GUARD, TRANSACTIONAL_ID_EXPIRATION};

use crate::level::Level;
use crate::limits;

const MAX_I32: i64 = i32::MAX as i64;
/// Stands in the place of a secret value.
pub const HIDDEN: &str = "[hidden]";
/// The topic and broker keys that limit how much a log keeps.
pub const RETENTION_KEYS: [&str; 4] = ["retention.ms", "retention.bytes", "log.retention.ms", "log.retention.bytes"];
/// Keys that take only their default below storage level 3, as in the builds of those levels.
pub const FIXED_BELOW_LEVEL3: [&str; 3] =
    ["compression.type", "producer.id.expiration.ms", "unclean.leader.election.enable"];

/// Kafka's ConfigDef.Type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Boolean,
    String,
    /// 32 bits.
    Int,
    /// 64 bits.
    Long,
    /// A floating-point number.
    Double,
    /// Values separated by commas.
    List,
    /// Text that is never shown.
    Password,
    /// A Java class name.
    Class,
}

impl Kind {
    /// The number on Kafka's wire (DescribeConfigs `config_type`).
    pub const fn kafka(self) -> i8 {
        match self {
            Kind::Boolean => 1,
            Kind::String => 2,
            Kind::Int => 3,
            Kind::Long => 5,
            Kind::Double => 6,
            Kind::List => 7,
            Kind::Class => 8,
            Kind::Password => 9,
        }
    }
}

/// Which values Kafka takes, beyond the type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rule {
    /// Any value of the type.
    Any,
    /// From .. to, both included.
    Range(i64, i64),
    /// From 1 to a limit that Kafka does not have; the text gives the reason.
    UpTo(i64, &'static str),
    /// A number from .. to, both included.
    Fraction(f64, f64),
    /// One of these words; for a list, any number of them.
    OneOf(&'static [&'static str]),
}

/// What Flotilla does with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The value takes effect.
    Honoured,
    /// It is kept and reported, and has no effect; the text says why that is harmless.
    Kept(&'static str),
    /// Only this value is taken; the text says what is missing for the others.
    Only(&'static str, &'static str),
    /// Set by the node's own config file; cannot be changed by a command.
    ReadOnly,
}

/// One config key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Key {
    /// As in Kafka.
    pub name: &'static str,
    pub kind: Kind,
    /// Value when nothing is set; none where Kafka has null.
    pub default: Option<&'static str>,
    /// Legal values.
    pub rule: Rule,
    pub support: Support,
    /// Of a topic or group key: the broker key that gives its default. Of a broker key: empty.
    pub broker_name: &'static str,
    /// One sentence for DescribeConfigs.
    pub doc: &'static str,
}

/// A row of a table.
const fn key(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    rule: Rule,
    support: Support,
    doc: &'static str,
) -> Key {
    Key { name, kind, default: Some(default), rule, support, broker_name: "", doc }
}

/// The key of this name in a table.
pub fn find(table: &'static [Key], name: &str) -> Option<&'static Key> {
    table.iter().find(|key| key.name == name)
}

/// The topic key of this name.
pub fn topic_key(name: &str) -> Option<&'static Key> {
    find(TOPIC_KEYS, name)
}

/// The broker key of this name. A hint may be set for one listener, as `listener.name.<listener>.<key>` (KIP-103).
pub fn broker_key(name: &str) -> Option<&'static Key> {
    find(BROKER_KEYS, name).or_else(|| find(OWN_KEYS, name)).or_else(|| level5_broker_key(name)).or_else(|| {
        let of_listener = name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
        find(BROKER_HINTS, of_listener.map_or(name, |(_listener, key)| key))
    })
}

fn level5_broker_key(name: &str) -> Option<&'static Key> {
    find(TRANSACTION_KEYS, name).or_else(|| find(SHARE_KEYS, name))
}

fn level7_broker_key(name: &str) -> Option<&'static Key> {
    let is_level7 = [AUTOMATION, CLASSIC_DELIVERY_COUNT, REBALANCE_AFTER, REPAIR_AFTER].contains(&name);
    if is_level7 { find(OWN_KEYS, name) } else { None }
}

/// The broker keys of all tables.
pub fn broker_keys() -> impl Iterator<Item = &'static Key> {
    [BROKER_KEYS, BROKER_HINTS, OWN_KEYS, SHARE_KEYS, TRANSACTION_KEYS].into_iter().flatten()
}

/// Whether a broker key has one value for the whole cluster. Apply stores a node's value too, but nothing reads it.
pub fn is_cluster_wide(name: &str) -> bool {
    const NAMES: [&str; 9] = [
        AUTOMATION,
        REBALANCE_AFTER,
        REPAIR_AFTER,
        share::DEAD_LETTER_PREFIX,
        "default.replication.factor",
        "delete.topic.enable",
        "num.partitions",
        "offsets.topic.num.partitions",
        "offsets.topic.replication.factor",
    ];
    NAMES.contains(&name)
}

/// Whether the stored value of a broker key can take effect. A build that did not know the key has stored [`HIDDEN`].
pub fn is_usable(name: &str, value: &str) -> bool {
    let late_key = level5_broker_key(name).or_else(|| level7_broker_key(name));
    late_key.is_none_or(|key| value != HIDDEN && key.check(value).is_ok())
}

/// Pairs of Kafka's name for a broker key and the name in the image, which nodes of every build know.
const KEPT_AS: [(&str, &str); 1] = [("offset.metadata.max.bytes", "offsets.metadata.max.bytes")];

/// The name by which the image keeps the broker key that a client calls `name`.
pub fn kept_name(name: &str) -> &str {
    KEPT_AS.into_iter().find(|(kafka, _)| *kafka == name).map_or(name, |(_, kept)| kept)
}

/// Kafka's name of the broker key that the image keeps as `name`.
pub fn kafka_name(name: &str) -> &str {
    KEPT_AS.into_iter().find(|(_, kept)| *kept == name).map_or(name, |(kafka, _)| kafka)
}

impl Key {
    /// Whether a value must never be shown.
    pub fn is_sensitive(&self) -> bool {
        self.kind == Kind::Password
    }

    /// Whether commands cannot change it.
    pub fn is_read_only(&self) -> bool {
        self.support == Support::ReadOnly
    }

    /// Whether Kafka has no such key.
    pub fn is_own(&self) -> bool {
        find(OWN_KEYS, self.name).is_some()
    }

    /// The storage level below which apply takes a broker key for an unknown name, if the key came after level 3.
    pub fn checked_from(&self) -> Option<Level> {
        if level7_broker_key(self.name).is_some() {
            return Some(Level::V7);
        }
        if self.is_own() { Some(Level::V4) } else { level5_broker_key(self.name).map(|_| Level::V5) }
    }

    /// Whether this is a broker key of share groups or of transactions.
    pub fn is_of_shares_or_transactions(&self) -> bool {
        level5_broker_key(self.name).is_some()
    }

    /// Whether a value is kept and shown without having an effect.
    pub fn is_hint(&self) -> bool {
        matches!(self.support, Support::Kept(_))
    }

    /// The sentence for DescribeConfigs, with what is special about Flotilla.
    pub fn documentation(&self) -> String {
        match self.support {
            Support::Honoured | Support::ReadOnly => self.doc.to_owned(),
            Support::Kept(why) => format!("{} This config is stored but ignored: {why}", self.doc),
            Support::Only(value, why) => format!("{} Only '{value}' is supported: {why}", self.doc),
        }
    }

    /// Whether `value` may be set, else why not, in words for the client.
    pub fn check(&self, value: &str) -> Result<(), String> {
        let reject = |why: &str| Err(format!("Invalid value {value} for configuration {}: {why}", self.name));
        if value.len() > limits::CONFIG_VALUE_BYTES_MAX {
            return Err(format!(
                "Value of configuration {} is over {} bytes",
                self.name,
                limits::CONFIG_VALUE_BYTES_MAX
            ));
        }
        let legal = match self.kind {
            Kind::Boolean => matches!(value, "true" | "false"),
            Kind::Int => value.parse::<i32>().is_ok_and(|number| self.allows_number(number.into())),
            Kind::Long => value.parse::<i64>().is_ok_and(|number| self.allows_number(number)),
            Kind::Double => value.parse::<f64>().is_ok_and(|number| self.allows_fraction(number)),
            Kind::List => split(value).all(|word| self.allows_word(word)),
            Kind::String | Kind::Password | Kind::Class => self.allows_word(value),
        };
        match self.support {
            _ if !legal => reject(&self.expectation()),
            Support::ReadOnly => Err(format!("Configuration {} is set in the node's own config file", self.name)),
            Support::Only(only, why) if value != only => reject(why),
            _ => Ok(()),
        }
    }

    fn allows_number(&self, number: i64) -> bool {
        match self.rule {
            Rule::Range(from, to) => (from..=to).contains(&number),
            Rule::UpTo(to, _) => (1..=to).contains(&number),
            _ => true,
        }
    }

    fn allows_fraction(&self, number: f64) -> bool {
        match self.rule {
            Rule::Fraction(from, to) => (from..=to).contains(&number),
            _ => number.is_finite(),
        }
    }

    fn allows_word(&self, word: &str) -> bool {
        match self.rule {
            Rule::OneOf(words) => words.contains(&word),
            _ => true,
        }
    }

    fn expectation(&self) -> String {
        match (self.rule, self.kind) {
            (Rule::Range(from, i64::MAX | MAX_I32), _) => format!("must be a number of at least {from}"),
            (Rule::Range(from, to), _) => format!("must be a number from {from} to {to}"),
            (Rule::UpTo(to, why), _) => format!("must be a number from 1 to {to}: {why}"),
            (Rule::Fraction(from, to), _) => format!("must be a number from {from} to {to}"),
            (Rule::OneOf(words), _) => format!("must be one of {}", words.join(", ")),
            (Rule::Any, Kind::Boolean) => "must be true or false".to_owned(),
            (Rule::Any, _) => "must be a number".to_owned(),
        }
    }
}

/// The words of a list value.
pub fn split(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_is_legal_and_every_name_is_there_once() {
        for table in [
            TOPIC_KEYS,
            BROKER_KEYS,
            BROKER_HINTS,
            OWN_KEYS,
            SHARE_KEYS,
            TRANSACTION_KEYS,
            GROUP_KEYS,
            CLIENT_METRICS_KEYS,
        ] {
            assert!(table.is_sorted_by(|a, b| a.name < b.name), "sorted, no name twice");
            for key in table {
                let changeable = Key { support: Support::Honoured, ..*key };
                if let Some(default) = key.default {
                    assert_eq!(changeable.check(default), Ok(()), "{}", key.name);
                }
                if let Support::Only(value, _) = key.support {
                    assert_eq!(key.check(value), Ok(()), "{}", key.name);
                    assert_eq!(key.default, Some(value), "{}", key.name);
                }
            }
        }
    }

    #[test]
    fn every_topic_key_names_a_broker_key_of_the_same_kind() {
        for key in TOPIC_KEYS.iter().chain(GROUP_KEYS).filter(|key| !key.broker_name.is_empty()) {
            let broker = broker_key(key.broker_name).unwrap_or_else(|| panic!("{} is missing", key.broker_name));
            assert_eq!(broker.kind, key.kind, "{}", key.name);
            assert_eq!(broker.default, key.default, "{}", key.name);
        }
    }

    #[test]
    fn values_are_checked_as_kafka_does_and_what_is_missing_is_said() {
        let check = |name: &str, value: &str| topic_key(name).unwrap().check(value);
        assert_eq!(check("max.message.bytes", "1048588"), Ok(()));
        assert!(check("max.message.bytes", "-1").unwrap_err().contains("at least 0"));
        assert!(check("max.message.bytes", "many").is_err());
        assert!(check("retention.ms", "-1").is_ok());
        assert!(check("retention.ms", "-2").is_err());
        assert!(check("preallocate", "yes").is_err());
        assert!(check("min.cleanable.dirty.ratio", "1.5").is_err());
        assert!(check("min.cleanable.dirty.ratio", "NaN").is_err());
        assert!(check("cleanup.policy", "compact").is_ok() && check("cleanup.policy", "compact,delete").is_ok());
        assert!(check("cleanup.policy", "shred").unwrap_err().contains("one of"));
        assert!(check("remote.storage.enable", "true").unwrap_err().contains("tiered storage"));
        assert_eq!(check("message.timestamp.type", "LogAppendTime"), Ok(()));
    }
    #[test]
    fn kafka_config_names_map_to_stored_names_that_every_build_reads() {
        for (kafka, kept) in KEPT_AS {
            assert!(broker_key(kept).is_some() && broker_key(kafka).is_none());
            assert_eq!((kept_name(kafka), kept_name(kept), kafka_name(kept)), (kept, kept, kafka));
        }
        assert_eq!((kept_name("retention.ms"), kafka_name("retention.ms")), ("retention.ms", "retention.ms"));
    }
}
