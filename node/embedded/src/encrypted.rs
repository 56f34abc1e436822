//! The transport of `amqps://`: the TLS client of `node`, which names its own crypto provider.

use std::io::ErrorKind;
use std::path::Path;

use node_base::platform::{Net, TcpNet, tls};

use crate::dialer::Transport;
use crate::error::{Error, Result};
use crate::link::Io;

/// TLS to `address`, whose certificate the CA in the file `ca` must have signed.
pub fn transport(address: String, ca: &Path) -> Result<Transport> {
    let invalid = |error: tls::Error| match error {
        tls::Error::NotBuilt => Error::Invalid("amqps:// requires the Cargo feature `tls`".to_owned()),
        error => Error::Invalid(format!("cacertfile: {error}")),
    };
    let ca = tls::Pem::read(ca).map_err(invalid)?;
    let client = tls::Client::new(&ca, None).map_err(invalid)?;
    for warning in tls::ca_warnings(&ca) {
        tracing::warn!("cacertfile: {warning}");
    }

    Ok(Box::new(move || {
        let client = client.clone();
        let address = address.clone();
        Box::pin(async move {
            let connected = async { client.connect(TcpNet.connect(&address).await?, &address).await };
            match connected.await {
                Ok(stream) => Ok(Box::new(stream) as Box<dyn Io>),
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    Err(Error::Refused(format!("{address}: {error}")))
                }
                Err(error) => Err(Error::lost(format!("{address}: {error}"))),
            }
        })
    }))
}
