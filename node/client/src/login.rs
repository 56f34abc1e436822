//! Opens a connection to a broker: TLS, the versions that it offers, and the login.
//! Invariant: a password leaves this process only under TLS, unless the user has chosen PLAIN. An OAuth token is
//! sent with or without TLS, as it is to the admin port.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use node_base::config::{Secret, text};
use node_base::platform::{Net, Stream, TcpNet, tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use wire::kafka::messages::{self, ApiVersionsRequest, MetadataRequest, RequestBody};
use wire::kafka::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use wire::kafka::{ErrorCode, Str};
use wire::sasl::{Bearer, Hash, Plain, scram};

use crate::Error;

pub(crate) const CLIENT_ID: &str = "flotilla";
const NOT_KAFKA: &str =
    "no Kafka response was received. Check the port (9092 by default), and use --ca if the cluster requires TLS";
const NO_TLS: &str = "the port did not complete a TLS handshake: check that the node has a certificate";
const NO_LOGIN: &str = "the cluster requires authentication: use --user";
const RESPONSE_BYTES_MAX: u32 = 1 << 20;

/// Offered versions by API key.
pub type Versions = BTreeMap<i16, (i16, i16)>;

/// How a client shows who it is, and knows whom it has reached. The default is anonymous and plain.
#[derive(Clone, Default)]
pub struct Credentials {
    pub tls: Option<tls::Client>,
    /// A name and its password.
    pub user: Option<(String, Secret)>,
    /// By default PLAIN under TLS and SCRAM-SHA-256 without it.
    pub mechanism: Option<Mechanism>,
    /// A file with an OAuth token, which takes the place of the password.
    pub token_file: Option<PathBuf>,
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mechanism {
    Plain,
    #[value(name = "scram-sha-256")]
    ScramSha256,
    #[value(name = "scram-sha-512")]
    ScramSha512,
}

impl Mechanism {
    const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
        }
    }
}

impl Credentials {
    /// The name, which may be empty, and the password or token. Each call reads the token's file again, because the
    /// file is replaced before the token expires.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn login(&self) -> io::Result<Option<(String, Secret)>> {
        let Some(file) = &self.token_file else { return Ok(self.user.clone()) };
        let unreadable = |why: String| io::Error::other(format!("cannot read {}: {why}", file.display()));
        let bytes = std::fs::read(file).map_err(|error| unreadable(error.to_string()))?;
        let token = text::decode(&bytes).map_err(|error| unreadable(error.to_string()))?;
        let name = self.user.as_ref().map(|(name, _)| name.clone()).unwrap_or_default();
        Ok(Some((name, Secret::new(token.trim()))))
    }

    pub(crate) fn has_login(&self) -> bool {
        self.user.is_some() || self.token_file.is_some()
    }

    /// Connects to any port of a node.
    ///
    /// # Errors
    /// `InvalidData` if the certificate is rejected, or the connection's error.
    pub async fn dial(&self, address: &str) -> io::Result<Stream> {
        let plain = TcpNet.connect(address).await?;
        let Some(tls) = &self.tls else { return Ok(plain) };
        tls.connect(plain, address).await.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => io::Error::new(error.kind(), format!("TLS handshake failed: {error}")),
            _ => io::Error::other(NO_TLS),
        })
    }
}

/// A connection before its first request.
pub struct Opened {
    pub stream: Stream,
    pub versions: Versions,
    pub(crate) address: String,
}

impl Opened {
    /// # Errors
    /// The connection or the login fails.
    pub async fn new(address: &str, credentials: &Credentials) -> Result<Self, Error> {
        let failed = |cause| Error::Connect { address: address.to_owned(), cause };
        let stream = credentials.dial(address).await.map_err(failed)?;
        let mut opened = Self { stream, versions: Versions::new(), address: address.to_owned() };

        let offered = opened.call(0, &ApiVersionsRequest::default()).await;
        let offered = offered.map_err(|_| failed(io::Error::other(NOT_KAFKA)))?;
        Error::check(offered.error_code)?;
        opened.versions =
            offered.api_keys.iter().map(|api| (api.api_key, (api.min_version, api.max_version))).collect();

        let Some((name, password)) = &credentials.login().map_err(failed)? else { return Ok(opened) };
        if credentials.token_file.is_some() {
            opened.bearer(password).await?;
            return Ok(opened);
        }

        let usual = if credentials.tls.is_some() { Mechanism::Plain } else { Mechanism::ScramSha256 };
        let mechanism = credentials.mechanism.unwrap_or(usual);
        opened.handshake(mechanism.name()).await?;
        match mechanism {
            Mechanism::Plain => opened.plain(name, password).await?,
            Mechanism::ScramSha256 => opened.scram(Hash::Sha256, name, password).await?,
            Mechanism::ScramSha512 => opened.scram(Hash::Sha512, name, password).await?,
        }
        Ok(opened)
    }

    /// Finds out whether the broker serves this client. One that wants a login closes in order, without a word.
    ///
    /// # Errors
    /// `PermissionDenied` as the cause if it does not, or the connection's error.
    pub async fn check_welcome(&mut self) -> Result<(), Error> {
        match self.call(1, &MetadataRequest { topics: Some(Vec::new()), ..Default::default() }).await {
            Err(Error::Connect { address, cause }) if cause.kind() == io::ErrorKind::UnexpectedEof => {
                Err(Error::Connect { address, cause: io::Error::new(io::ErrorKind::PermissionDenied, NO_LOGIN) })
            }
            other => other.map(drop),
        }
    }

    /// PLAIN serves every user, also one with a password from RabbitMQ.
    async fn plain(&mut self, name: &str, password: &Secret) -> Result<(), Error> {
        let plain = Plain { identity: b"", name: name.as_bytes(), password: password.bytes() };
        self.authenticate(plain.write().into()).await.map(drop)
    }

    async fn bearer(&mut self, token: &Secret) -> Result<(), Error> {
        self.handshake("OAUTHBEARER").await?;
        let message = Bearer { token: token.text() }.write();
        let rejection = self.authenticate(message.into()).await?;
        if !rejection.is_empty() {
            self.authenticate(Bytes::from_static(Bearer::ACKNOWLEDGEMENT)).await?;
        }
        Ok(())
    }

    async fn scram(&mut self, hash: Hash, name: &str, password: &Secret) -> Result<(), Error> {
        let impostor = |why: String| Error::Code { code: ErrorCode::SaslAuthenticationFailed, message: Some(why) };
        let client = scram::Client::new(name, &format!("{:032x}", rand::random::<u128>()));
        let challenge = self.authenticate(client.message.clone().into()).await?;
        let answer = client.answer(hash, password.bytes(), &challenge);
        let answer = answer.map_err(|error| impostor(error.to_string()))?;

        if self.authenticate(answer.message.into()).await? != answer.expected {
            return Err(impostor("the server's SCRAM signature is invalid".to_owned()));
        }
        Ok(())
    }

    async fn handshake(&mut self, mechanism: &'static str) -> Result<(), Error> {
        if !self.versions.contains_key(&(SaslHandshakeRequest::API as i16)) {
            return Err(Error::Unsupported("logins"));
        }
        let request = SaslHandshakeRequest { mechanism: Str::from_static(mechanism), ..Default::default() };
        let answer = self.call(1, &request).await?;
        let offered = Vec::from_iter(answer.mechanisms.iter().map(Str::as_str)).join(", ");
        let hint = format!("cannot log in with {mechanism}, and the broker offers {offered}");
        Error::check_with(answer.error_code, (!offered.is_empty()).then_some(hint.as_str()))
    }

    async fn authenticate(&mut self, auth_bytes: Bytes) -> Result<Bytes, Error> {
        let response = self.call(1, &SaslAuthenticateRequest { auth_bytes, ..Default::default() }).await?;
        Error::check_with(response.error_code, response.error_message.as_ref().map(Str::as_str))?;
        Ok(response.auth_bytes)
    }

    async fn call<R: RequestBody>(&mut self, version: i16, request: &R) -> Result<R::Response, Error> {
        let request = messages::encode_request(version, 0, Some(CLIENT_ID), request)?;
        let response = self.exchange(&request).await;
        let response = response.map_err(|cause| Error::Connect { address: self.address.clone(), cause })?;
        Ok(messages::decode_response(version, response)?.1)
    }

    async fn exchange(&mut self, request: &[u8]) -> io::Result<Bytes> {
        self.stream.write_all(request).await?;
        self.stream.flush().await?;
        let length = self.stream.read_u32().await?;
        if length > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(NOT_KAFKA));
        }
        let mut response = vec![0; length as usize];
        self.stream.read_exact(&mut response).await?;
        Ok(response.into())
    }
}
