//! The four requests of a store, against a bucket. An upload is one request with a signed body, which every S3 takes.
//! Invariant: an object is missing only if the store says `NoSuchKey`. A wrong bucket or endpoint also answers 404.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, TryStreamExt};
use node_core::config::ArchiveConfig;
use node_core::seams::{Net, ObjectError, ObjectFuture, ObjectStore, StoredObject};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::signer::Url;
use object_store::{BackoffConfig, ObjectMeta, ObjectStore as _, ObjectStoreExt, RetryConfig};

use crate::answers::is_plain;
use crate::failure::Failure;
use crate::transport::Transport;

/// Bridges a lost connection or a busy moment. The archiver has its own back-off for an outage.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig { init_backoff: Duration::from_millis(250), max_backoff: Duration::from_secs(2), base: 2.0 },
    max_retries: 4,
    retry_timeout: Duration::from_secs(45),
};
const DEFAULT_REGION: &str = "us-east-1";
/// Beyond the end of any object. MinIO ignores a range whose end does not fit a signed number.
const RANGE_END_MAX: u64 = 1 << 48;

pub struct BucketStore {
    client: AmazonS3,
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
        Ok(Self {
            client: builder.build().map_err(|error| ObjectError::Failed(error.to_string()))?,
            bucket: bucket.to_owned(),
            prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
        })
    }

    /// Returns the path of `name`. Gets a role's key first, so that the store is not blamed for the lack of one.
    async fn prepare(&self, name: &str) -> Result<Path, ObjectError> {
        if let Err(error) = self.client.credentials().get_credential().await {
            let cause = Failure::of(&error).cause;
            let advice = "check that this machine or pod has a role, and can read its token file";
            return Err(ObjectError::Failed(format!("archive.role provided no credentials: {cause}; {advice}")));
        }
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| ObjectError::Failed(error.to_string()))
    }

    fn failed(&self, verb: &str, name: &str, error: &object_store::Error) -> ObjectError {
        ObjectError::Failed(format!("cannot {verb} s3://{}/{}{name}: {}", self.bucket, self.prefix, Failure::of(error)))
    }

    fn stored(&self, object: &ObjectMeta) -> Option<StoredObject> {
        let name = object.location.as_ref().strip_prefix(&self.prefix)?.to_owned();
        Some(StoredObject { name, bytes: object.size, written_ms: object.last_modified.timestamp_millis() })
    }
}

impl ObjectStore for BucketStore {
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, ()> {
        Box::pin(async move {
            let path = self.prepare(name).await?;
            let client = self.client.clone();
            let upload = async move { client.put(&path, bytes.into()).await };
            begin_aside(upload).await.map(drop).map_err(|error| self.failed("write", name, &error))
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        Box::pin(async move {
            let path = self.prepare(name).await?;
            match self.client.get_range(&path, range.start..range.end.min(RANGE_END_MAX)).await {
                Ok(bytes) => Ok(bytes),
                Err(error) if has_code(&error, "InvalidRange") => Ok(Bytes::new()),
                Err(error) if has_code(&error, "NoSuchKey") => Err(ObjectError::Missing(name.to_owned())),
                Err(error) => Err(self.failed("read", name, &error)),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<StoredObject>> {
        Box::pin(async move {
            let mut listing = self.client.list(Some(&self.prepare(prefix).await?));
            let mut objects = Vec::new();
            while let Some(object) = listing.try_next().await.map_err(|error| self.failed("list", prefix, &error))? {
                objects.extend(self.stored(&object));
            }
            Ok(objects)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        Box::pin(async move {
            let path = self.prepare(name).await?;
            match self.client.delete(&path).await {
                Err(error) if !has_code(&error, "NoSuchKey") => Err(self.failed("delete", name, &error)),
                _ => Ok(()),
            }
        })
    }
}

fn has_code(error: &object_store::Error, code: &str) -> bool {
    Failure::of(error).code.as_deref() == Some(code)
}

/// An upload hashes its whole body before it first waits. That step runs on another thread, not on one that serves
/// clients. The rest stays with the caller, who can drop it.
#[allow(clippy::disallowed_methods, reason = "this is a seam, which the simulation does not link")]
async fn begin_aside<T: Send + 'static>(
    upload: impl Future<Output = object_store::Result<T>> + Send + 'static,
) -> object_store::Result<T> {
    let mut upload = upload.boxed();
    let begun = tokio::task::spawn_blocking(move || match (&mut upload).now_or_never() {
        Some(result) => std::future::ready(result).boxed(),
        None => upload,
    });
    begun.await?.await
}
