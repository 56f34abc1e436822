//! Sends requests to the source or to Flotilla with `async-nats`, which reconnects and finds the other servers of a
//! cluster. Invariant: a request is never sent twice.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use async_nats::{
    Auth, AuthError, ConnectError, ConnectErrorKind, ConnectOptions, Event, Request, RequestErrorKind, ServerInfo,
};
use bytes::Bytes;
use node_base::config::Secret;
use node_base::platform::{Net, TcpNet};
use node_client::Credentials;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::sync::{OnceCell, watch};
use tokio::time::timeout;

use crate::rename::Renames;
use crate::source::Side;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The client leaves a server that has not answered a few pings.
const PING_INTERVAL: Duration = Duration::from_secs(3);
const GREETING_BYTES_MAX: u64 = 64 << 10;

pub struct Client {
    /// [`Side::Flotilla`] rejects any other server, so that a wrong address cannot change the source.
    pub side: Side,
    /// The contents of a credentials file.
    pub creds: Option<Secret>,
    /// Empty for the source.
    pub renames: Renames,
    addresses: Vec<String>,
    credentials: Credentials,
    connection: OnceCell<async_nats::Client>,
    /// The last event after which requests in flight may get no response, such as a denied permission.
    failure: watch::Sender<String>,
}

impl Client {
    /// A password without a user name is sent as a token.
    pub fn new(side: Side, addresses: Vec<String>, credentials: Credentials) -> Self {
        let failure = watch::Sender::default();
        Self {
            side,
            creds: None,
            renames: Renames::default(),
            addresses,
            credentials,
            connection: OnceCell::new(),
            failure,
        }
    }

    /// The name that this server has for a stream of the source.
    pub fn name_of<'a>(&'a self, stream: &'a str) -> &'a str {
        self.renames.name_on(self.side, stream)
    }

    pub async fn server_info(&self) -> Result<ServerInfo> {
        Ok(self.connection().await?.server_info())
    }

    /// Grows with each reconnection.
    pub fn connects(&self) -> u64 {
        self.connection.get().map_or(0, |connection| connection.statistics().connects.load(Ordering::Relaxed))
    }

    /// Returns the payload of the response.
    pub async fn request(&self, subject: &str, request: Request) -> Result<Bytes> {
        let mut failure = self.failure.subscribe();
        let connection = self.connection().await?;
        ensure!(connection.connection_state() == async_nats::connection::State::Connected, "{}", *failure.borrow());
        tokio::select! {
            response = connection.send_request(subject.to_owned(), request) => match response {
                Ok(response) => Ok(response.payload),
                Err(error) if error.kind() == RequestErrorKind::NoResponders => {
                    bail!("nothing responds to {subject}: is JetStream enabled?")
                }
                Err(error) => Err(anyhow!("{subject}: {error}")),
            },
            _ = failure.changed() => Err(anyhow!("{}", *failure.borrow())),
        }
    }

    async fn connection(&self) -> Result<&async_nats::Client> {
        let connected = Box::pin(self.connection.get_or_try_init(|| self.connect())).await;
        connected.with_context(|| format!("cannot connect to the NATS port {}", self.addresses.join(",")))
    }

    async fn connect(&self) -> Result<async_nats::Client> {
        let mut options = self.login()?.name("flotilla-migrate").ping_interval(PING_INTERVAL);
        options = options.connection_timeout(CONNECT_TIMEOUT).request_timeout(Some(REQUEST_TIMEOUT));
        if let Some(tls) = &self.credentials.tls {
            options = options.tls_client_config(tls.config()).require_tls(true);
        }
        if self.side == Side::Flotilla {
            for address in &self.addresses {
                let greeting = timeout(CONNECT_TIMEOUT, greeting(address)).await.ok().and_then(Result::ok);
                let is_other =
                    greeting.is_some_and(|line| line.starts_with("INFO") && !line.contains(r#""server_id":"flotilla"#));
                ensure!(!is_other, "the target is not Flotilla: check --target");
            }
            options = options.ignore_discovered_servers();
        }

        let failure = self.failure.clone();
        let options = options.event_callback(move |event| {
            match event {
                Event::Disconnected => drop(failure.send_replace("the NATS server has disconnected".to_owned())),
                Event::ServerError(error) => drop(failure.send_replace(format!("the NATS server reports: {error}"))),
                _ => {}
            }
            std::future::ready(())
        });
        let mut outcome = Box::pin(options.clone().connect(&self.addresses)).await;
        // A server with `handshake_first` sends its greeting only after the TLS handshake.
        if self.side == Side::Source && outcome.as_ref().is_err_and(|error| rejection(error).is_none()) {
            match Box::pin(options.tls_first().connect(&self.addresses)).await {
                Err(error) if !is_about_certificate(&error) && !is_about_login(&error) => {}
                second => outcome = second,
            }
        }
        outcome.map_err(|error| anyhow!(rejection(&error).unwrap_or_else(|| error.to_string())))
    }

    fn login(&self) -> Result<ConnectOptions> {
        if let Some(creds) = &self.creds {
            return ConnectOptions::with_credentials(creds.text()).context("--source-creds is not a credentials file");
        }
        // Each connection reads a token's file again.
        let credentials = self.credentials.clone();
        Ok(ConnectOptions::with_auth_callback(move |_nonce| {
            let mut auth = Auth::new();
            let login = credentials.login().map_err(AuthError::new).map(|login| {
                match login {
                    Some((name, token)) if name.is_empty() => auth.token = Some(token.text().to_owned()),
                    Some((name, password)) => {
                        auth.username = Some(name);
                        auth.password = Some(password.text().to_owned());
                    }
                    None => {}
                }
                auth
            });
            std::future::ready(login)
        }))
    }
}

/// Explains an error that shows that the server was reached.
fn rejection(error: &ConnectError) -> Option<String> {
    if is_about_login(error) {
        return Some("the NATS server reports: Authorization Violation".to_owned());
    }
    let needs_tls = error.kind() == ConnectErrorKind::Tls || is_about_certificate(error);
    needs_tls.then(|| format!("{error}. TLS needs --source-ca for the source, and --ca for Flotilla"))
}

fn is_about_login(error: &ConnectError) -> bool {
    error.kind() == ConnectErrorKind::AuthorizationViolation
}

/// The crate reports a rejected certificate as an I/O error.
fn is_about_certificate(error: &ConnectError) -> bool {
    error.to_string().contains("certificate")
}

/// The line INFO, which a server sends before it gets a password.
async fn greeting(address: &str) -> std::io::Result<String> {
    let mut line = String::new();
    BufReader::new(TcpNet.connect(address).await?.take(GREETING_BYTES_MAX)).read_line(&mut line).await?;
    Ok(line)
}
