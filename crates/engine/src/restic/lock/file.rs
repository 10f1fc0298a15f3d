//! Reads and writes restic's lock files: encrypted JSON, named after the SHA-256 hash of the stored bytes.

use crate::restic::cipher::Cipher;
use crate::restic::storage::{Storage, retry};
use jiff::Timestamp;
use rustic_core::repofile::MasterKey;
use rustic_core::{Id, RusticResult};
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::fmt;

const MOVER_USERNAME: &str = "holdfast-mover";
/// The first byte of a zstd-compressed file. Any other file is plain JSON.
const COMPRESSED: u8 = 2;
const MAX_JSON_BYTES: usize = 64 * 1024;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LockFile {
    pub(super) time: Timestamp,
    pub(super) exclusive: bool,
    pub(super) hostname: String,
    pub(super) username: String,
    pub(super) pid: u32,
}

impl LockFile {
    /// A lock of this process, as of now.
    pub(super) fn new(exclusive: bool) -> Self {
        Self {
            time: Timestamp::now(),
            exclusive,
            // The pod's name, which restic shows to a user who is locked out.
            hostname: std::env::var("HOSTNAME").unwrap_or_default(),
            username: MOVER_USERNAME.to_owned(),
            pid: std::process::id(),
        }
    }

    pub(super) fn is_from_mover(&self) -> bool {
        self.username == MOVER_USERNAME
    }
}

impl fmt::Display for LockFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "PID {} on {:?}, last refreshed at {:.0}",
            self.pid, self.hostname, self.time
        )
    }
}

/// The `locks` directory of a repository. Every request waits through an outage.
#[derive(Clone)]
pub(in crate::restic) struct LockFiles {
    storage: Storage,
    cipher: Cipher,
}

impl LockFiles {
    pub(in crate::restic) fn new(storage: Storage, key: MasterKey) -> Self {
        Self {
            storage,
            cipher: Cipher::new(key),
        }
    }

    pub(super) fn list(&self) -> RusticResult<Vec<(Id, Timestamp)>> {
        retry(|| self.storage.list_with_times(crate::restic::layout::LOCKS))
    }

    pub(super) fn exists(&self, id: &Id) -> RusticResult<bool> {
        if self.download(id)?.is_some() {
            return Ok(true);
        }

        // The proxy of a restarting server may answer every request with "not found". Only a listing then fails.
        self.list()?;
        Ok(self.download(id)?.is_some())
    }

    fn download(&self, id: &Id) -> RusticResult<Option<Vec<u8>>> {
        retry(|| self.storage.read_lock(id))
    }

    /// `None` if the file is gone or empty. restic also ignores an empty file, which an interrupted upload can leave.
    pub(super) fn read(&self, id: &Id) -> Result<Option<LockFile>, Box<dyn Error>> {
        let Some(stored) = self.download(id)?.filter(|stored| !stored.is_empty()) else {
            return Ok(None);
        };

        let mut json = self.cipher.decrypt(&stored)?;
        if let [COMPRESSED, compressed @ ..] = &json[..] {
            json = zstd::bulk::decompress(compressed, MAX_JSON_BYTES)?;
        }
        Ok(Some(serde_json::from_slice(&json)?))
    }

    pub(super) fn write(&self, file: &LockFile) -> RusticResult<Id> {
        let (id, stored) = self.cipher.encrypt_file(file)?;
        retry(|| self.storage.write_lock(&id, stored.clone()))?;
        Ok(id)
    }

    /// Only logs a failure: the file becomes stale, and a later mover removes it.
    pub(super) fn remove(&self, id: &Id) {
        if let Err(cause) = retry(|| self.storage.remove_lock(id)) {
            eprintln!(
                "cannot remove a lock file: {}",
                crate::restic::convert::reason(&cause)
            );
        }
    }
}
