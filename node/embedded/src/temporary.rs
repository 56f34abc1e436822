//! A throw-away node for tests: real listeners on loopback, and a disk in memory.

use std::path::Path;
use std::sync::Arc;

use node_base::config::load::{Sources, load};
use node_base::platform::formats::Formats;
use node_base::platform::{EngineFactory, Platform, SystemClock, TcpNet};
use storage::engine::sim::SimDisk;

use crate::error::{Error, Result};
use crate::host::{Host, Plan};

const LISTENERS: [&str; 4] = ["kafka", "amqp", "admin", "peer"];
/// A test's consumer group has no reason to wait for more members.
const CLUSTER_SETTINGS: &[(&str, &str)] = &[("group.initial.rebalance.delay.ms", "0")];

/// A broker for one test, on free ports of 127.0.0.1, for any Kafka or AMQP client. It keeps its data in memory, has
/// its own threads, and ends when it is dropped.
///
/// ```
/// # #[tokio::main] async fn main() -> flotilla::Result<()> {
/// let broker = flotilla::Temporary::start().await?;
/// println!("bootstrap.servers={}", broker.kafka());
/// let flotilla = flotilla::Flotilla::connect(broker.amqp()).await?;
/// flotilla.queue("jobs").await?.publish("resize 7").await?;
/// # Ok(()) }
/// ```
#[must_use = "the broker stops when it is dropped"]
pub struct Temporary {
    kafka: String,
    amqp: String,
    admin: String,
    _host: Host,
}

impl Temporary {
    /// Starts a broker, and returns when it is ready.
    ///
    /// # Errors
    /// `Failed` if the machine has no ports or threads left.
    pub async fn start() -> Result<Self> {
        let assignments = LISTENERS.map(|name| format!("listeners.{name}=127.0.0.1:0")).into();
        let loaded = load(&Sources { assignments, ..Sources::default() });
        let settings = loaded.map_err(|error| Error::Failed(error.to_string()))?.settings;
        let clock = Arc::new(SystemClock::new());
        let platform = Platform { net: Arc::new(TcpNet), clock, engine: Arc::new(Memory), formats: Formats::OURS };
        let plan =
            Plan { settings, platform, check: |_| Ok(()), wait_closed: |_| (), cluster_settings: CLUSTER_SETTINGS };

        let (host, started) = Host::start(plan).await?;
        let at = started.addresses;
        let amqp = at.amqp.map(|amqp| format!("amqp://guest:guest@{amqp}/%2f")).unwrap_or_default();
        Ok(Self { kafka: at.kafka.to_string(), amqp, admin: at.admin.to_string(), _host: host })
    }

    /// `host:port`, for a Kafka client's `bootstrap.servers`.
    pub fn kafka(&self) -> &str {
        &self.kafka
    }

    /// The URL for an AMQP client, or for [`Flotilla::connect`](crate::Flotilla::connect).
    pub fn amqp(&self) -> &str {
        &self.amqp
    }

    /// `host:port` of the console and the HTTP APIs.
    pub fn admin(&self) -> &str {
        &self.admin
    }
}

impl std::fmt::Debug for Temporary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Temporary").field("kafka", &self.kafka).field("amqp", &self.amqp).finish_non_exhaustive()
    }
}

struct Memory;

impl EngineFactory for Memory {
    fn open(&self, _: &Path, _: &node_base::config::Storage) -> Result<Arc<dyn storage::Engine>, storage::Error> {
        Ok(SimDisk::new(0).open())
    }
}
