//! The rules of a named cursor, and the words in which people set them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Leases;
use crate::cursor::ackset::Backoff;
use crate::limits::NAME_BYTES_MAX;
use crate::named::is_default;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// A message that was delivered so often is dead when it is claimed again.
    #[serde(default, skip_serializing_if = "is_default")]
    pub delivery_limit: Option<u32>,
    /// The topic that gets a copy of each dead message.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dead_letter_topic: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ordered_by: Option<OrderedBy>,
    /// Retention spares the messages that are not acknowledged.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pins: bool,
    /// Without leases, a pending message stays with its consumer until it is claimed. People do not set these by name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub leases: Option<Box<Leases>>,
    /// Set, together with `leases`, for the cursor of a share group. From storage level 5 on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub share: Option<Box<ShareRules>>,
}

/// The rules of a share group's cursor, besides its [`Leases`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRules {
    /// The group's creation index, which tells groups of one name apart.
    pub group_index: u64,
    /// The records of open and aborted transactions are delivered too.
    pub reads_uncommitted: bool,
    pub can_renew: bool,
    /// A dead letter has the key and the value of its record.
    pub letters_have_value: bool,
    /// The delay of a record that a member has released. From storage level 6 on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backoff: Option<Backoff>,
}

/// Which messages are delivered one at a time and in order: those that agree in this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderedBy {
    /// The key of the record.
    Key,
    RoutingKey,
    Header(String),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RulesError {
    #[error("unknown cursor setting {0}: the valid settings are {all}", all = Rules::NAMES.join(", "))]
    Unknown(String),
    #[error("invalid value \"{value}\" for {name}: must be {expected}")]
    Value { name: String, value: String, expected: &'static str },
}

impl Rules {
    pub const NAMES: [&str; 4] = ["dead.letter.topic", "delivery.limit", "ordered.by", "pins"];

    /// See [`ShareRules::group_index`].
    pub fn group_index(&self) -> Option<u64> {
        self.share.as_ref().map(|share| share.group_index)
    }

    /// The leases of a stream's own consumer. A share group is none: it has no place among the consumers of a work
    /// queue, and removes no record there.
    pub fn consumer_leases(&self) -> Option<&Leases> {
        self.leases.as_deref().filter(|_| self.share.is_none())
    }

    /// Whether a message that was delivered so often is not delivered again.
    pub fn is_spent(&self, deliveries: u64) -> bool {
        self.delivery_limit.is_some_and(|limit| deliveries >= limit.into())
    }

    /// Sets a rule by its name. An empty value unsets it.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), RulesError> {
        let wrong = |expected| RulesError::Value { name: name.to_owned(), value: value.to_owned(), expected };
        let given = Some(value).filter(|value| !value.is_empty());
        match name {
            "dead.letter.topic" if value.len() > NAME_BYTES_MAX => return Err(wrong("the name of a topic")),
            "dead.letter.topic" => self.dead_letter_topic = given.map(str::to_owned),
            "delivery.limit" => {
                let limit = |text: &str| text.parse().ok().filter(|limit| *limit > 0);
                self.delivery_limit =
                    given.map(|text| limit(text).ok_or_else(|| wrong("a positive integer"))).transpose()?;
            }
            "ordered.by" => self.ordered_by = given.map(str::parse).transpose().map_err(wrong)?,
            "pins" => self.pins = given.map_or(Ok(false), str::parse).map_err(|_| wrong("true or false"))?,
            _ => return Err(RulesError::Unknown(name.to_owned())),
        }
        Ok(())
    }

    /// The rules that are set, as [`Self::set`] takes them.
    pub fn named(&self) -> BTreeMap<String, String> {
        let values = [
            self.dead_letter_topic.clone(),
            self.delivery_limit.map(|limit| limit.to_string()),
            self.ordered_by.as_ref().map(OrderedBy::to_string),
            self.pins.then(|| true.to_string()),
        ];
        Self::NAMES.into_iter().zip(values).filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }
}

/// The error says what is expected.
impl FromStr for OrderedBy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        match (text, text.strip_prefix("header:")) {
            ("key", _) => Ok(Self::Key),
            ("routing-key", _) => Ok(Self::RoutingKey),
            (_, Some(name)) if (1..=NAME_BYTES_MAX).contains(&name.len()) => Ok(Self::Header(name.to_owned())),
            _ => Err("key, routing-key or header:NAME"),
        }
    }
}

impl fmt::Display for OrderedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key => f.write_str("key"),
            Self::RoutingKey => f.write_str("routing-key"),
            Self::Header(name) => write!(f, "header:{name}"),
        }
    }
}
