//! One client connection: reading, running commands and writing, side by side in one task.
//! Invariant: what a client has sent is carried out and answered before the connection closes, up to a blocked read, a
//! throttled command or a take that the client has given up on. Only a revocation, a failed write, an operator or an
//! outage of the node cuts that short.
use std::sync::Arc;

use node_base::platform::{Stop, Stream};
use node_cluster::RegisteredConnection;
use node_cluster::listening::{LINGER, WriteError, linger};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::failure::{End, NO_PLACE};
use super::input::{Input, LOGIN_WITHIN};
use super::pipeline::Pipeline;
use super::socket::SharedSocket;
use super::{LISTENER, Shared};

/// Requests that are read and not begun; the budget bounds their bytes.
const READ_AHEAD: usize = 256;

/// Serves one connection until either side ends it. Without `has_place` it is rejected.
pub async fn serve(stream: Stream, registered: RegisteredConnection, shared: Arc<Shared>, stop: Stop, has_place: bool) {
    let peer = stream.peer_addr();
    if let End::Failed(why) = Box::pin(open(stream, registered, &shared, &stop, has_place)).await {
        shared.metrics().connections_failed.get_or_create(&LISTENER).inc();
        tracing::debug!(%peer, why, "redis connection closed");
    }
}

async fn open(
    stream: Stream,
    registered: RegisteredConnection,
    shared: &Arc<Shared>,
    stop: &Stop,
    has_place: bool,
) -> End {
    let access = &shared.handles.access;
    let via = stream.local_addr();
    stream.keep_alive();

    // A pool opens connections long before it uses them.
    let is_in_a_hurry = !has_place || access.switches().requires_login();
    let within = if has_place { access.open_timeout(LOGIN_WITHIN) } else { LINGER };
    let opened = tokio::select! {
        biased;
        opened = access.open(stream, LISTENER) => opened,
        () = stop.stopped() => return End::Closed,
        () = sleep(within), if is_in_a_hurry => return End::Closed,
    };
    let (stream, mut caller) = match opened {
        Ok(opened) => opened,
        Err(error) => return End::Failed(error.to_string()),
    };

    if !has_place {
        return reject(stream, NO_PLACE.to_owned()).await;
    }
    if let Err(rejection) = access.admits_transport(&caller) {
        return reject(stream, access.reject(&caller, rejection).to_string()).await;
    }
    if let Some(user) = access.certified(&caller).await {
        caller = caller.as_principal(user);
    }

    let client = Client::new(shared.clone(), registered, caller, via);
    tokio::select! {
        biased;
        rejection = access.revoked(|| client.may_stay()) => End::Failed(rejection.to_string()),
        rejection = access.revoked(|| client.channels.check_permissions()) => End::Failed(rejection.to_string()),
        end = Box::pin(converse(stream, &client, stop)) => end,
    }
}

async fn reject(mut stream: Stream, why: String) -> End {
    let told = async {
        stream.write_all(format!("-ERR {why}\r\n").as_bytes()).await?;
        stream.shutdown().await
    };
    drop(timeout(LINGER, told).await);
    linger(stream).await;
    End::Failed(why)
}

async fn converse(stream: Stream, client: &Client, stop: &Stop) -> End {
    let reader = SharedSocket::new(stream);
    let mut writer = reader.clone();
    let (sender, requests) = mpsc::channel(READ_AHEAD);

    let reading = async {
        tokio::select! {
            biased;
            () = stop.stopped() => {}
            () = Input::new(client, reader.clone()).forward(sender) => {}
        }
        _ = client.has_left.set(());
        std::future::pending().await
    };
    let running = async {
        let end = tokio::select! {
            biased;
            never = reading => never,
            end = Box::pin(Pipeline::new(client).run(requests)) => end,
        };
        client.output.buffer.close();
        client.channels.clear();
        Ok(end)
    };

    match futures::future::try_join(client.output.write_all(&mut writer), running).await {
        Ok(((), end)) => {
            if !stop.is_stopped() {
                linger(reader.clone()).await;
            }
            end
        }
        Err(_) if client.has_left.initialized() => End::Closed,
        Err(error) => {
            if matches!(error, WriteError::Slow) {
                client.shared.metrics().traffic.channels.slow_clients.inc();
                let address = client.caller().address;
                tracing::info!(%address, "disconnected a slow Redis client that was not reading from its connection");
            }
            End::Failed(error.to_string())
        }
    }
}
