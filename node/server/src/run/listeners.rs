//! Binds the listeners of a node, and hands each client listener to its protocol.
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::{BoxFuture, select_all};
use futures::{FutureExt, TryFutureExt};
use node_base::config::{Config, ExtraListener, Extras};
use node_base::platform::{Listener, Net, Stop, Stream};
use node_services::handles::NodeHandles;
use node_services::{ListenerContext, Protocols};
use tokio::task::JoinSet;

use super::{Addresses, Error};

pub(super) struct Listeners {
    pub clients: ClientListeners,
    pub peer: Box<dyn Listener>,
    pub addresses: Addresses,
}

pub(super) struct ClientListeners {
    kafka: Box<dyn Listener>,
    admin: Box<dyn Listener>,
    amqp: Option<Box<dyn Listener>>,
    redis: Option<Box<dyn Listener>>,
    nats: Option<Box<dyn Listener>>,
}

/// Combines all Kafka sockets into one listener, so that their clients share one budget, sessions and metrics.
struct KafkaSockets {
    /// The address of `listeners.kafka`.
    address: SocketAddr,
    sockets: Vec<KafkaSocket>,
}

struct KafkaSocket {
    socket: Box<dyn Listener>,
    extra: Option<Arc<ExtraListener>>,
}

impl Listener for KafkaSockets {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        // The sockets take turns in being asked first, so that a flood at one keeps nobody out of another.
        self.sockets.rotate_left(1);
        let mut accepts = Vec::new();
        for KafkaSocket { socket, extra } in &mut self.sockets {
            let extra = extra.clone();
            accepts.push(socket.accept().map_ok(move |stream| stream.accepted_by(extra)));
        }
        select_all(accepts).map(|(accepted, _, _)| accepted).boxed()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// `extras` gets the addresses that are bound.
pub(super) async fn bind(config: &Config, extras: &mut Extras, net: &dyn Net) -> Result<Listeners, Error> {
    let (kafka, kafka_at) = bind_kafka(net, config.listeners.kafka.bind, &mut extras.kafka_extra).await?;
    let (admin, admin_at) = bind_one(net, "http", config.listeners.admin.bind).await?;
    let (peer, peer_at) = bind_one(net, "other nodes", config.listeners.peer.bind).await?;
    let mut amqp_at = config.listeners.amqp.bind;
    let amqp = bind_if_set(net, "amqp clients", &mut amqp_at).await?;
    let redis = bind_if_set(net, "redis clients", &mut extras.redis.bind).await?;
    let nats = bind_if_set(net, "nats clients", &mut extras.nats.bind).await?;

    let addresses = Addresses { kafka: kafka_at, admin: admin_at, peer: peer_at, amqp: amqp_at };
    Ok(Listeners { clients: ClientListeners { kafka, admin, amqp, redis, nats }, peer, addresses })
}

async fn bind_kafka(
    net: &dyn Net,
    wanted: SocketAddr,
    extras: &mut [ExtraListener],
) -> Result<(Box<dyn Listener>, SocketAddr), Error> {
    let (first, address) = bind_one(net, "kafka clients", wanted).await?;
    if extras.is_empty() {
        return Ok((first, address));
    }

    let mut sockets = vec![KafkaSocket { socket: first, extra: None }];
    for extra in extras {
        let (socket, bound_to) = bind_one(net, "kafka clients (listeners.kafka_extra)", extra.listener.bind).await?;
        tracing::info!(name = %extra.name, address = %bound_to, "opened an extra Kafka listener");
        extra.listener.bind = bound_to;
        sockets.push(KafkaSocket { socket, extra: Some(Arc::new(extra.clone())) });
    }
    let all: Box<dyn Listener> = Box::new(KafkaSockets { address, sockets });
    Ok((all, address))
}

/// `address` becomes the one that is bound.
async fn bind_if_set(
    net: &dyn Net,
    what: &'static str,
    address: &mut Option<SocketAddr>,
) -> Result<Option<Box<dyn Listener>>, Error> {
    let Some(wanted) = *address else { return Ok(None) };
    let (listener, bound_to) = bind_one(net, what, wanted).await?;
    *address = Some(bound_to);
    Ok(Some(listener))
}

async fn bind_one(
    net: &dyn Net,
    what: &'static str,
    address: SocketAddr,
) -> Result<(Box<dyn Listener>, SocketAddr), Error> {
    let failed = |error| Error::Bind { what, address, error };
    let listener = net.bind(&address.to_string()).await.map_err(failed)?;
    let bound_to = listener.local_addr().map_err(failed)?;
    Ok((listener, bound_to))
}

pub(super) fn serve(
    protocols: Protocols,
    listeners: ClientListeners,
    handles: &NodeHandles,
    extras: &Extras,
    stop: &Stop,
) -> JoinSet<()> {
    let mut serving = JoinSet::new();
    for (name, protocol, listener) in [
        ("admin listener", protocols.admin, Some(listeners.admin)),
        ("kafka listener", protocols.kafka, Some(listeners.kafka)),
        ("redis listener", protocols.redis, listeners.redis),
        ("nats listener", protocols.nats, listeners.nats),
        ("amqp listener", protocols.amqp, listeners.amqp),
    ] {
        let (Some(protocol), Some(listener)) = (protocol, listener) else { continue };
        let context =
            ListenerContext { handles: handles.clone(), extras: extras.clone(), listener, stop: stop.clone() };
        serving.spawn(handles.tasks.endless(name, protocol(context)));
    }
    serving
}
