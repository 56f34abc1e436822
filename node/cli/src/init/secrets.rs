//! Generates the secrets of a new cluster, and writes them to files.
//! Invariants: no file is overwritten, and a file with a secret is never readable by other users.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, ensure};
use model::controller::security::check_user_name;
use node_core::access::{generate_authority, passwords};
use node_core::config::{InitialCredentials, Secret};
use node_core::seams::{Clock, SystemClock};
use tempfile::NamedTempFile;

pub(super) const CA_FILE: &str = "ca.pem";
pub(super) const PASSWORD_FILE: &str = "admin.password";

pub(super) struct ClusterSecrets {
    cluster_secret: String,
    initial_credentials: Secret,
    ca_certificate: String,
    password: String,
}

impl ClusterSecrets {
    pub async fn generate(admin_user: &str) -> anyhow::Result<Self> {
        check_user_name(admin_user)?;
        let password = passwords::generate();
        let keys = passwords::keys_of(&password).await?;
        let authority = generate_authority(SystemClock::new().wall_ms())?;
        let credentials = InitialCredentials { authority, user: admin_user.to_owned(), password: keys };

        Ok(Self {
            cluster_secret: passwords::generate(),
            initial_credentials: credentials.encode()?,
            ca_certificate: credentials.authority.certificate,
            password,
        })
    }

    /// The security settings of a node, as TOML. A node that only joins the cluster gets no initial credentials.
    pub fn settings(&self, is_initial_node: bool) -> String {
        let common = format!("secure = true\ncluster.secret = \"{}\"\n", self.cluster_secret);
        if !is_initial_node {
            return common;
        }
        format!(
            "{common}# Delete cluster.initial_credentials (the first CA and administrator) once the cluster has \
             formed.\ncluster.initial_credentials = \"{}\"\n",
            self.initial_credentials.text()
        )
    }

    /// The files with which the administrator connects.
    pub fn client_files(&self) -> Vec<NewFile> {
        vec![
            NewFile { name: CA_FILE.to_owned(), text: self.ca_certificate.clone(), mode: 0o644 },
            NewFile::private(PASSWORD_FILE, format!("{}\n", self.password)),
        ]
    }
}

pub(super) struct NewFile {
    name: String,
    text: String,
    mode: u32,
}

impl NewFile {
    pub fn private(name: &str, text: String) -> Self {
        Self { name: name.to_owned(), text, mode: 0o600 }
    }

    /// The file gets its name only when it is complete, because a truncated configuration can still be valid.
    fn create_in(&self, directory: &Path) -> io::Result<()> {
        let mut file = NamedTempFile::new_in(directory)?;
        file.write_all(self.text.as_bytes())?;
        file.as_file().set_permissions(Permissions::from_mode(self.mode))?;
        file.as_file().sync_all()?;
        file.persist_noclobber(directory.join(&self.name))?;
        Ok(())
    }
}

/// Creates `files` in their order. After an error, removes the files that it has created.
pub(super) fn create_all(directory: &Path, files: &[NewFile]) -> anyhow::Result<()> {
    for file in files {
        let path = directory.join(&file.name);
        let is_free = path.symlink_metadata().is_err();
        ensure!(is_free, "{} already exists, so nothing was written: choose another directory", path.display());
    }

    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created.with_context(|| format!("cannot create {}", directory.display()))?;
    for (position, file) in files.iter().enumerate() {
        if let Err(error) = file.create_in(directory) {
            for earlier in &files[..position] {
                drop(fs::remove_file(directory.join(&earlier.name)));
            }
            return Err(error).with_context(|| format!("cannot write {}", directory.join(&file.name).display()));
        }
    }
    Ok(File::open(directory)?.sync_all()?)
}
