//! A program that is written against `node` and `flotilla-embedded` of release 0.2.0. It is only added to.
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flotilla::{Flotilla, Message, Temporary};
use node::config::load::{Sources, load};
use node::config::{Config, Extras, Security};
use node::seams::formats::Formats;
use node::seams::{Net, Rocks, Seams, Stop, Stream, SystemClock, TcpNet};
use node::{Addresses, Node};
#[allow(unused_imports)]
use node::{
    access, actors, admin, amqp, backup, base, cluster, console, cursors, groups, kafka, listening, log, metrics,
    monitor, nats, peer, queues, redis, rooms, router, subjects, tasks, telemetry,
};

type Failure = Box<dyn std::error::Error>;

fn config(folder: &str) -> Config {
    let assignments = ["kafka", "amqp", "admin", "peer"].map(|name| format!("listeners.{name}=127.0.0.1:0")).into();
    let loaded = load(&Sources { assignments, ..Sources::default() }).expect("valid settings");
    Config { data: folder.into(), ..loaded.settings.node }
}

async fn run_nodes() -> Result<(), Failure> {
    let mut extras = Extras::from(Security::default());
    extras.redis.bind = Some("127.0.0.1:0".parse()?);
    let mut node: node::run::Node = Node::start_with(config("first"), extras, Seams::real()).await?;
    while !node.rooms().cluster.readiness().ready {
        if let Ok(error) = tokio::time::timeout(Duration::from_millis(10), node.failed()).await {
            return Err(node::Error::into(error));
        }
    }

    let Addresses { kafka, admin, peer, amqp } = node.addresses();
    assert_eq!(node.nats_address(), None);
    for address in [Some(kafka), Some(admin), Some(peer), amqp, node.redis_address()] {
        let _: Stream = TcpNet.connect(&address.ok_or("no listener")?.to_string()).await?;
    }
    node.stop().await;

    let clock = Arc::new(SystemClock::new());
    let seams = Seams { net: Arc::new(TcpNet), clock, engine: Arc::new(Rocks), formats: Formats::OURS };
    Node::start(config("second"), seams.clone()).await?.kill().await;

    let (stopper, stop) = Stop::channel();
    let running = tokio::spawn(node::run(config("third"), seams, async move { stop.stopped().await }));
    stopper.stop();
    Ok(running.await??)
}

async fn use_the_library() -> Result<(), flotilla::Error> {
    let broker = Temporary::start().await?;
    for flotilla in [Flotilla::open("library").await?, Flotilla::connect(broker.amqp()).await?] {
        let jobs = flotilla.queue("jobs").await?;
        jobs.publish(Message::from("resize 7").with_id("7")).await?;
        assert_eq!(jobs.depth().await?, 1);
        flotilla.close().await?;
    }
    Ok(())
}

fn main() -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(run_nodes())?;
    runtime.block_on(use_the_library())?;
    drop(runtime);
    assert!(["first", "second", "third"].into_iter().all(|folder| Rocks::wait_closed(Path::new(folder))));
    Ok(())
}
