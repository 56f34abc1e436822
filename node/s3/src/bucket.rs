//! The four requests of a store, against a bucket. An upload is one request with a signed body, which every S3 takes.
//! Invariant: an object is missing only if the store says `NoSuchKey`. A wrong bucket or endpoint also answers 404.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use node_base::config::ArchiveConfig;
use node_base::platform::{Net, ObjectError, ObjectFuture, ObjectStore, StoredObject};
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::signer::Url;
use object_store::{BackoffConfig, ObjectMeta, ObjectStoreExt, PutPayload, PutResult, RetryConfig};

use crate::answers::is_plain;
use crate::failure::Failure;
use crate::transport::Transport;

/// Bridges a lost connection or a busy moment. `RetryingStore` in `node_archive` bridges an outage.
/// The first retry is quick, because the later requests of a transfer wait for it.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig { init_backoff: Duration::from_millis(50), max_backoff: Duration::from_secs(2), base: 6.0 },
    max_retries: 4,
    retry_timeout: Duration::from_secs(45),
};
/// The transport observes the progress of an upload in steps of this size.
const CHUNK_BYTES: usize = 128 << 10;
const DEFAULT_REGION: &str = "us-east-1";
/// Beyond the end of any object. MinIO ignores a range whose end does not fit a signed number.
const RANGE_END_MAX: u64 = 1 << 48;

pub struct BucketStore {
    /// Sends the checksum header that Object Lock requires. The value is the hash that the signature needs anyway.
    client: AmazonS3,
    /// Uploads to a server that rejects the checksum header or does not need it.
    without_checksum: AmazonS3,
    sends_checksum: AtomicBool,
    bucket: String,
    /// Empty, or ends with `/`.
    prefix: String,
}

impl BucketStore {
    pub fn new(
        bucket: &str,
        prefix: &str,
        config: &ArchiveConfig,
        login: AmazonS3Builder,
        net: Arc<dyn Net>,
    ) -> Result<Self, ObjectError> {
        let region = config.region.as_deref().unwrap_or(DEFAULT_REGION);
        // Both become part of a host's name.
        for (name, what) in [(bucket, "the bucket of archive.to"), (region, "archive.region")] {
            if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
                return Err(ObjectError::Failed(format!("{what} may contain only letters, digits, `.`, `-` and `_`")));
            }
        }
        if !is_plain(prefix) {
            let words = "the prefix of archive.to may contain only letters, digits, `/`, `.`, `-`, `_` and `=`";
            return Err(ObjectError::Failed(words.to_owned()));
        }

        // Amazon's certificates cover no name with dots, and a host in small letters would be another bucket.
        let is_host = bucket.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        let builder = match config.endpoint.as_deref().map(Url::parse) {
            Some(Ok(url)) if url.fragment().is_none() => login.with_endpoint(url.as_str()),
            Some(_) => {
                return Err(ObjectError::Failed("archive.endpoint must be a URL such as https://HOST:PORT".to_owned()));
            }
            None => login.with_virtual_hosted_style_request(is_host),
        };
        let builder = builder.with_bucket_name(bucket).with_region(region).with_retry(RETRY);
        let builder =
            builder.with_disable_bulk_delete(true).with_http_connector(Transport::new(net, config.ca.clone()));
        let build = |builder: AmazonS3Builder| builder.build().map_err(|error| ObjectError::Failed(error.to_string()));
        let client = build(builder.clone().with_checksum_algorithm(Checksum::SHA256))?;
        Ok(Self {
            without_checksum: build(builder.with_credentials(client.credentials().clone()))?,
            client,
            sends_checksum: AtomicBool::new(true),
            bucket: bucket.to_owned(),
            prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
        })
    }

    fn path(&self, name: &str) -> Result<Path, ObjectError> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| ObjectError::Failed(error.to_string()))
    }

    async fn credential(&self) -> Result<Arc<AwsCredential>, ObjectError> {
        self.client.credentials().get_credential().await.map_err(|error| {
            let failure = Failure::of(&error);
            let advice = "check that this machine or pod has a role, and can read its token file";
            failure.error(format!("archive.role provided no credentials: {}; {advice}", failure.cause))
        })
    }

    /// Gets a role's credentials first, so that the store is not blamed if there are none.
    async fn send<T>(
        &self,
        verb: &str,
        name: &str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, ObjectError> {
        let credential = self.credential().await?;
        let mut failure = match request.await {
            Ok(response) => return Ok(response),
            Err(error) => Failure::of(&error),
        };
        // The credentials may have been rotated while the request was in flight.
        failure.is_temporary |= self.credential().await? != credential;
        Err(failure.error(format!("cannot {verb} s3://{}/{}{name}: {failure}", self.bucket, self.prefix)))
    }

    async fn upload(&self, path: Path, bytes: Bytes) -> object_store::Result<()> {
        let put = |has_checksum: bool| {
            let client = if has_checksum { &self.client } else { &self.without_checksum };
            put_aside(client.clone(), path.clone(), bytes.clone())
        };
        let has_checksum = self.sends_checksum.load(Ordering::Relaxed);
        let needs_checksum = match put(has_checksum).await {
            // Object Lock requires versioning. Elsewhere, the header only makes the server hash the body a second time.
            Ok(stored) => has_checksum && stored.version.is_some(),
            Err(error) if may_concern_checksum(&error) => {
                put(!has_checksum).await?;
                !has_checksum
            }
            Err(error) => return Err(error),
        };
        self.sends_checksum.store(needs_checksum, Ordering::Relaxed);
        Ok(())
    }

    fn stored(&self, object: &ObjectMeta) -> Option<StoredObject> {
        let name = object.location.as_ref().strip_prefix(&self.prefix)?.to_owned();
        Some(StoredObject { name, bytes: object.size, written_ms: object.last_modified.timestamp_millis() })
    }
}

impl ObjectStore for BucketStore {
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, ()> {
        Box::pin(async move {
            let path = self.path(name)?;
            self.send("write", name, self.upload(path, bytes)).await
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        Box::pin(async move {
            let path = self.path(name)?;
            let request = async {
                match self.client.get_range(&path, range.start..range.end.min(RANGE_END_MAX)).await {
                    Err(error) if has_code(&error, "InvalidRange") => Ok(Some(Bytes::new())),
                    Err(error) if has_code(&error, "NoSuchKey") => Ok(None),
                    read => read.map(Some),
                }
            };
            self.send("read", name, request).await?.ok_or_else(|| ObjectError::Missing(name.to_owned()))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<StoredObject>> {
        Box::pin(async move {
            let start = format!("{}{prefix}", self.prefix);
            let start = if start.is_empty() { None } else { Some(start.as_str()) };
            let mut options = PaginatedListOptions::default();
            let mut tokens = BTreeSet::new();
            let mut objects = Vec::new();
            loop {
                let page = self.send("list", prefix, self.client.list_paginated(start, options.clone())).await?;
                objects.extend(page.result.objects.iter().filter_map(|object| self.stored(object)));

                let Some(token) = page.page_token.filter(|token| !token.is_empty()) else { return Ok(objects) };
                if !tokens.insert(token.clone()) {
                    let message = "the S3 server repeats a page of a listing; use a server that supports ListObjectsV2";
                    return Err(ObjectError::Failed(message.to_owned()));
                }
                options.page_token = Some(token);
            }
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        Box::pin(async move {
            let path = self.path(name)?;
            let request = async {
                match self.client.delete(&path).await {
                    Err(error) if has_code(&error, "NoSuchKey") => Ok(()),
                    deleted => deleted,
                }
            };
            self.send("delete", name, request).await
        })
    }
}

/// S3 has no single error code for an unsupported or missing header.
fn may_concern_checksum(error: &object_store::Error) -> bool {
    let failure = Failure::of(error);
    matches!(failure.status, Some(400 | 501)) && !failure.is_temporary
}

fn has_code(error: &object_store::Error, code: &str) -> bool {
    Failure::of(error).code.as_deref() == Some(code)
}

/// An upload hashes its whole body before it first waits. That step runs on another thread, not on one that serves
/// clients. The rest stays with the caller, who can drop it.
#[allow(clippy::disallowed_methods, reason = "this is platform code, which the simulation does not link")]
async fn put_aside(client: AmazonS3, path: Path, bytes: Bytes) -> object_store::Result<PutResult> {
    let payload: PutPayload = bytes.chunks(CHUNK_BYTES).map(|chunk| bytes.slice_ref(chunk)).collect();
    let mut upload = async move { client.put(&path, payload).await }.boxed();
    let begun = tokio::task::spawn_blocking(move || match (&mut upload).now_or_never() {
        Some(result) => std::future::ready(result).boxed(),
        None => upload,
    });
    begun.await?.await
}
