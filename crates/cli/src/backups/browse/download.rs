//! Writes files from a backup to the local disk.
//!
//! Paths in a backup are untrusted. Nothing is ever replaced, and an entry is created only directly inside a directory
//! that this download created, so neither `..` nor a symlink can lead outside the destination.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Seek as _, Write as _};
#[cfg(unix)]
use std::os::unix::fs::symlink;
#[cfg(windows)]
use std::os::windows::fs::symlink_file as symlink;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_protocol::browse::{File, Kind};
use holdfast_protocol::text::is_shown_as;
use holdfast_protocol::zeros::is_zero;

use super::protocol::Sink;

/// Maximum bytes of a link's target.
const LINK_LIMIT: u64 = 4096;
/// The usual unit of a hole.
const BLOCK_BYTES: usize = 4096;
/// The mode bits that are copied from a backup.
#[cfg(unix)]
const KEPT_MODE_BITS: u32 = 0o755;

/// A download in progress. Dropping it removes an incomplete file.
pub struct Download {
    pub destination: PathBuf,
    /// Whether the destination has the name that the user typed for the first entry, and gets its real name instead.
    pub keeps_name: bool,
    /// The backup's path of the first entry, which becomes the destination.
    top: Option<PathBuf>,
    /// The directories that this download created, by local path.
    directories: BTreeMap<PathBuf, File>,
    current: Option<OpenEntry>,
    summary: Summary,
}

/// The file or symlink whose contents are being received.
struct OpenEntry {
    path: PathBuf,
    file: File,
    contents: Contents,
}

/// Where the received bytes of an entry go.
enum Contents {
    File(fs::File),
    /// The part of a symlink's target that has arrived.
    LinkTarget(Vec<u8>),
}

/// What a download wrote.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// Files and symlinks.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
    /// Devices, sockets and pipes, which are not created.
    pub skipped: u64,
}

impl Download {
    /// `destination` must not exist.
    pub fn new(destination: PathBuf) -> Self {
        Self {
            destination,
            keeps_name: false,
            top: None,
            directories: BTreeMap::new(),
            current: None,
            summary: Summary::default(),
        }
    }

    /// Finishes writing the last file, then sets each directory's mode and modification time.
    pub fn finish(mut self) -> Result<Summary> {
        self.complete_file()?;

        for (path, directory) in self.directories.iter().rev() {
            // Not every platform can open a directory.
            if let Ok(handle) = fs::File::open(path) {
                set_metadata(&handle, directory);
            }
        }

        Ok(self.summary)
    }

    /// Where an entry is written. Fails if that could be outside the destination.
    fn local_path(&mut self, file: &File) -> Result<PathBuf> {
        let remote = file
            .raw_path
            .as_deref()
            .map_or_else(|| PathBuf::from(&file.path), path_from);
        let Some(top) = &self.top else {
            if let (true, Some(real), Some(typed)) =
                (self.keeps_name, remote.file_name(), self.destination.file_name())
                && is_shown_as(real.as_encoded_bytes(), &typed.to_string_lossy())
            {
                self.destination.set_file_name(real);
            }
            self.top = Some(remote);
            return Ok(self.destination.clone());
        };

        remote
            .strip_prefix(top)
            .ok()
            .and_then(|relative| self.inside_destination(relative))
            .with_context(|| {
                format!(
                    "the backup has the unsafe path \"{}\", so the download stops",
                    file.shown()
                )
            })
    }

    /// The local path for `relative`, if it is directly inside a directory that this download created.
    fn inside_destination(&self, relative: &Path) -> Option<PathBuf> {
        let has_only_names = relative
            .components()
            .all(|part| matches!(part, Component::Normal(_)));
        if !has_only_names {
            return None;
        }

        let path = self.destination.join(relative);
        self.directories.contains_key(path.parent()?).then_some(path)
    }

    fn complete_file(&mut self) -> Result<()> {
        let Some(OpenEntry { path, file, contents }) = self.current.take() else {
            return Ok(());
        };

        match contents {
            Contents::File(handle) => set_metadata(&handle, &file),
            Contents::LinkTarget(target) => {
                symlink(path_from(&target), &path).with_context(|| format!("cannot create {path:?}"))?
            }
        }

        self.summary.files += 1;
        self.summary.bytes += file.size;
        Ok(())
    }
}

impl Sink for Download {
    fn begin(&mut self, file: &File) -> Result<()> {
        self.complete_file()?;

        let path = self.local_path(file)?;
        let failed = || format!("cannot create {path:?}");
        let contents = match file.kind {
            Kind::File => Contents::File(create_private(&path).with_context(failed)?),
            Kind::Symlink => {
                ensure!(
                    file.size <= LINK_LIMIT,
                    "the target of the link {path:?} is too long"
                );
                Contents::LinkTarget(Vec::new())
            }
            Kind::Directory => {
                create_private_directory(&path).with_context(failed)?;
                self.directories.insert(path, file.clone());
                return Ok(());
            }
            Kind::Special => {
                self.summary.skipped += 1;
                return Ok(());
            }
        };

        self.current = Some(OpenEntry {
            path,
            file: file.clone(),
            contents,
        });
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let OpenEntry { path, contents, .. } = self
            .current
            .as_mut()
            .context("the session sent unexpected data")?;

        match contents {
            Contents::File(handle) => {
                write_sparse(handle, bytes).with_context(|| format!("cannot write {path:?}"))?
            }
            Contents::LinkTarget(target) => target.extend_from_slice(bytes),
        }
        Ok(())
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        if let Some(current) = self.current.take()
            && matches!(current.contents, Contents::File(_))
        {
            // The error that ended the download matters more than a failed cleanup.
            let _ = fs::remove_file(current.path);
        }
    }
}

/// Appends `bytes` to a new file, with holes for its blocks of zeros.
fn write_sparse(file: &mut fs::File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let is_hole = is_zero(&bytes[..bytes.len().min(BLOCK_BYTES)]);
        let run = bytes
            .chunks(BLOCK_BYTES)
            .take_while(|block| is_zero(block) == is_hole);
        let (run, rest) = bytes.split_at(run.map(<[u8]>::len).sum());
        if is_hole {
            let end = file.seek(io::SeekFrom::Current(run.len() as i64))?;
            file.set_len(end)?;
        } else {
            file.write_all(run)?;
        }
        bytes = rest;
    }
    Ok(())
}

/// Creates a file that only the user can read. Fails if anything, even a symlink, has that path.
pub fn create_private(path: &Path) -> io::Result<fs::File> {
    let mut options = fs::OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.write(true).create_new(true).open(path)
}

fn create_private_directory(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(false).create(path)
}

/// Drops setuid, setgid and others' write permission. Errors are ignored, because some filesystems store no modes.
fn set_metadata(handle: &fs::File, file: &File) {
    if let Some(time) = file.modified {
        let _ = handle.set_modified(time.into());
    }
    #[cfg(unix)]
    let _ = handle.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(
        file.mode & KEPT_MODE_BITS,
    ));
}

#[cfg(unix)]
fn path_from(bytes: &[u8]) -> PathBuf {
    <std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(bytes).into()
}

#[cfg(not(unix))]
fn path_from(bytes: &[u8]) -> PathBuf {
    String::from_utf8_lossy(bytes).into_owned().into()
}
