//! The network of an embedded node: port 0 binds no socket, and the AMQP listener also accepts pipes from the host.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use node_base::platform::{Listener, Net, Stream, TcpNet};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::mpsc;

use crate::dialer::Transport;
use crate::error::Error;
use crate::host::Ended;
use crate::link::Io;

/// The buffer of each direction of a pipe.
const PIPE_BYTES: usize = 256 << 10;
/// Pipes that wait to be accepted.
const BACKLOG: usize = 64;

pub struct HostNet {
    /// No other listener has this address.
    amqp: SocketAddr,
    /// A node without a peer listener calls no other node.
    is_member: bool,
    pipes: Mutex<Option<mpsc::Receiver<DuplexStream>>>,
}

impl HostNet {
    /// Also returns where to send the node's end of a pipe.
    pub fn new(amqp: SocketAddr, is_member: bool) -> (Self, mpsc::Sender<DuplexStream>) {
        let (sender, pipes) = mpsc::channel(BACKLOG);
        (Self { amqp, is_member, pipes: Mutex::new(Some(pipes)) }, sender)
    }
}

/// Connects by pipes until the node has ended, and then says why it has.
pub fn transport(pipes: mpsc::Sender<DuplexStream>, ended: Ended) -> Transport {
    Box::new(move || {
        let pipes = pipes.clone();
        let ended = ended.clone();
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            match pipes.send(far).await {
                Ok(()) => Ok(Box::new(near) as Box<dyn Io>),
                Err(_) => Err(ended.wait().await.clone().err().unwrap_or(Error::Closed)),
            }
        })
    })
}

impl Net for HostNet {
    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let at: SocketAddr = address.parse().map_err(io::Error::other)?;
            let socket = if at.port() == 0 { None } else { Some(TcpNet.bind(address).await?) };
            let pipes = if at == self.amqp { self.pipes.lock().take() } else { None };
            Ok(Box::new(Bound { at, socket, pipes, last_port: 0 }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        match self.is_member {
            true => TcpNet.connect(address),
            false => Box::pin(async { Err(io::Error::other("listeners.peer is not set on this node")) }),
        }
    }
}

struct Bound {
    at: SocketAddr,
    socket: Option<Box<dyn Listener>>,
    pipes: Option<mpsc::Receiver<DuplexStream>>,
    /// Each pipe comes from a port of its own, since an operator closes a connection by its addresses.
    last_port: u16,
}

impl Listener for Bound {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        let Self { at, socket, pipes, last_port } = self;
        Box::pin(async move {
            tokio::select! {
                Some(accepted) = async { Some(socket.as_mut()?.accept().await) } => accepted,
                Some(pipe) = async { pipes.as_mut()?.recv().await } => {
                    *last_port = last_port.wrapping_add(1);
                    Ok(Stream::new(Pipe(pipe), *at, SocketAddr::new(at.ip(), *last_port)))
                }
                else => std::future::pending().await,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.at)
    }
}

/// The node's end of a pipe.
struct Pipe(DuplexStream);

impl node_base::platform::Io for Pipe {
    fn is_in_process(&self) -> bool {
        true
    }
}

impl AsyncRead for Pipe {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buf)
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
