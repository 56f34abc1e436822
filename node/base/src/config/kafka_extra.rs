//! The Kafka listeners beside `listeners.kafka`, for clients that reach the nodes by other addresses.
//! Owns their names and the form `name://address`. Invariant: a name means the same listener on every node.

use std::net::SocketAddr;

use super::Listener;
use super::error::{ListenerNameError, SettingError};
use super::units::{HostPort, Raw, Setting};

/// A node also registers its listeners for Kafka, peers, HTTP, AMQP, Redis and NATS.
pub const EXTRA_LISTENERS_MAX: usize = model::limits::LISTENERS_PER_NODE_MAX - 6;
const NAME_BYTES_MAX: usize = 32;
/// Keeps the registered names apart from those of the other listeners, such as `admin`.
const REGISTERED_PREFIX: &str = "kafka:";
/// In Kafka these names turn on TLS or logins, which no name does here.
const SECURITY_PROTOCOLS: [&str; 3] = ["ssl", "sasl_ssl", "sasl_plaintext"];

/// One extra Kafka listener.
#[derive(Clone, Debug)]
pub struct ExtraListener {
    pub name: String,
    pub listener: Listener,
}

impl ExtraListener {
    /// The listener's name in a node's registration.
    pub fn registered_name(&self) -> String {
        format!("{REGISTERED_PREFIX}{}", self.name)
    }

    /// The name of the extra listener that is registered as `registered`. `None` for any other listener.
    pub fn name_in(registered: &str) -> Option<&str> {
        registered.strip_prefix(REGISTERED_PREFIX)
    }
}

/// The settings `listeners.kafka_extra`, `advertise.kafka_extra` and `kafka.fetch_from_followers`.
#[derive(Clone, Debug, Default)]
pub struct KafkaExtra {
    pub bind: Vec<Named<SocketAddr>>,
    pub advertise: Vec<Named<Option<HostPort>>>,
    pub fetch_from_followers: bool,
}

impl KafkaExtra {
    /// Each listener with the address that is advertised under its name.
    pub fn listeners(&self) -> Vec<ExtraListener> {
        let join = |bind: &Named<SocketAddr>| {
            let advertised = self.advertise.iter().find(|advertised| advertised.name == bind.name);
            let advertise = advertised.and_then(|advertised| advertised.address.as_ref()).map(ToString::to_string);
            ExtraListener { name: bind.name.clone(), listener: Listener { bind: bind.address, advertise } }
        };
        self.bind.iter().map(join).collect()
    }
}

/// An address with a listener's name: `external://0.0.0.0:19092`.
#[derive(Clone, Debug)]
pub struct Named<T> {
    /// In lower case, since Kafka's names are the same in either case.
    pub name: String,
    pub address: T,
}

impl<T: Setting> Setting for Named<T> {
    fn from_raw(raw: &Raw) -> Result<Self, SettingError> {
        let text = String::from_raw(raw)?;
        let Some((name, address)) = text.split_once("://") else {
            return Err(SettingError::unexpected("\"name://host:port\"", &text));
        };

        let name = name.to_ascii_lowercase();
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !is_plain || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(ListenerNameError::Malformed { text, bytes_max: NAME_BYTES_MAX }.into());
        }
        if SECURITY_PROTOCOLS.contains(&name.as_str()) {
            return Err(ListenerNameError::SecurityProtocol { text }.into());
        }
        Ok(Self { name, address: T::from_raw(&Raw::Text(address.to_owned()))? })
    }

    fn show(&self) -> String {
        self.address.show().replacen('"', &format!("\"{}://", self.name), 1)
    }
}
