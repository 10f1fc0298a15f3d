//! Authenticates the decrypted index blobs in kopia's cache directory (kopia's `repo/content`).
//!
//! kopia trusts these copies without a checksum. A blob's name has the keyed hash of its plaintext, which proves a copy.

use crate::keys::SEAL_BYTES;
use crate::repository::hash_in_name;
use crate::{Blob, Keys};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "indexes";
const SUFFIX: &str = ".sndx";

/// kopia's copies of the index blobs. kopia adds and prunes them.
pub struct IndexCache {
    directory: PathBuf,
}

impl IndexCache {
    /// `kopia_cache` is kopia's cache directory, which need not exist.
    #[must_use]
    pub fn new(kopia_cache: &Path) -> Self {
        Self {
            directory: kopia_cache.join(DIRECTORY),
        }
    }

    /// The size of all copies.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files()
            .flat_map(|file| file.metadata())
            .map(|file| file.len())
            .sum()
    }

    /// Removes the copies that are corrupt or unreadable, so that kopia downloads them again.
    ///
    /// # Errors
    /// If such a copy cannot be removed.
    pub fn remove_corrupt(&self, keys: &Keys) -> io::Result<()> {
        for file in self.files() {
            let name = file.file_name().display().to_string();
            if let Some(hash) = name.strip_suffix(SUFFIX).and_then(hash_in_name)
                && !File::open(file.path()).is_ok_and(|copy| keys.has_hash(copy, &hash))
            {
                fs::remove_file(file.path())?;
            }
        }
        Ok(())
    }

    /// The plaintext of `blob`. `None` unless its copy is authentic and has the listed size.
    pub(crate) fn get(&self, blob: &Blob, keys: &Keys) -> Option<Vec<u8>> {
        let mut file = File::open(self.directory.join(format!("{}{SUFFIX}", blob.name))).ok()?;
        let mut plain = vec![0; (blob.bytes as usize).checked_sub(SEAL_BYTES)?];
        file.read_exact(&mut plain).ok()?;

        keys.has_hash(plain.as_slice(), &hash_in_name(&blob.name)?)
            .then_some(plain)
    }

    fn files(&self) -> impl Iterator<Item = fs::DirEntry> {
        fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .map_while(Result::ok)
    }
}
