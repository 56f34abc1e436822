//! Writes generated configurations and secrets.
//! Invariants: no file is overwritten, and a file with a secret is never readable by other users.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, ensure};
use tempfile::NamedTempFile;

pub struct NewFile {
    pub name: String,
    text: String,
    mode: u32,
}

impl NewFile {
    pub fn public(name: &str, text: String) -> Self {
        Self { name: name.to_owned(), text, mode: 0o644 }
    }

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
pub fn create_all(directory: &Path, files: &[NewFile]) -> anyhow::Result<()> {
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
