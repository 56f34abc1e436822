//! Binds the listeners of a node, and serves the clients' protocols on them.
use std::net::SocketAddr;

use tokio::task::JoinSet;

use super::{Addresses, Error};
use crate::config::{Config, Extras, Nats, Redis};
use crate::listening::Budget;
use crate::rooms::Rooms;
use crate::seams::{Listener, Net, Stop};
use crate::{admin, amqp, console, kafka, nats, redis};

pub(super) struct Listeners {
    pub doors: Doors,
    pub peer: Box<dyn Listener>,
    pub addresses: Addresses,
}

/// The listeners for clients.
pub(super) struct Doors {
    kafka: Box<dyn Listener>,
    admin: Box<dyn Listener>,
    amqp: Option<Box<dyn Listener>>,
    redis: Option<(Box<dyn Listener>, Redis)>,
    nats: Option<(Box<dyn Listener>, Nats)>,
}

/// `extras` gets the addresses that are bound.
pub(super) async fn bind(config: &Config, extras: &mut Extras, net: &dyn Net) -> Result<Listeners, Error> {
    let (kafka, kafka_at) = bind_one(net, "kafka clients", config.listeners.kafka.bind).await?;
    let (admin, admin_at) = bind_one(net, "http", config.listeners.admin.bind).await?;
    let (peer, peer_at) = bind_one(net, "other nodes", config.listeners.peer.bind).await?;
    let mut amqp_at = config.listeners.amqp.bind;
    let amqp = bind_if_set(net, "amqp clients", &mut amqp_at).await?;
    let redis = bind_if_set(net, "redis clients", &mut extras.redis.bind).await?.map(|it| (it, extras.redis.clone()));
    let nats = bind_if_set(net, "nats clients", &mut extras.nats.bind).await?.map(|it| (it, extras.nats.clone()));

    let addresses = Addresses { kafka: kafka_at, admin: admin_at, peer: peer_at, amqp: amqp_at };
    Ok(Listeners { doors: Doors { kafka, admin, amqp, redis, nats }, peer, addresses })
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

/// Each door ends after `stop`, once it has answered the requests that it has read.
pub(super) fn serve_doors(rooms: &Rooms, doors: Doors, stop: &Stop) -> JoinSet<()> {
    let tasks = &rooms.tasks;
    let mut serving = JoinSet::new();
    // Each protocol has its own budget, so that publishers blocked by a full disk do not starve the other protocol.
    let budget = || Budget::new(rooms.config().limits.request_memory_bytes);

    let http = admin::serve(rooms.clone(), console::routes(), doors.admin, stop.clone());
    serving.spawn(tasks.endless("admin listener", async move {
        if let Err(error) = http.await {
            tracing::error!(%error, "the admin listener failed");
        }
    }));

    let Rooms { access, log, groups, queues, cluster, .. } = rooms.clone();
    let for_kafka = kafka::Rooms { access: access.clone(), log, groups, cluster: cluster.clone() };
    serving.spawn(tasks.endless("kafka listener", kafka::serve(for_kafka, budget(), doors.kafka, stop.clone())));

    if let Some((listener, config)) = doors.redis {
        let for_redis = redis::Rooms { access: access.clone(), queues: queues.clone(), cluster: cluster.clone() };
        let door = redis::serve(for_redis, config, budget(), listener, stop.clone());
        serving.spawn(tasks.endless("redis listener", door));
    }
    if let Some((listener, config)) = doors.nats {
        let for_nats = nats::Rooms { subjects: rooms.subjects.clone(), cluster: cluster.clone() };
        serving.spawn(tasks.endless("nats listener", nats::serve(for_nats, config, budget(), listener, stop.clone())));
    }
    if let Some(listener) = doors.amqp {
        let for_amqp = amqp::Rooms { access, queues, cluster };
        serving.spawn(tasks.endless("amqp listener", amqp::serve(for_amqp, budget(), listener, stop.clone())));
    }
    serving
}
