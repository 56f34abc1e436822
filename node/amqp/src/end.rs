//! Closes a connection. Invariant: the last frames arrive even if the client is still sending. Closing a socket with
//! unread bytes resets the connection, which discards what the client has not read.
//!
//! After close-ok, the client closes the socket first, as with RabbitMQ. The Go clients report a failed connection if
//! the end of the stream follows close-ok directly.

use std::time::Duration;

use node_base::platform::Stop;
use tokio::io::AsyncRead;
use tokio::time::timeout;
use wire::amqp::method::{Method, connection};
use wire::amqp::{Frame, Kind};

use super::failure::Failure;
use super::input::{self, Input};
use super::output::Output;

/// The limit for each step of closing: finishing commands, waiting for close-ok, flushing, and waiting for the socket
/// to close.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a client may keep its socket open after close-ok.
pub const CLIENT_CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub enum End {
    /// The client sent connection.close.
    Closed,
    /// The server sends connection.close with this failure.
    Failed(Failure),
    /// No close handshake: the client closed its socket, speaks another protocol, or failed to log in.
    Dropped(String),
    /// The client is presumed dead.
    Lost(String),
}

impl From<Failure> for End {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<input::Error> for End {
    fn from(error: input::Error) -> Self {
        match error {
            input::Error::Wire(error) => Self::Failed(Failure::wire(&error)),
            input::Error::Ended => Self::Dropped(error.to_string()),
            input::Error::Io(_) | input::Error::Silent(_) => Self::Lost(error.to_string()),
        }
    }
}

/// Sends close-ok, or sends close and discards frames until the client answers.
pub async fn close_handshake<R: AsyncRead + Unpin>(end: &End, input: &mut Input<R>, output: &Output) {
    match end {
        End::Closed => {
            output.stop_heartbeats();
            output.put_method(0, connection::CloseOk {});
        }
        End::Dropped(_) | End::Lost(_) => {}
        End::Failed(failure) => {
            output.put_method(0, failure.connection_close());
            let answered = async {
                while let Ok(frame) = input.frame().await {
                    match own_method(frame) {
                        Some(connection::Method::CloseOk(_)) => return,
                        // Both sides close at once.
                        Some(connection::Method::Close(_)) => return output.put_method(0, connection::CloseOk {}),
                        _ => {}
                    }
                }
            };
            let _or_not = timeout(CLOSE_TIMEOUT, answered).await;
        }
    }
}

fn own_method(frame: Frame) -> Option<connection::Method> {
    let is_own = frame.kind == Kind::Method && frame.channel == 0;
    match is_own.then(|| Method::decode(frame.payload)) {
        Some(Ok(Method::Connection(method))) => Some(method),
        _ => None,
    }
}

/// Discards input until the client closes its socket or the time is up.
pub async fn drain_input<R: AsyncRead + Unpin>(input: &mut Input<R>, limit: Duration, stop: &Stop) {
    tokio::select! {
        () = input.forget() => {}
        () = tokio::time::sleep(limit) => {}
        () = stop.stopped() => {}
    }
}
