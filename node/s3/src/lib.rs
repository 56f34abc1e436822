//! Stores the archive in an S3 bucket, and fetches the keys of OAuth issuers. No other crate uses `object_store`.
//!
//! Invariant: requests go only to the addresses that the settings name. The environment is consulted only if
//! `archive.role` is set.
#![forbid(unsafe_code)]

mod answers;
mod bucket;
mod credentials;
mod failure;
mod issuers;
#[cfg(test)]
mod tests;
mod transport;

use std::sync::Arc;

use node_base::config::{ArchiveConfig, ArchivePlace};
use node_base::platform::{DirectoryStore, ObjectError, ObjectStore, TcpNet};

use bucket::BucketStore;
pub use issuers::HttpIssuerClient;

/// Opens the directory or the bucket of `config`. Reads the credentials, and sends nothing yet.
///
/// # Errors
/// A setting is missing or cannot work.
pub fn open(config: &ArchiveConfig) -> Result<Arc<dyn ObjectStore>, ObjectError> {
    if let Some((key, problem)) = config.problems().first() {
        return Err(ObjectError::Failed(format!("{key}: {problem}")));
    }
    match &config.to {
        None => Err(ObjectError::Failed("no archive location is configured: set archive.to".to_owned())),
        Some(ArchivePlace::Directory(path)) => Ok(Arc::new(DirectoryStore::new(path))),
        Some(ArchivePlace::Bucket { bucket, prefix }) => {
            let login = credentials::login(config, |name| std::env::var(name).ok())?;
            Ok(Arc::new(BucketStore::new(bucket, prefix, config, login, Arc::new(TcpNet))?))
        }
    }
}
