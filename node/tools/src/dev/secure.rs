//! The credentials of `flotilla dev --secure`, which are kept in the data directory.
//! Invariant: a data directory is used either always or never with `--secure`, because only a new cluster adopts them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde::Serialize;

use super::Options;
use crate::context;
use crate::credentials::{Command, Login};
use crate::init::{ADMIN_USER, DEV_CONFIG_FILE, DevCredentials, dev_credentials};

/// What the administrator connects with. Its JSON form is part of the `ready` event.
#[derive(Clone, Debug, Serialize)]
pub struct CredentialFiles {
    pub user: &'static str,
    pub password_file: PathBuf,
    pub ca: PathBuf,
    /// The value for `FLOTILLA_CONTEXTS`.
    pub contexts: PathBuf,
    /// The security settings of the nodes.
    #[serde(skip)]
    pub config: PathBuf,
}

/// Generates the credentials, or finds those of an earlier run. Returns `None` without `--secure`.
pub async fn prepare(options: &Options, home: &Path) -> anyhow::Result<Option<CredentialFiles>> {
    let directory = home.join("credentials");
    let was_secure = directory.join(DEV_CONFIG_FILE).exists();
    if !options.setup.secure {
        ensure!(!was_secure, "{} contains a secure cluster: add --secure, or choose another --data", home.display());
        return Ok(None);
    }
    let has_data = (1..=options.nodes()).any(|id| home.join(format!("node-{id}")).exists());
    ensure!(
        was_secure || !has_data,
        "{} contains a cluster that was created without --secure: choose another --data, or use --ephemeral",
        home.display()
    );

    let DevCredentials { config, ca, password_file } = dev_credentials(&directory).await?;
    let login = Login::with_files(ADMIN_USER, password_file.clone(), ca.clone());
    // Only the live view's load needs the password, so the cluster starts even if the user has deleted that file.
    drop(login.take_effect(Command::default()));

    // The ports may differ from those of the last run.
    let addresses = |first: u16| {
        let address = |index: u16| SocketAddr::new(options.setup.local_ip(), first + index).to_string();
        (0..options.nodes()).map(address).collect::<Vec<_>>().join(",")
    };
    let text = context::file_with_one("dev", addresses(options.kafka_port), addresses(options.admin_port), login)?;
    let contexts = directory.join("contexts.toml");
    std::fs::write(&contexts, text).with_context(|| format!("cannot write {}", contexts.display()))?;
    Ok(Some(CredentialFiles { user: ADMIN_USER, password_file, ca, contexts, config }))
}
