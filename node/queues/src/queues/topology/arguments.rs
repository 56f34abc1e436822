//! Parses the arguments of queues, exchanges, policies and bindings that an operator types on the command line or in
//! the console. The parser converts durations and sizes with units to numbers, and rejects a misspelled name. A
//! declaration accepts any argument name, as AMQP clients expect, so only this parser can detect a typo.

use node_base::config::units::{QuantityError, Unit};

use super::values::{Scalar, Values};

/// Determines how the text of an argument's value is parsed.
#[derive(Clone, Copy)]
enum Kind {
    /// A duration or a size, which may have a unit.
    Quantity(Unit),
    /// The value remains a string, even if it looks like a number.
    Text,
    /// The value becomes an integer or a boolean if it parses as one, and otherwise remains a string.
    Literal,
}

const QUEUE: &[(&str, Kind)] = &[
    ("x-message-ttl", Kind::Quantity(Unit::Millis)),
    ("x-expires", Kind::Quantity(Unit::Millis)),
    ("x-consumer-timeout", Kind::Quantity(Unit::Millis)),
    ("x-dedup-window", Kind::Quantity(Unit::Millis)),
    ("x-delayed-retry-min", Kind::Quantity(Unit::Millis)),
    ("x-delayed-retry-max", Kind::Quantity(Unit::Millis)),
    ("x-max-length-bytes", Kind::Quantity(Unit::Bytes)),
    ("x-max-length", Kind::Literal),
    ("x-max-priority", Kind::Literal),
    ("x-max-rate", Kind::Literal),
    ("x-delivery-limit", Kind::Literal),
    ("x-single-active-consumer", Kind::Literal),
    ("x-delayed-retry-type", Kind::Text),
    ("x-ordered-by", Kind::Text),
    ("x-overflow", Kind::Text),
    ("x-queue-type", Kind::Text),
    ("x-max-age", Kind::Text),
    ("x-dead-letter-exchange", Kind::Text),
    ("x-dead-letter-routing-key", Kind::Text),
];

const EXCHANGE: &[(&str, Kind)] = &[
    ("alternate-exchange", Kind::Text),
    ("x-delayed-type", Kind::Text),
    ("hash-header", Kind::Text),
    ("hash-property", Kind::Text),
];

/// The reason why an argument that an operator has entered is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArgumentError {
    #[error("{name} would have no effect; did you mean {meant}?")]
    Misspelled { name: String, meant: &'static str },
    #[error(transparent)]
    Quantity(#[from] QuantityError),
}

/// The kind of object whose arguments are parsed, which determines the known argument names.
#[derive(Clone, Copy)]
pub enum ArgumentsOf {
    Queue,
    Exchange,
    Policy,
    /// A binding may match on any header, so every argument name is accepted.
    Binding,
}

impl ArgumentsOf {
    /// Returns the arguments that have an effect on this kind of object (queue, exchange, policy or binding). A policy
    /// names them without the prefix `x-`.
    fn known(self) -> Vec<(&'static str, Kind)> {
        match self {
            Self::Queue => QUEUE.to_vec(),
            Self::Exchange => EXCHANGE.to_vec(),
            Self::Policy => QUEUE.iter().chain(EXCHANGE).map(|(name, kind)| (stem(name), *kind)).collect(),
            Self::Binding => Vec::new(),
        }
    }

    /// Returns the unit of the argument `name` if its value is a duration or a size.
    pub fn unit(self, name: &str) -> Option<Unit> {
        match self.known().into_iter().find(|(known, _)| *known == name) {
            Some((_, Kind::Quantity(unit))) => Some(unit),
            _ => None,
        }
    }

    /// Returns whether `name` is a known argument. Fails if `name` looks like a misspelling of a known argument.
    pub fn has_effect(self, name: &str) -> Result<bool, ArgumentError> {
        let known = self.known();
        if known.iter().any(|(known, _)| *known == name) {
            return Ok(true);
        }
        match known.into_iter().find(|(known, _)| resembles(name, known)) {
            Some((meant, _)) => Err(ArgumentError::Misspelled { name: name.to_owned(), meant }),
            None => Ok(false),
        }
    }

    /// Parses pairs of name and text into the arguments of a declaration. `note` receives messages for the operator:
    /// how a number with a unit was interpreted, and which arguments have no effect.
    pub fn read(self, typed: Vec<(String, String)>, mut note: impl FnMut(String)) -> Result<Values, ArgumentError> {
        let known = self.known();
        let mut values = Values::new();
        for (name, text) in typed {
            let value = match known.iter().find(|(known, _)| *known == name) {
                Some((_, Kind::Quantity(unit))) => Scalar::Int(unit.read(&name, &text, &mut note)?),
                Some((_, Kind::Text)) => Scalar::Text(text),
                Some((_, Kind::Literal)) => literal(text),
                None if matches!(self, Self::Binding) => literal(text),
                None => {
                    if !self.has_effect(&name)? {
                        note(format!("warning: {name} has no effect in Flotilla"));
                    }
                    literal(text)
                }
            };
            values.insert(name, value);
        }
        Ok(values)
    }
}

fn stem(name: &str) -> &str {
    name.strip_prefix("x-").unwrap_or(name)
}

/// Returns whether two argument names differ only in the prefix `x-`, in case, in separators, or by one typo. The name
/// `ttl` resembles every name that ends in `-ttl`.
fn resembles(typed: &str, known: &str) -> bool {
    let letters = |name: &str| stem(&name.trim().to_lowercase().replace(['_', '.'], "-")).replace('-', "");
    let typed = letters(typed);
    strsim::osa_distance(&typed, &letters(known)) <= 1 || (typed == "ttl" && known.ends_with("-ttl"))
}

/// Parses `text` as an integer or a boolean, and otherwise keeps it as a string.
fn literal(text: String) -> Scalar {
    text.parse().map(Scalar::Int).or_else(|_| text.parse().map(Scalar::Bool)).unwrap_or(Scalar::Text(text))
}
