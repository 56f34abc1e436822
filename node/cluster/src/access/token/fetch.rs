//! Reads the key set of an issuer: from a file, from a configured URL, or by OpenID Connect Discovery.
//! Invariant: the token in `bearer_file` goes only to the configured URL, never to a URL that a response names.
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use model::limits::KEY_SET_BYTES_MAX;
use node_base::config::Issuer;
use node_base::config::oauth::{URL_RULE, is_safe_url};
use node_base::platform::issuers::{IssuerClient, IssuerRequest};
use serde_json::Value;

pub(super) async fn fetch_key_set(client: &dyn IssuerClient, issuer: &Issuer) -> io::Result<Vec<u8>> {
    let ca = issuer.ca.as_deref();
    if let Some(url) = issuer.keys_url() {
        // Kubernetes replaces the file before its token expires.
        let bearer = issuer.bearer_file.as_deref().map(read_file).transpose()?;
        let bearer = bearer.map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned());
        return get(client, IssuerRequest { url, ca, bearer: bearer.as_deref() }).await;
    }
    if let Some(path) = &issuer.keys {
        return read_file(Path::new(path));
    }

    let url = format!("{}/.well-known/openid-configuration", issuer.url.trim_end_matches('/'));
    let document = get(client, IssuerRequest { url: &url, ca, bearer: None }).await?;
    let url = discovered_url(&issuer.url, &document)?;
    get(client, IssuerRequest { url: &url, ca, bearer: None }).await
}

async fn get(client: &dyn IssuerClient, request: IssuerRequest<'_>) -> io::Result<Vec<u8>> {
    if !is_safe_url(request.url) {
        return Err(io::Error::other(format!("the address of the keys {URL_RULE}")));
    }
    client.get(request).await
}

pub(super) fn discovered_url(issuer: &str, document: &[u8]) -> io::Result<String> {
    let document: Value = serde_json::from_slice(document).unwrap_or_default();
    if document["issuer"].as_str() != Some(issuer) {
        return Err(io::Error::other("the discovery document does not name exactly the configured issuer"));
    }
    // A remote issuer must not direct the node to an unencrypted service on the node's own machine.
    match document["jwks_uri"].as_str() {
        Some(url) if url.starts_with("https://") || issuer.starts_with("http://") => Ok(url.to_owned()),
        _ => Err(io::Error::other("the discovery document has no https:// URL in jwks_uri")),
    }
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(KEY_SET_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    match read {
        Ok(count) if count <= KEY_SET_BYTES_MAX => Ok(bytes),
        Ok(_) => Err(io::Error::other(format!("{} is larger than {KEY_SET_BYTES_MAX} bytes", path.display()))),
        Err(error) => Err(io::Error::other(format!("cannot read {}: {error}", path.display()))),
    }
}
