//! Gets JSON from an HTTP port of the source. Invariant: no error quotes a response, which can contain secrets.

use anyhow::{Context, anyhow, bail};
use http_body_util::{BodyExt, Limited};
use hyper::header::{CONNECTION, HOST};
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use serde_json::Value;

use crate::client::Credentials;

const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// Uses only the TLS settings of `credentials`. Returns `None` if the server denies access.
pub async fn json(address: &str, credentials: &Credentials, request: Builder) -> anyhow::Result<Option<Value>> {
    let request = request.header(HOST, address).header(CONNECTION, "close").body(String::new())?;
    let stream = credentials.dial(address).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The task ends when the response is read or dropped.
    tokio::spawn(connection);

    let response = sender.send_request(request).await?;
    match response.status().as_u16() {
        200 => {}
        401 | 403 => return Ok(None),
        status => bail!("HTTP status {status}"),
    }
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
    let body = body.map_err(|error| anyhow!("the response is incomplete: {error}"))?;
    serde_json::from_slice(&body.to_bytes()).map(Some).context("the response is not JSON")
}
