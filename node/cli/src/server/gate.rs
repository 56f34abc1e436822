//! Keeps a node's client ports closed while `flotilla dev` sets up the cluster, so that neither a health check nor a
//! port probe succeeds too early. Meanwhile the node serves HTTP on a private loopback address. SIGUSR1 closes that
//! address and opens the configured ones.
//!
//! Invariant: the admin port opens last, so all ports are open when `/readyz` responds there.

use std::io;
use std::net::SocketAddr;

use futures::future::BoxFuture;
use node_base::config::Config;
use node_base::platform::{Listener, Net, Stream, TcpNet};
use node_server::Error;
use parking_lot::Mutex;
use tokio::signal::unix::Signal;
use tokio::sync::mpsc;

/// The real network, except that client listeners are bound only when the gate opens.
pub(super) struct Gate {
    admin: SocketAddr,
    peer: SocketAddr,
    setup_admin: SocketAddr,
    closed: Mutex<Vec<ClosedPort>>,
}

struct ClosedPort {
    address: SocketAddr,
    opened: mpsc::Sender<Box<dyn Listener>>,
}

impl Gate {
    pub(super) fn new(config: &Config, setup_admin: SocketAddr) -> Self {
        let listeners = &config.listeners;
        Self { admin: listeners.admin.bind, peer: listeners.peer.bind, setup_admin, closed: Mutex::default() }
    }

    /// Opens the ports when `signal` arrives.
    pub(super) async fn open_on(&self, mut signal: Signal) -> Result<(), Error> {
        signal.recv().await;

        let mut closed = std::mem::take(&mut *self.closed.lock());
        closed.sort_by_key(|port| port.address == self.admin);
        for ClosedPort { address, opened } in closed {
            let bound = TcpNet.bind(&address.to_string()).await;
            // `Error::Bind` would tell the server that the store was never opened.
            let socket = bound.map_err(|error| Error::Internal(format!("cannot listen on {address}: {error}")))?;
            // The receiver is gone if the node is stopping.
            drop(opened.try_send(socket));
        }
        Ok(())
    }
}

impl Net for Gate {
    fn bind<'a>(&'a self, wanted: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let address: SocketAddr = wanted.parse().map_err(io::Error::other)?;
            // The node must register the port that the system chooses, and no probe knows that port.
            if address == self.peer || address.port() == 0 {
                return TcpNet.bind(wanted).await;
            }

            let setup_admin = self.setup_admin.to_string();
            let socket = if address == self.admin { Some(TcpNet.bind(&setup_admin).await?) } else { None };
            let (sender, opened) = mpsc::channel(1);
            self.closed.lock().push(ClosedPort { address, opened: sender });
            let listener: Box<dyn Listener> = Box::new(GatedListener { address, socket, opened });
            Ok(listener)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        TcpNet.connect(address)
    }
}

struct GatedListener {
    address: SocketAddr,
    socket: Option<Box<dyn Listener>>,
    /// Delivers the socket that is bound to `address`, which replaces `socket`.
    opened: mpsc::Receiver<Box<dyn Listener>>,
}

impl Listener for GatedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            loop {
                let opened = tokio::select! {
                    biased;
                    Some(opened) = self.opened.recv() => opened,
                    accepted = accept_on(&mut self.socket) => return accepted,
                };
                self.socket = Some(opened);
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

fn accept_on(socket: &mut Option<Box<dyn Listener>>) -> BoxFuture<'_, io::Result<Stream>> {
    match socket {
        Some(socket) => socket.accept(),
        None => Box::pin(std::future::pending()),
    }
}
