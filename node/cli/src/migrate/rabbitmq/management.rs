//! Reads RabbitMQ's management API. Invariants: every request is a GET, and no error quotes a response, because
//! definitions contain password hashes and URIs with passwords.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Request;
use hyper::header::AUTHORIZATION;
use serde_json::Value;

use crate::client::Credentials;
use crate::migrate::endpoint::Endpoint;
use crate::migrate::web;

const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Management {
    /// Holds no credentials, and does not end in `/api`.
    pub url: String,
    address: String,
    prefix: String,
    credentials: Credentials,
}

impl Management {
    /// Without `url`, the API is at its default port on the first host of the source.
    pub fn new(source: &Endpoint, url: Option<&str>) -> anyhow::Result<Self> {
        let credentials = source.credentials.clone();
        let (scheme, api_port, web_port) =
            if credentials.tls.is_some() { ("https", 15671, 443) } else { ("http", 15672, 80) };
        let (host, _) = source.addresses[0].rsplit_once(':').unwrap_or_default();
        let url = url.map_or_else(|| format!("{host}:{api_port}"), str::to_owned);
        ensure!(!url.contains(['@', '?', '#']), "--source-http must not contain credentials: use --source-user");

        let (given_scheme, rest) = url.split_once("://").unwrap_or((scheme, &url));
        ensure!(given_scheme == scheme, "--source-http must use https:// with amqps:// or --source-ca, else http://");
        let rest = rest.trim_end_matches('/').trim_end_matches("/api");
        let (host, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let address = crate::migrate::endpoint::with_port(host, web_port)?;
        Ok(Self { url: format!("{scheme}://{address}{prefix}"), address, prefix: prefix.to_owned(), credentials })
    }

    pub fn user(&self) -> &str {
        self.credentials.user.as_ref().map_or("guest", |(name, _)| name)
    }

    /// Gets `/api/PATH`. Returns `None` if the user may not read it.
    pub async fn try_get(&self, path: &str) -> anyhow::Result<Option<Value>> {
        let response = tokio::time::timeout(TIMEOUT, Box::pin(self.request(path))).await;
        let response = response.unwrap_or_else(|_| Err(anyhow!("no response within {TIMEOUT:?}")));
        response.with_context(|| format!("cannot read {}/api/{path} (--source-http sets this address)", self.url))
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.try_get(path).await?.with_context(|| {
            format!(
                "RabbitMQ denies the user {} access to /api/{path}: check --source-user and its password, and give \
                 the user the tag monitoring or administrator",
                self.user()
            )
        })
    }

    async fn request(&self, path: &str) -> anyhow::Result<Option<Value>> {
        let login = match &self.credentials.user {
            Some((name, password)) => format!("{name}:{}", password.text()),
            None => "guest:guest".to_owned(),
        };
        let request = Request::get(format!("{}/api/{path}", self.prefix))
            .header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(login)));
        web::json(&self.address, &self.credentials, request).await
    }
}
