//! The storage of blobs, and its implementation for a directory (kopia's `repo/blob/sharded`).

use crate::Error;
use bytes::Bytes;
use serde::Deserialize;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SHARDS_FILE: &str = ".shards";
const MAX_SHARDS_BYTES: u64 = 1 << 20;
const BLOB_SUFFIX: &str = ".f";

/// An entry of a listing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Blob {
    pub name: String,
    pub bytes: u64,
}

/// How long S3 protects a new blob from deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectLock {
    /// `GOVERNANCE` or `COMPLIANCE`.
    pub mode: String,
    pub period: Duration,
}

/// The blobs of one repository.
pub trait Storage: Send + Sync {
    /// All blobs whose names start with `prefix`, in any order.
    ///
    /// # Errors
    /// If the listing may be incomplete.
    fn list(&self, prefix: &str) -> Result<Vec<Blob>, Error>;

    /// The bytes of `range`, or fewer if the blob ends before the range does.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the blob does not exist, and otherwise [`Error::Storage`].
    fn read(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error>;

    /// Stores a blob durably and in one step.
    ///
    /// # Errors
    /// [`Error::Storage`] if the blob may not have been stored.
    fn write(&self, name: &str, bytes: Bytes, lock: Option<&ObjectLock>) -> Result<(), Error>;

    /// # Errors
    /// [`Error::Storage`] if the blob may still exist.
    fn delete(&self, name: &str) -> Result<(), Error>;
}

/// Whether a name from a repository is safe as part of a path or a URL.
pub(crate) fn is_blob_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// How many leading characters of a blob's name become each level of directories.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Shards {
    default: Option<Vec<usize>>,
    max_non_sharded_length: usize,
    #[serde(default)]
    overrides: Vec<ShardsOverride>,
}

#[derive(Deserialize)]
struct ShardsOverride {
    prefix: String,
    shards: Option<Vec<usize>>,
}

impl Shards {
    fn lengths(&self, name: &str) -> &[usize] {
        if name.len() <= self.max_non_sharded_length {
            return &[];
        }

        let rule = self.overrides.iter().find(|rule| name.starts_with(&rule.prefix));
        let lengths = rule.map_or(&self.default, |rule| &rule.shards);
        lengths.as_deref().unwrap_or_default()
    }
}

/// A repository in a local or mounted directory.
pub struct DirectoryStorage {
    root: PathBuf,
    shards: Shards,
}

impl DirectoryStorage {
    /// Movers run as several users, and a file server may ignore the supplemental group of one that reads. The files are
    /// encrypted, and Restic's have the same modes.
    pub const FILE_MODE: u32 = 0o664;
    pub const DIRECTORY_MODE: u32 = 0o775;

    /// # Errors
    /// If the file `.shards` is unreadable or invalid. Old repositories lack it.
    pub fn open(root: &Path) -> Result<Self, Error> {
        let path = root.join(SHARDS_FILE);
        let json = read_range(&path, 0..MAX_SHARDS_BYTES).map_err(|cause| failed(&path, &cause))?;
        Ok(Self {
            root: root.to_owned(),
            shards: serde_json::from_slice(&json).map_err(|cause| Error::invalid(SHARDS_FILE, cause))?,
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        let mut path = self.root.clone();
        let mut rest = name;
        for length in self.shards.lengths(name) {
            match rest.split_at_checked(*length) {
                None | Some((_, "")) => break,
                Some((directory, tail)) => {
                    path.push(directory);
                    rest = tail;
                }
            }
        }
        path.join(format!("{rest}{BLOB_SUFFIX}"))
    }

    fn store(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        // The mount point of a lost volume is an empty directory.
        self.root.join(SHARDS_FILE).metadata()?;
        let directory = path.parent().unwrap_or(path);
        DirBuilder::new()
            .recursive(true)
            .mode(Self::DIRECTORY_MODE)
            .create(directory)?;

        // kopia names its temporary files in the same way.
        let prefix = format!("{}.tmp.", path.file_name().unwrap_or_default().display());
        let mut file = tempfile::Builder::new()
            .prefix(&prefix)
            .permissions(Permissions::from_mode(Self::FILE_MODE))
            .tempfile_in(directory)?;
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        file.persist(path)?;

        // After a power failure, no index may name a pack that is missing. Some file systems cannot sync a directory.
        for above in directory
            .ancestors()
            .take_while(|above| above.starts_with(&self.root))
        {
            let _ = File::open(above).and_then(|above| above.sync_all());
        }
        Ok(())
    }

    fn find(&self, prefix: &str) -> io::Result<Vec<Blob>> {
        let mut blobs = Vec::new();
        let mut pending = vec![(self.root.clone(), String::new())];

        while let Some((directory, start)) = pending.pop() {
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let name = format!("{start}{}", entry.file_name().display());
                if !name.starts_with(prefix) && !prefix.starts_with(&name) {
                    continue;
                }

                if entry.file_type()?.is_dir() {
                    pending.push((entry.path(), name));
                } else if let Some(name) = name.strip_suffix(BLOB_SUFFIX) {
                    blobs.push(Blob {
                        name: name.to_owned(),
                        bytes: entry.metadata()?.len(),
                    });
                }
            }
        }
        Ok(blobs)
    }
}

impl Storage for DirectoryStorage {
    fn list(&self, prefix: &str) -> Result<Vec<Blob>, Error> {
        self.find(prefix).map_err(|cause| failed(&self.root, &cause))
    }

    fn read(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let path = self.path(name);
        read_range(&path, range).map_err(|cause| failed(&path, &cause))
    }

    fn write(&self, name: &str, bytes: Bytes, _: Option<&ObjectLock>) -> Result<(), Error> {
        let path = self.path(name);
        self.store(&path, &bytes)
            .map_err(|cause| not_written(&path, &cause))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        let path = self.path(name);
        crate::local_cache::remove(&path).map_err(|cause| not_written(&path, &cause))
    }
}

fn read_range(path: &Path, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
    file.seek(SeekFrom::Start(range.start))?;

    let mut bytes = Vec::with_capacity(length as usize);
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn not_written(path: &Path, cause: &io::Error) -> Error {
    Error::Storage(format!("cannot write {}: {cause}", path.display()))
}

fn failed(path: &Path, cause: &io::Error) -> Error {
    let message = format!("cannot read {}: {cause}", path.display());
    if cause.kind() == io::ErrorKind::NotFound {
        Error::Damaged(message)
    } else {
        Error::Storage(message)
    }
}
