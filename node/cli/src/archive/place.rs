//! The place that `ls`, `verify` and `fetch` read, from their flags and a node's configuration.
//! Invariant: no error repeats the place or the endpoint before they are known to hold no password.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{anyhow, bail};
use clap::Args;
use node_archive::{Archive, ArchiveKey, ChoiceError, FormatError, Listing, RetryingStore};
use node_base::config::load::{Sources, load};
use node_base::config::{ArchiveConfig, ArchivePlace};
use node_base::platform::ObjectError;
use node_tools::{check, output, terminal};

use crate::server;

/// The settings that a store's errors name, each with what stands for it here.
const FLAGS: [(&str, &str); 6] = [
    ("archive.to", "the archive location"),
    ("archive.endpoint", "--endpoint"),
    ("archive.region", "--region"),
    ("archive.credentials_file", "--credentials-file"),
    ("archive.role", "--role"),
    ("archive.ca", "--ca"),
];

#[derive(Debug, Args)]
pub struct Place {
    // Text, since clap repeats a value that it rejects.
    /// Archive location: a directory, or s3://bucket/prefix
    #[arg(value_name = "LOCATION")]
    place: String,
    /// Read the key and S3 options from the archive.* settings in this node configuration file
    #[arg(long, short = 'c', value_name = "FILE")]
    config: Option<PathBuf>,
    /// File that contains the archive's encryption key
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// URL of the S3 server [default: AWS]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// Region of the bucket
    #[arg(long)]
    region: Option<String>,
    /// File that contains the S3 access key, in the format of ~/.aws/credentials
    #[arg(long, value_name = "FILE", conflicts_with = "role")]
    credentials_file: Option<PathBuf>,
    /// Get S3 credentials from the cloud role of this machine
    #[arg(long)]
    role: bool,
    /// Trust the CA in this PEM file for the S3 server
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Cluster id, needed if the location contains archives of several clusters
    // One random id in 64 begins with a hyphen.
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    cluster: Option<String>,
}

impl Place {
    pub async fn open(&self) -> anyhow::Result<(Archive, Listing)> {
        let config = self.settings()?;
        let store = node_s3::open(&config).map_err(in_flags)?;
        let key = config.key_file.as_deref().map(ArchiveKey::read).transpose()?;
        let archive = Archive::new(Arc::new(RetryingStore::new(store, outage_warner())), key);

        let _listing = terminal::spinner("listing")?;
        match archive.find(self.cluster.as_deref()).await {
            Ok(listing) => Ok((archive, listing)),
            Err(FormatError::Choice(empty @ ChoiceError::Empty)) => {
                bail!(
                    "{empty}: specify the exact location in the nodes' archive.to setting, not a parent or a \
                     subdirectory; if the archive is on a disk, check that the disk is mounted"
                )
            }
            Err(error) => Err(in_flags(error)),
        }
    }

    /// The flags, and the file's values where none is given.
    fn settings(&self) -> anyhow::Result<ArchiveConfig> {
        let place: ArchivePlace = self.place.parse().map_err(in_flags)?;
        let mut file = ArchiveConfig::default();
        if let Some(path) = &self.config {
            let sources =
                Sources { file: Some(check::read(path)?), variables: server::variables()?, ..Sources::default() };
            file = load(&sources)?.settings.archive;
        }
        // The directory may be a copy of the file's bucket.
        if matches!(place, ArchivePlace::Directory(_)) {
            file.endpoint = None;
        }
        if self.role || self.credentials_file.is_some() {
            file.role = self.role;
            file.credentials_file.clone_from(&self.credentials_file);
        }

        Ok(ArchiveConfig {
            to: Some(place),
            endpoint: self.endpoint.clone().or(file.endpoint),
            region: self.region.clone().or(file.region),
            credentials_file: file.credentials_file,
            role: file.role,
            ca: self.ca.clone().or(file.ca),
            key_file: self.key_file.clone().or(file.key_file),
            ..ArchiveConfig::default()
        })
    }
}

/// Warns once for each outage of the store.
fn outage_warner() -> impl Fn(Option<&ObjectError>) + Send + Sync {
    let is_failing = AtomicBool::new(false);
    move |error: Option<&ObjectError>| {
        let was_failing = is_failing.swap(error.is_some(), Ordering::Relaxed);
        if !was_failing && let Some(error) = error {
            output::warn(format!("retrying a failed request: {}", in_flags(error)));
        }
    }
}

/// Rewords an error that names a node's settings for someone who may have no node left.
pub fn in_flags(error: impl std::fmt::Display) -> anyhow::Error {
    let reworded = |word: &str| {
        let named = FLAGS.iter().find(|(key, _)| *key == word.trim_end_matches([' ', ',', ';', ':']));
        named.map_or_else(|| word.to_owned(), |(key, flag)| word.replace(key, flag))
    };
    anyhow!(error.to_string().split_inclusive(' ').map(reworded).collect::<String>())
}
