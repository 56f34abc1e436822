//! Arguments of queues, exchanges, policies and bindings as people type them on the command line or in the console:
//! units are resolved, and a misspelt name is rejected. Declarations take any name, as AMQP clients expect, so only
//! this parser can catch the typo.

use node_base::config::units::{QuantityError, Unit};

use super::values::{Scalar, Values};

/// How the text of a value is read.
#[derive(Clone, Copy)]
enum Kind {
    Quantity(Unit),
    /// Text, even if it looks like a number.
    Text,
    /// A number or a boolean if the text parses as one, else text.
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

/// Why an argument is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArgumentError {
    #[error("{name} would have no effect; did you mean {meant}?")]
    Misspelled { name: String, meant: &'static str },
    #[error(transparent)]
    Quantity(#[from] QuantityError),
}

/// What the arguments belong to.
#[derive(Clone, Copy)]
pub enum ArgumentsOf {
    Queue,
    Exchange,
    Policy,
    /// A binding may match any header, so every name is taken.
    Binding,
}

impl ArgumentsOf {
    /// The names that have an effect. Policies write them without `x-`.
    fn known(self) -> Vec<(&'static str, Kind)> {
        match self {
            Self::Queue => QUEUE.to_vec(),
            Self::Exchange => EXCHANGE.to_vec(),
            Self::Policy => QUEUE.iter().chain(EXCHANGE).map(|(name, kind)| (stem(name), *kind)).collect(),
            Self::Binding => Vec::new(),
        }
    }

    /// What the argument `name` counts, if it is a time or a size.
    pub fn unit(self, name: &str) -> Option<Unit> {
        match self.known().into_iter().find(|(known, _)| *known == name) {
            Some((_, Kind::Quantity(unit))) => Some(unit),
            _ => None,
        }
    }

    /// Whether `name` is a known argument. Fails if it only resembles one.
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

    /// The values for a declaration. `note` gets what a number with a unit means, and warnings.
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

/// Whether two names differ only in `x-`, case, separators or one typo.
fn resembles(typed: &str, known: &str) -> bool {
    let letters = |name: &str| stem(&name.trim().to_lowercase().replace(['_', '.'], "-")).replace('-', "");
    let typed = letters(typed);
    strsim::osa_distance(&typed, &letters(known)) <= 1 || (typed == "ttl" && known.ends_with("-ttl"))
}

/// Parses an integer or a boolean; anything else stays text.
fn literal(text: String) -> Scalar {
    text.parse().map(Scalar::Int).or_else(|_| text.parse().map(Scalar::Bool)).unwrap_or(Scalar::Text(text))
}
