//! One client connection: reading, its jobs and writing, side by side in one task.
//! Invariant: the publishes and acknowledgements that a client has sent are carried out although it closes at once.
//! Only an outage of the node cuts that short.
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use model::controller::security::{Authorization, Resource};
use node_base::platform::{Stop, Stream};
use node_cluster::RegisteredConnection;
use node_cluster::access::{AccessError, Read};
use node_cluster::listening::{WriteError, linger};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use wire::nats::error_line;

use super::client::Client;
use super::info::{Greeting, Situation};
use super::input::Input;
use super::login::{LoggedIn, TRY_AGAIN, log_in};
use super::{LISTENER, Shared};

/// The clients of a drained node are closed one by one within this time, so that they do not all arrive at once.
const MOVE_WITHIN_MS: u64 = 5_000;
/// A client that is sent away may try the same node first, within this time.
const RETURN_WITHIN: Duration = Duration::from_secs(3);
/// A client that makes no progress with its messages for so long is closed as a slow consumer. It is closed sooner if
/// others wait for its memory.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const EXPIRED: &str = "User Authentication Expired";

/// Serves one connection until either side ends it. Without `has_place` it is rejected.
pub async fn serve(stream: Stream, registered: RegisteredConnection, shared: Arc<Shared>, stop: Stop, has_place: bool) {
    let peer = stream.peer_addr();
    stream.keep_alive();
    let logged_in = tokio::select! {
        biased;
        logged_in = Box::pin(log_in(stream, &registered, &shared, has_place)) => logged_in,
        () = stop.stopped() => return,
    };
    let ended = match logged_in {
        Ok(logged_in) => Box::pin(converse(logged_in, &registered, shared.clone(), &stop)).await,
        Err(why) => Err(why),
    };

    if let Err(why) = ended {
        shared.metrics().connections_failed.get_or_create(&LISTENER).inc();
        tracing::debug!(%peer, why, "nats connection closed");
    }
}

async fn converse(
    logged_in: LoggedIn,
    registered: &RegisteredConnection,
    shared: Arc<Shared>,
    stop: &Stop,
) -> Result<(), String> {
    let LoggedIn { stream, session, options, greeting, told } = logged_in;
    let _visit = session.access().visit_as(&session.caller, &options.user, &options.pass);
    let closed = registered.closed();
    let client = Client::new(shared, session, options, registered);
    let (mut reader, mut writer) = tokio::io::split(stream);
    let (jobs, begun) = mpsc::unbounded_channel();
    let (has_answered, answered) = tokio::sync::oneshot::channel();

    let reading = async {
        let mut input = Input::new(&client, registered, jobs, has_answered);
        let mut has_left = false;
        let ended = tokio::select! {
            biased;
            () = token_expired(&client) => Err(EXPIRED.to_owned()),
            why = shut_out(&client) => Err(why.to_owned()),
            () = client.output.cut_off() => Ok(()),
            // No error line tells why: clients give up for good at one that they do not know.
            _why = closed => Ok(()),
            () = stop.stopped() => {
                tell(&client, &greeting.line(&client.shared, true));
                Ok(())
            }
            () = inform(&client, greeting, told, answered) => Ok(()),
            ended = input.read_all(&mut reader) => {
                has_left = true;
                ended
            }
        };
        if let Err(why) = &ended {
            client.output.put_line(&error_line(why));
            client.output.close();
        }
        client.is_here.send_replace(false);
        input.send_acks().await;
        // A client that is sent away keeps its subscriptions until it has the answers of its jobs.
        (ended, (!has_left).then_some(input.into_subscriptions()))
    };
    let working = async {
        let ((), (ended, _subscriptions)) = join(run_jobs(begun), reading).await;
        client.output.close();
        ended
    };

    let stalled = || timeout(WRITE_TIMEOUT, client.output.displaced()).map(drop);
    let writing = client.output.write_all(&mut writer, stalled, std::future::pending);
    let (written, ended) = join(writing, working).await;
    match written {
        Ok(()) if !stop.is_stopped() => linger(reader).await,
        Err(slow @ WriteError::Slow) => {
            client.shared.metrics().traffic.subjects.slow_consumers.inc();
            tracing::info!(address = %greeting.from, "disconnected a slow NATS client that was not reading messages");
            return Err(slow.to_string());
        }
        _ => {}
    }
    ended
}

/// Ends when no job is left and none can come.
async fn run_jobs(mut begun: mpsc::UnboundedReceiver<BoxFuture<'_, ()>>) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = running.next() => {}
            Some(job) = begun.recv() => running.push(job),
            else => return,
        }
    }
}

/// Waits until the client's token expires. NATS has no renewal, so the client must reconnect with a new token.
async fn token_expired(client: &Client) {
    let access = client.session.access();
    let caller = &client.session.caller;
    if access.tokens().time_left(caller).is_none() {
        return std::future::pending().await;
    }
    access.revoked(|| if access.admits(caller) == Err(AccessError::Expired) { Err(()) } else { Ok(()) }).await;
}

/// Waits until a change of security rejects the client, and returns the error for it. A switch may be undone, and a
/// client may have what it takes at its next attempt, so only a revocation gets the error that ends nats.py for good.
async fn shut_out(client: &Client) -> &'static str {
    const REVOKED: &str = "User Authentication Revoked";
    let access = client.session.access();
    let caller = &client.session.caller;
    let mut was_closed = false;
    loop {
        let changes = access.changes();
        let is_closed = access.switches().authorization == Authorization::Closed;
        match access.admits(caller) {
            Ok(()) if access.authorize(caller, Read, Resource::vhost(&client.session.vhost)).is_ok() => {}
            Ok(()) if was_closed => return REVOKED,
            Err(AccessError::UserRemoved) => return REVOKED,
            Err(AccessError::Expired) => return EXPIRED,
            Ok(()) | Err(_) => return TRY_AGAIN,
        }
        was_closed = is_closed;
        access.changed_since(changes).await;
    }
}

/// Tells the client of changes among the nodes, from its first PONG on. Ends when the client should go to another node,
/// because this one is drained. A drain moves the clients that it finds, and those that come straight back. Later ones
/// stay, as with the other protocols: the node is ready, so a load balancer would bring them back again and again.
async fn inform(client: &Client, greeting: Greeting, mut told: String, answered: tokio::sync::oneshot::Receiver<()>) {
    let mut situation = client.shared.situation.subscribe();
    let is_leaving = || Situation::of(&client.shared.handles.cluster).is_leaving;
    let mut predates_drain = !is_leaving();
    let may_be_back = !predates_drain && client.shared.moved_at.lock().is_some_and(|at| at.elapsed() < RETURN_WITHIN);

    let _or_never = answered.await;
    loop {
        let now = situation.borrow_and_update().clone();
        let line = greeting.line(&client.shared, true);
        if line != told {
            tell(client, &line);
            told = line;
        }

        predates_drain |= !is_leaving();
        if now.is_leaving && !now.serving.is_empty() && (predates_drain || may_be_back) {
            sleep(Duration::from_millis(rand::random_range(0..MOVE_WITHIN_MS))).await;
            // The drain may be over by now.
            if !is_leaving() {
                continue;
            }
            if predates_drain {
                *client.shared.moved_at.lock() = Some(Instant::now());
            }
            return;
        }
        let _the_client_has_the_sender = situation.changed().await;
    }
}

/// Sends a further line INFO, if the client takes one.
fn tell(client: &Client, line: &str) {
    if client.options.protocol >= 1 {
        client.output.put_line(line);
    }
}
