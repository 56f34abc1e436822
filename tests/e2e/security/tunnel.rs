//! A connection with TLS for the raw clients. openssl makes it, and ends with it.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::WAIT_TIMEOUT;

pub struct Tunnel {
    socket: UnixStream,
    openssl: Child,
}

impl Tunnel {
    /// `identity` is a file with a certificate and its key.
    pub fn to(address: SocketAddr, ca: &Path, identity: Option<&Path>) -> Self {
        let (socket, theirs) = UnixStream::pair().expect("a pair of sockets");
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        let end = || OwnedFd::from(theirs.try_clone().expect("a socket"));

        let mut openssl = Command::new("openssl");
        openssl
            .args(["s_client", "-quiet", "-verify_return_error", "-connect", &address.to_string(), "-CAfile"])
            .arg(ca);
        if let Some(identity) = identity {
            openssl.arg("-cert").arg(identity);
        }
        let openssl = openssl.stdin(end()).stdout(end()).stderr(Stdio::null()).spawn().expect("openssl starts");
        Self { socket, openssl }
    }
}

impl Read for Tunnel {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.socket.read(bytes)
    }
}

impl Write for Tunnel {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        // openssl may have exited already.
        drop(self.openssl.kill());
        drop(self.openssl.wait());
    }
}
