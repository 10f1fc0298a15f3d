//! The config files and caches of a session's connections.

use super::{Access, Session, home_unwritable};
use crate::EngineError;
use crate::kopia::{OPEN_CONTEXT, layout};
use holdfast_protocol::work::Throttle;
use serde_json::{Map, Value};
use std::path::{Path, PathBuf};
use std::{fs, io};
use tempfile::TempDir;

impl Session {
    /// Makes the first command write this config file, in place of a `repository connect --readonly`.
    pub(in crate::kopia) fn connect_on_demand(&mut self, config: Value) {
        *self.pending_config.get_mut() = Some(config);
    }

    /// Writes the pending config file, if there is one. After a failure, it stays pending.
    pub(super) fn ensure_connected(&self) -> Result<(), EngineError> {
        let mut pending = self.pending_config.lock();
        let Some(config) = &*pending else {
            return Ok(());
        };

        // kopia would write into the empty mount point of a lost volume.
        self.at.directory().map_or(Ok(()), layout::require_repository)?;
        write_config(&self.config_path(Access::ReadOnly), config)
            .map_err(|cause| home_unwritable(OPEN_CONTEXT, cause))?;

        *pending = None;
        Ok(())
    }

    pub(super) fn config_path(&self, access: Access) -> PathBuf {
        self.home.path().join(access.config())
    }

    /// The connection's config file with the bandwidth limits. Short commands run without them, because kopia
    /// reserves 20 MB to read the format blob, so that under a low limit every process waits for many seconds.
    pub(in crate::kopia) fn throttled_config(
        &self,
        context: &str,
        access: Access,
    ) -> Result<PathBuf, EngineError> {
        self.ensure_connected()?;
        let original = self.config_path(access);
        if self.throttle == Throttle::default() {
            return Ok(original);
        }

        let throttled = self.home.path().join(format!("throttled-{}", access.config()));
        copy_config(context, &original, &throttled, |config| {
            let limits = serde_json::json!({
                "maxUploadSpeedBytesPerSecond": self.throttle.upload,
                "maxDownloadSpeedBytesPerSecond": self.throttle.download,
            });
            config.insert("throttlingLimits".to_owned(), limits);
        })?;
        Ok(throttled)
    }

    /// Creates a connection without a kopia process, by editing a copy of the read-only connection's config file.
    pub(in crate::kopia) fn derive_connection(
        &self,
        context: &str,
        access: Access,
        edit: impl FnOnce(&mut Map<String, Value>),
    ) -> Result<(), EngineError> {
        self.ensure_connected()?;
        let from = self.config_path(Access::ReadOnly);
        let to = self.config_path(access);
        copy_config(context, &from, &to, edit)
    }

    /// Creates the read-only connection from the writable one that `repository create` leaves.
    pub(in crate::kopia) fn derive_read_only(&self, context: &str) -> Result<(), EngineError> {
        let from = self.config_path(Access::ReadWrite);
        let to = self.config_path(Access::ReadOnly);
        copy_config(context, &from, &to, |config| {
            config.insert("readonly".to_owned(), true.into());
        })
    }

    /// A [`super::Call::cache`] with which kopia reads every chunk from the storage. It shares only the index blobs, which kopia still
    /// lists. Otherwise each lost pack would cost a download of the whole index.
    pub(in crate::kopia) fn empty_cache(&self, context: &str) -> Result<TempDir, EngineError> {
        let create = || {
            let indexes = self.cache.join("indexes");
            fs::create_dir_all(&indexes)?;
            let empty = tempfile::tempdir_in(self.home.path())?;
            std::os::unix::fs::symlink(indexes, empty.path().join("indexes"))?;
            Ok(empty)
        };
        create().map_err(|cause| home_unwritable(context, cause))
    }

    pub(in crate::kopia) fn connected(&self, access: Access) -> bool {
        self.config_path(access).exists()
    }
}

pub(super) fn copy_config(
    context: &str,
    from: &Path,
    to: &Path,
    edit: impl FnOnce(&mut Map<String, Value>),
) -> Result<(), EngineError> {
    write_edited_config(from, to, edit).map_err(|cause| home_unwritable(context, cause))
}

fn write_edited_config(from: &Path, to: &Path, edit: impl FnOnce(&mut Map<String, Value>)) -> io::Result<()> {
    let mut config: Map<String, Value> = serde_json::from_slice(&fs::read(from)?)?;
    edit(&mut config);
    write_config(to, &config.into())
}

/// Writes a file that only the owner can read. A kopia process of another thread may be reading it, so it is replaced in
/// one step.
fn write_config(to: &Path, config: &Value) -> io::Result<()> {
    let new = tempfile::NamedTempFile::new_in(to.parent().unwrap_or(to))?;
    fs::write(new.path(), serde_json::to_vec(config)?)?;
    new.persist(to).map(drop).map_err(io::Error::from)
}
