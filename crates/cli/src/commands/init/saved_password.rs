//! Keeps generated passwords on the user's computer, where they outlive the namespace and the cluster.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_api::RepositorySpec;
use holdfast_core::jobs::short_hash;

use super::{secrets, storage_url};

#[cfg(test)]
use super::recovery_tests::data_dir;
#[cfg(not(test))]
use dirs::data_dir;

/// The file for a location. Later versions must find it, and so must a new cluster, so the name depends on neither.
fn path(spec: &RepositorySpec, namespace: &str) -> Option<PathBuf> {
    let storage = spec.backend.storage();
    let url = storage_url(storage);
    let details = storage.address_details().unwrap_or_default();
    let scope = storage.pvc_name().map_or("", |_| namespace);
    let location = [url.trim_end_matches('/'), details, scope].join(" ");

    let words = location.split(|c: char| !c.is_ascii_alphanumeric());
    let name = words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join("-");
    Some(data_dir()?.join(format!(
        "holdfast/passwords/{name:.150}-{}",
        short_hash(&location)
    )))
}

pub fn read(spec: &RepositorySpec, namespace: &str) -> Option<Vec<u8>> {
    secrets::read_password(&path(spec, namespace)?, false).ok()
}

/// Returns the file that now has the password. If the location's file has another one, that is a second file.
pub fn save(spec: &RepositorySpec, namespace: &str, password: &[u8]) -> Result<PathBuf> {
    let mut path = path(spec, namespace).context("there is no home directory")?;
    let mut saved = create(&path, password);
    if saved.is_err() && path.exists() {
        path.add_extension(short_hash(&String::from_utf8_lossy(password)));
        saved = create(&path, password);
    }
    saved.with_context(|| path.display().to_string())?;
    Ok(path)
}

/// A temporary file has mode 0600, and an interruption leaves no partial password at `path`.
fn create(path: &Path, password: &[u8]) -> io::Result<()> {
    if std::fs::read(path).is_ok_and(|saved| saved == password) {
        return Ok(());
    }
    let directory = path.with_file_name("");
    std::fs::create_dir_all(&directory)?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(password)?;
    file.as_file().sync_all()?;
    Ok(file.persist_noclobber(path).map(drop)?)
}
