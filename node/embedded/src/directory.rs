//! Opens a data directory: turns the server's settings into those of an embedded node, and starts it.
//! Invariant: a node that other nodes know never runs without its listeners.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;

use node_base::config::load::{Loaded, Source, Sources, load};
use node_base::config::settings::Settings;
use node_base::platform::{Platform, Rocks, TunedRocks};
use node_services::handles::NodeHandles;
use wire::amqp::ShortStr;

use crate::dialer::Dialer;
use crate::error::{Error, Result};
use crate::host::{Host, PROTOCOLS, Plan};
use crate::link::Login;
use crate::pipe::{self, HostNet};

/// The addresses of listeners without a socket. They differ, so that the network knows where the pipes go.
const NOWHERE: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));
const PIPES_ONLY: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 2), 0));
/// The default size of each cache and memtable, regardless of the machine.
const CACHE_BYTES: usize = 8 << 20;

pub async fn open(directory: &Path, text: &str) -> Result<(Host, Dialer)> {
    let settings = settings(directory, text)?;
    let listeners = &settings.node.listeners;
    let (net, pipes) = HostNet::new(listeners.amqp.bind.unwrap_or(PIPES_ONLY), listeners.peer.bind != NOWHERE);
    let engine = Arc::new(TunedRocks::new(settings.resources.engine));
    let platform = Platform { net: Arc::new(net), engine, ..Platform::real() };
    let plan = Plan { settings, platform, check: reject_member_without_listeners, wait_closed, cluster_settings: &[] };
    let (host, started) = Host::start(plan).await?;

    // The node takes a pipe for its owner's, and ignores the name and the password.
    let vhost = ShortStr::shortened("/");
    let login = Login { user: String::new(), password: String::new(), vhost, heartbeat_seconds: 0 };
    let mut dialer = Dialer::new(vec![pipe::transport(pipes, host.ended.clone())], login);
    dialer.node_runtime = Some(started.runtime);
    Ok((host, dialer))
}

fn settings(directory: &Path, text: &str) -> Result<Settings> {
    if directory.as_os_str().is_empty() {
        return Err(Error::Invalid("the path of the data directory must not be empty".to_owned()));
    }
    let file = (!text.trim().is_empty()).then(|| ("settings".to_owned(), text.to_owned()));
    let loaded = load(&Sources { file, ..Sources::default() }).map_err(|error| Error::Invalid(error.to_string()))?;
    check_listeners(&loaded)?;
    check_membership(&loaded)?;
    loaded.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));

    let mut settings = loaded.settings.clone();
    settings.read_secret_files().map_err(|error| Error::Invalid(error.to_string()))?;
    let config = &mut settings.node;
    config.data = directory.to_owned();

    let listeners = &mut config.listeners;
    let is_amqp_off = listeners.amqp.bind.is_none();
    for (key, bind, otherwise) in [
        ("listeners.kafka", &mut listeners.kafka.bind, NOWHERE),
        ("listeners.admin", &mut listeners.admin.bind, NOWHERE),
        ("listeners.peer", &mut listeners.peer.bind, NOWHERE),
        ("listeners.amqp", listeners.amqp.bind.get_or_insert(PIPES_ONLY), PIPES_ONLY),
    ] {
        if !is_set(&loaded, key) || (key == "listeners.amqp" && is_amqp_off) {
            *bind = otherwise;
        }
    }

    for (key, bytes) in [
        ("limits.tail_cache_bytes", &mut config.limits.tail_cache_bytes),
        ("storage.memtable_bytes", &mut config.storage.memtable_bytes),
        ("storage.block_cache_bytes", &mut config.storage.block_cache_bytes),
    ] {
        if !is_set(&loaded, key) {
            *bytes = CACHE_BYTES;
        }
    }
    Ok(settings)
}

fn is_set(loaded: &Loaded, key: &str) -> bool {
    loaded.source(key) != Source::Default
}

/// Rejects a listener that is asked for, and that no client could reach.
fn check_listeners(loaded: &Loaded) -> Result<()> {
    let Settings { node: config, redis, nats, kafka_extra, .. } = &loaded.settings;
    let extra =
        kafka_extra.bind.iter().map(|one| ("listeners.kafka_extra", Some(one.address), PROTOCOLS.kafka.is_some()));
    let usual = [
        ("listeners.kafka", Some(config.listeners.kafka.bind), PROTOCOLS.kafka.is_some()),
        ("listeners.admin", Some(config.listeners.admin.bind), PROTOCOLS.admin.is_some()),
        ("listeners.peer", Some(config.listeners.peer.bind), true),
        ("listeners.amqp", config.listeners.amqp.bind, PROTOCOLS.amqp.is_some()),
        ("listeners.redis", redis.bind, PROTOCOLS.redis.is_some()),
        ("listeners.nats", nats.bind, PROTOCOLS.nats.is_some()),
    ];
    for (key, bind, is_built) in usual.into_iter().chain(extra) {
        let Some(bind) = bind.filter(|_| is_set(loaded, key)) else { continue };
        if !is_built {
            return Err(Error::Invalid(format!("{key} requires the Cargo feature `disk`: `lean` supports only AMQP")));
        }
        if bind.port() == 0 {
            return Err(Error::Invalid(format!("{key}: specify a port other than 0, or omit the setting")));
        }
    }
    Ok(())
}

fn check_membership(loaded: &Loaded) -> Result<()> {
    let config = &loaded.settings.node;
    let has_seeds = !config.seeds.is_empty();
    let has_listeners = ["listeners.peer", "listeners.kafka", "listeners.admin"].iter().all(|key| is_set(loaded, key));

    let why = if (has_seeds || is_set(loaded, "listeners.peer")) && !has_listeners {
        "a cluster member needs listeners.peer, listeners.kafka and listeners.admin, because other nodes and clients \
         connect to every member"
    } else if has_seeds && config.cluster_id.is_none() {
        "seeds requires cluster_id: otherwise a node that has already bootstrapped its own cluster would continue to \
         run separately"
    } else {
        return Ok(());
    };
    Err(Error::Invalid(why.to_owned()))
}

fn reject_member_without_listeners(handles: &NodeHandles) -> Result<()> {
    let has_others = || handles.image().nodes.len() > 1 || handles.cluster.health().missing_majority().is_some();
    if handles.config().listeners.peer.bind == NOWHERE && has_others() {
        let why = "the data directory belongs to a cluster of several nodes: use `connect`, or pass the node's \
                   listener settings to `open_with`";
        return Err(Error::Folder(why.to_owned()));
    }
    Ok(())
}

fn wait_closed(directory: &Path) {
    if !Rocks::wait_closed(directory) {
        tracing::warn!(folder = ?directory, "the data directory is still in use after the embedded node stopped");
    }
}
