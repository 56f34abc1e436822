//! The keys that forms offer, with their words, and stored values with their units. The services' parsers decide what
//! is taken; a key that is not offered here can be typed as `name=value`.

use model::config::{self, Key, Kind, Rule, Support, TOPIC_KEYS};
use model::controller::Topic;
use node_base::config::units::Unit;
use node_queues::{ArgumentsOf, Scalar, Values};

use super::request::Request;

/// Stands for the empty text in an input, since an empty input sets nothing.
pub const EMPTY: &str = "\"\"";

/// A key that a form offers.
#[derive(Default)]
pub struct Offer {
    pub name: String,
    pub hint: String,
    pub unit: Option<Unit>,
    pub choices: &'static [&'static str],
    /// What is set; empty if nothing is.
    pub value: String,
    /// What holds if nothing is set.
    pub default: String,
    /// The form folds the key away until it has a value.
    pub is_rare: bool,
}

/// Name, hint and suggested values. In each list the common keys come first.
type Words = (&'static str, &'static str, &'static [&'static str]);

const BOOLEAN: &[&str] = &["true", "false"];
const COMMON_CONFIGS: [&str; 4] = ["cleanup.policy", "retention.ms", "retention.bytes", "max.message.bytes"];
const COMMON: usize = 6;

const QUEUE: &[Words] = &[
    ("x-message-ttl", "How long a message can stay in the queue before it expires.", &[]),
    ("x-max-length", "The maximum number of ready messages.", &[]),
    ("x-dead-letter-exchange", "The exchange for dead letters. Enter \"\" for the default exchange.", &[]),
    ("x-dead-letter-routing-key", "The routing key for dead letters.", &[]),
    ("x-delivery-limit", "The maximum number of redeliveries before a message is dead-lettered or dropped.", &[]),
    ("x-delayed-retry-min", "The delay before the first redelivery.", &[]),
    ("x-delayed-retry-max", "The maximum delay before a redelivery.", &[]),
    ("x-delayed-retry-type", "Which redeliveries are delayed.", &["all", "failed", "returned", "disabled"]),
    ("x-max-length-bytes", "The maximum total size of the ready messages.", &[]),
    ("x-overflow", "The behavior when the queue is full.", &["drop-head", "reject-publish", "reject-publish-dlx"]),
    ("x-expires", "How long the queue can be unused before it is deleted.", &[]),
    ("x-consumer-timeout", "How long a consumer can take to acknowledge a message.", &[]),
    ("x-max-rate", "The maximum number of deliveries per second.", &[]),
    ("x-dedup-window", "The time window in which duplicate messages are detected.", &[]),
    ("x-max-age", "How long a stream keeps a message, such as 7D or 12h.", &[]),
];

/// What only a declaration sets.
const DECLARED: &[Words] = &[
    ("x-max-priority", "The highest priority, up to 255.", &[]),
    ("x-single-active-consumer", "Whether only one consumer at a time receives messages.", BOOLEAN),
    (
        "x-ordered-by",
        "Messages with the same routing-key, key or header:NAME are delivered one at a time.",
        &["routing-key", "key"],
    ),
    ("x-queue-type", "Must match the type that clients declare.", &["classic", "quorum", "stream"]),
];

const ALTERNATE: Words = ("alternate-exchange", "The exchange for messages that match no binding.", &[]);

const EXCHANGE: &[Words] = &[
    ALTERNATE,
    ("x-delayed-type", "The routing type of an x-delayed-message exchange.", &["direct", "topic", "fanout", "headers"]),
    ("hash-header", "The header that a consistent-hash exchange hashes instead of the routing key.", &[]),
    (
        "hash-property",
        "The property that a consistent-hash exchange hashes instead of the routing key.",
        &["message_id", "correlation_id", "timestamp"],
    ),
];

const PROPERTIES: &[Words] = &[
    ("content_type", "The media type of the body.", &["application/json", "text/plain"]),
    ("message_id", "", &[]),
    ("correlation_id", "", &[]),
    ("reply_to", "The queue for the reply.", &[]),
    ("priority", "From 0 to 255.", &[]),
    ("expiration", "How long the message can stay in a queue before it expires.", &[]),
    ("delivery_mode", "1 is transient, and 2 is persistent. The default is 2.", &["1", "2"]),
    ("type", "", &[]),
    ("app_id", "", &[]),
    ("content_encoding", "", &[]),
    ("timestamp", "Unix time in seconds.", &[]),
];

/// The value of one of Kafka's settings, with its unit.
pub fn config(key: &str, value: &str) -> String {
    Unit::of_kafka(key).map_or_else(|| value.to_owned(), |unit| unit.show(value))
}

/// A setting's description without the unit of its bare number, since values are shown with their own.
pub fn without_ms(description: &str) -> String {
    description.replace(", in milliseconds.", ".")
}

/// The value of an argument, with its unit.
pub fn argument(owner: ArgumentsOf, name: &str, value: &Scalar) -> String {
    match (value.to_string(), owner.unit(name)) {
        (text, _) if text.is_empty() => EMPTY.to_owned(),
        (text, Some(unit)) => unit.show(&text),
        (text, None) => text,
    }
}

/// The configs that have an effect, and those that `topic` sets.
pub fn topic_configs(request: &Request, topic: Option<&Topic>) -> Vec<Offer> {
    let image = request.handles.image();
    let mut offers = Vec::new();
    for key in TOPIC_KEYS {
        let value = topic.and_then(|topic| topic.configs.get(key.name));
        if key.support == Support::Honoured || value.is_some() {
            let inherited = Some(image.configs().broker_value(key.broker_name, None)).filter(|value| !value.is_empty());
            let offer = config_offer(key.name, key, value.map(String::as_str), inherited.or(key.default));
            offers.push(Offer { is_rare: !COMMON_CONFIGS.contains(&key.name), ..offer });
        }
    }
    offers
}

/// The one setting that the request names, of the cluster or of a node.
pub fn cluster_config(request: &Request) -> Vec<Offer> {
    let name = request.text("config");
    let Some(setting) = request.handles.cluster.settings().list().into_iter().find(|it| it.key == name) else {
        return Vec::new();
    };
    let key = config::broker_key(config::kept_name(name)).unwrap_or(&config::UNKNOWN_BROKER_KEY);
    let (value, default) = match request.number::<u32>("node") {
        Ok(Some(node)) => (setting.nodes.get(&node).cloned(), setting.value),
        _ => (setting.value.filter(|_| setting.set), setting.default),
    };
    vec![config_offer(name, key, value.as_deref(), default.as_deref())]
}

fn config_offer(name: &str, key: &Key, value: Option<&str>, default: Option<&str>) -> Offer {
    Offer {
        name: name.to_owned(),
        hint: without_ms(&key.documentation()),
        unit: Unit::of_kafka(name),
        choices: match key.rule {
            Rule::OneOf(words) => words,
            _ if key.kind == Kind::Boolean => BOOLEAN,
            _ => &[],
        },
        value: config(name, value.unwrap_or_default()),
        default: config(name, default.unwrap_or_default()),
        is_rare: false,
    }
}

pub fn arguments(owner: ArgumentsOf) -> Vec<Offer> {
    let words = match owner {
        ArgumentsOf::Queue => [QUEUE, DECLARED].concat(),
        ArgumentsOf::Exchange => EXCHANGE.to_vec(),
        ArgumentsOf::Policy => {
            let of_queues = QUEUE.iter().map(|(name, hint, choices)| (name.trim_start_matches("x-"), *hint, *choices));
            of_queues.chain([ALTERNATE]).collect()
        }
        ArgumentsOf::Binding => Vec::new(),
    };
    offers(&words, |name| owner.unit(name))
}

pub fn properties() -> Vec<Offer> {
    offers(PROPERTIES, |name| (name == "expiration").then_some(Unit::Millis))
}

fn offers(words: &[Words], unit: impl Fn(&str) -> Option<Unit>) -> Vec<Offer> {
    let mut offers = Vec::new();
    for (index, &(name, hint, choices)) in words.iter().enumerate() {
        let is_rare = index >= COMMON;
        offers.push(Offer {
            name: name.into(),
            hint: hint.into(),
            unit: unit(name),
            choices,
            is_rare,
            ..Offer::default()
        });
    }
    offers
}

/// A policy's definition as the parameters of its form.
pub fn policy_inputs(definition: &Values) -> Vec<(String, String)> {
    let offers = arguments(ArgumentsOf::Policy);
    let mut inputs = Vec::new();
    let mut others = String::new();
    for (name, value) in definition {
        if offers.iter().any(|offer| offer.name == *name) {
            inputs.push((format!("arguments.{name}"), argument(ArgumentsOf::Policy, name, value)));
        } else {
            others += &format!("{name}={value}\n");
        }
    }
    inputs.push(("arguments".to_owned(), others));
    inputs
}
