//! Reads `amqp://USER:PASSWORD@HOST:PORT,HOST:PORT/VHOST`. No error repeats a part of the URL, since a misplaced
//! character would make the password that part.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use wire::amqp::ShortStr;

use crate::error::{Error, Result};
use crate::limits::HEARTBEAT_SECONDS;
use crate::link::Login;

/// Also for `amqps`, since a node takes TLS and plain text on one port.
const PORT: u16 = 5672;

pub struct Url {
    /// `host:port`; at least one.
    pub addresses: Vec<String>,
    pub login: Login,
    /// The file with the CA to trust, for `amqps`.
    pub ca: Option<PathBuf>,
}

impl Url {
    pub fn parse(url: &str) -> Result<Self> {
        let (scheme, rest) = url.trim().split_once("://").unwrap_or_default();
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let ca = match (scheme, query.strip_prefix("cacertfile=")) {
            ("amqp", _) if query.is_empty() => None,
            ("amqp", _) => return Err(invalid("amqp:// takes no parameters")),
            ("amqps", Some(file)) if !file.contains('&') => Some(decode(file)?.into()),
            ("amqps", _) => return Err(invalid("amqps:// takes exactly one parameter, ?cacertfile=FILE")),
            _ => return Err(invalid("the scheme must be amqp:// or amqps://")),
        };

        let (authority, vhost) = rest.split_once('/').unwrap_or((rest, ""));
        if vhost.contains(['/', '@']) {
            return Err(invalid("specify the scheme only once, and encode / in a password or a virtual host as %2f"));
        }
        let vhost = if vhost.is_empty() { "/".to_owned() } else { decode(vhost)? };
        let vhost = ShortStr::new(vhost).map_err(|_| invalid("the virtual host must be at most 255 bytes"))?;

        let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("guest:guest", authority));
        let (user, password) = credentials.split_once(':').ok_or_else(|| invalid("the password is missing"))?;
        let login =
            Login { user: decode(user)?, password: decode(password)?, vhost, heartbeat_seconds: HEARTBEAT_SECONDS };
        Ok(Self { addresses: hosts.split(',').map(address).collect::<Result<_>>()?, login, ca })
    }
}

fn address(host: &str) -> Result<String> {
    let (name, port) = match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
        Some((name, port)) => (name, port.parse().map_err(|_| invalid("a port must be a number up to 65535"))?),
        None => (host, PORT),
    };
    if name.is_empty() || name.contains(char::is_whitespace) || (name.contains(':') && !name.starts_with('[')) {
        return Err(invalid("a host must be a name, an IPv4 address, or an IPv6 address in brackets"));
    }
    Ok(format!("{name}:{port}"))
}

fn decode(part: &str) -> Result<String> {
    Ok(percent_decode_str(part).decode_utf8().map_err(|_| invalid("percent-encoded text must be UTF-8"))?.into_owned())
}

fn invalid(why: &str) -> Error {
    Error::Invalid(format!("invalid URL (expected amqp://USER:PASSWORD@HOST:PORT,HOST:PORT/VHOST): {why}"))
}
