//! Keeps one version of a file until the engine reads it: as a copy on the Job's disk, or as an open descriptor, which outlasts
//! the file's name.

use super::surveyed::Stamp;
use crate::attributes;
use crate::backup::databases::{WAL_HEADER_BYTES, has_pages};
use crate::backup::sample::checksum;
use crate::backup::sparse::Sparse;
use crate::files::ExtendedAttribute;
use crate::restore::Handle;
use rustix::fs::OFlags;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const MAX_SCRATCH_BYTES: u64 = 2 << 30;
/// The most files that are open for the engine.
const MAX_OPEN_FILES: u64 = 20_000;
/// Applications rewrite files of up to this size in place, and add to larger ones or replace them.
pub(super) const SMALL_BYTES: u64 = 1 << 20;
/// The start of a file of whole pages. A database or a disk image that grows also rewrites it.
const START_BYTES: u64 = 256 << 10;
const BLOCK_BYTES: usize = 64 << 10;

/// What a backup may take from its node.
pub(super) struct Room {
    bytes: Arc<Semaphore>,
    files: Arc<Semaphore>,
}

impl Room {
    /// Local volumes share their disk with the Job's scratch space, so the backup leaves most of it free.
    pub(super) fn new() -> Self {
        let scratch = rustix::fs::statvfs(std::env::temp_dir());
        let free = scratch.map_or(0, |space| space.f_bavail.saturating_mul(space.f_frsize));
        let share = |count: u64| Arc::new(Semaphore::new(count as usize));
        Self {
            bytes: share(MAX_SCRATCH_BYTES.min(free / 4)),
            // A copy takes a second descriptor.
            files: share(MAX_OPEN_FILES.min(raise_descriptor_limit() / 4)),
        }
    }
}

/// Returns the new limit.
pub(crate) fn raise_descriptor_limit() -> u64 {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

fn reserve(room: &Arc<Semaphore>, count: u64) -> Option<Arc<OwnedSemaphorePermit>> {
    let permit = Arc::clone(room).try_acquire_many_owned(count.try_into().ok()?);
    permit.ok().map(Arc::new)
}

/// Which writes to a file count as changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Every write but an append.
    Plain,
    /// Every write, even one through mapped memory, which need not change the file's times.
    Data,
    /// Only the writes to this many first bytes. A database recovers from any later version of the rest.
    Log(u64),
}

/// Where an engine finds the contents of a [`Capture`].
#[derive(Clone)]
pub(crate) enum Content {
    Copy(Arc<File>),
    /// The volume's own file.
    Open(Arc<File>),
    /// The engine has to open the file itself, and to report why it cannot.
    Named,
    Link(PathBuf),
    /// What [`super::Engine::upload`] has returned.
    Uploaded(String),
}

/// A version of a file or symlink.
#[derive(Clone)]
pub(crate) struct Capture {
    /// The engine reads no more than this size.
    pub(crate) found: Metadata,
    pub(crate) attributes: Vec<ExtendedAttribute>,
    pub(crate) content: Content,
    pub(super) role: Role,
    /// Whether passes leave this version alone.
    pub(super) is_final: bool,
    stamp: Stamp,
    live: Option<Arc<File>>,
    /// The length and the checksum of the only bytes that are compared.
    start: Option<(u64, String)>,
    _descriptors: Option<Arc<OwnedSemaphorePermit>>,
    scratch: Option<Arc<OwnedSemaphorePermit>>,
}

impl Capture {
    /// The entry that was `found`, without its contents.
    pub(super) fn new(found: Metadata, role: Role) -> Self {
        Self {
            stamp: Stamp::of(&found),
            found,
            attributes: Vec::new(),
            content: Content::Named,
            role,
            is_final: false,
            live: None,
            start: None,
            _descriptors: None,
            scratch: None,
        }
    }

    /// Opens the entry `name` of `directory`, unless it is open already, and keeps its present contents.
    pub(super) fn take(
        &mut self,
        directory: &Handle,
        name: &OsStr,
        room: &Room,
        is_local: bool,
    ) -> io::Result<()> {
        if self.found.is_symlink() {
            self.content = Content::Link(directory.child(name).read_link()?);
            self.attributes = attributes::read_own(&directory.child(name));
        } else if self.live.is_none() {
            self._descriptors = reserve(&room.files, 1);
            if self._descriptors.is_some() {
                self.live = Some(Arc::new(directory.open(name, OFlags::RDONLY)?.0));
            }
        }
        self.update(room, is_local)
    }

    /// Keeps the present contents of the open `file`, which passes do not follow.
    pub(super) fn of_open(file: &File, room: &Room, may_copy: bool) -> io::Result<Self> {
        let mut capture = Self::new(file.metadata()?, Role::Data);
        capture.live = Some(Arc::new(file.try_clone()?));
        capture.update(room, may_copy)?;
        (capture.live, capture.is_final) = (None, true);
        Ok(capture)
    }

    /// A network file system can answer from its cache, so equal copies of a database's files would prove nothing there.
    fn update(&mut self, room: &Room, is_local: bool) -> io::Result<()> {
        let Some(live) = self.live.clone() else {
            return Ok(());
        };
        let found = live.metadata()?;
        if !found.is_file() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let size = found.len();
        (self.stamp, self.found) = (Stamp::of(&found), found);
        self.attributes = attributes::read_own_of(&live);

        self.scratch = None;
        if if self.role == Role::Plain {
            size <= SMALL_BYTES
        } else {
            is_local
        } {
            self.scratch = reserve(&room.bytes, size);
        }
        let copy = self.scratch.as_ref().and_then(|_| self.copy(&live, size).ok());
        let kept = copy.clone().unwrap_or_else(|| Arc::clone(&live));

        let compared = match self.role {
            Role::Log(header) => Some(header),
            Role::Plain | Role::Data => (copy.is_none() && has_pages(&self.found)).then_some(START_BYTES),
        };
        self.content = copy.map_or(Content::Open(live), Content::Copy);
        self.start = compared
            .map(|bytes| start_of(&kept, bytes.min(size)))
            .transpose()?;
        Ok(())
    }

    fn copy(&self, live: &File, size: u64) -> io::Result<Arc<File>> {
        let copy = match &self.content {
            Content::Copy(copy) => Arc::clone(copy),
            Content::Open(_) | Content::Named | Content::Link(_) | Content::Uploaded(_) => {
                Arc::new(tempfile::tempfile()?)
            }
        };
        copy.set_len(size)?;
        synchronize(live, &copy, size)?;
        Ok(copy)
    }

    /// Whether `now` is still the file that is open.
    pub(super) fn is_of(&self, now: &Metadata) -> bool {
        self.live.is_some() && now.is_file() && now.ino() == self.found.ino()
    }

    /// Whether the file, which is `now` at its path, has had a change that counts for its role.
    pub(super) fn is_outdated(&self, now: &Metadata) -> bool {
        let is_unwritten = self.stamp.matches(now);
        let Some(live) = self.live.as_ref().filter(|_| self.is_of(now)) else {
            return !is_unwritten;
        };
        let is_excused = match self.role {
            Role::Plain if is_unwritten && self.stamp.is_firm => return false,
            Role::Plain => now.len() > self.found.len(),
            Role::Data => false,
            // SQLite changes the header before it overwrites anything, so its log needs no copy.
            Role::Log(header) => self.is_copy() || header == WAL_HEADER_BYTES,
        };
        if !is_unwritten && !is_excused {
            return true;
        }

        match (&self.start, &self.content) {
            (Some(start), _) => start_of(live, start.0).ok().as_ref() != Some(start),
            (None, Content::Copy(copy)) => synchronize(live, copy, self.found.len()).unwrap_or(true),
            (None, _) => false,
        }
    }

    /// Adds what has been appended to the file, or written to the log.
    pub(super) fn read_end(&mut self, room: &Room, is_local: bool) {
        let has_grown = |live: &Arc<File>| live.metadata().is_ok_and(|now| now.len() > self.found.len());
        let is_behind = match self.role {
            Role::Plain => self.live.as_ref().is_some_and(has_grown),
            Role::Data => false,
            Role::Log(_) => true,
        };
        if is_behind && !self.is_final && self.update(room, is_local).is_err() {
            self.content = Content::Named;
        }
    }

    /// The number of names that the open file has by now.
    pub(super) fn links(&self) -> Option<u64> {
        Some(self.live.as_ref()?.metadata().ok()?.nlink())
    }

    pub(crate) fn is_copy(&self) -> bool {
        matches!(self.content, Content::Copy(_))
    }

    /// Whether the engine may keep what it has read earlier, if that has the same size and times.
    pub(crate) fn may_be_read(&self) -> bool {
        self.role == Role::Plain
            && self.stamp.is_firm
            && matches!(self.content, Content::Open(_) | Content::Named)
    }

    /// Whether the application is likely to change or delete this version before the engine has read it.
    pub(super) fn is_exposed(&self) -> bool {
        match self.content {
            Content::Named => true,
            Content::Open(_) => self.role != Role::Plain,
            Content::Copy(_) | Content::Link(_) | Content::Uploaded(_) => false,
        }
    }
}

/// Fills the `buffer`, with zeros beyond the end of the file.
fn read_block(file: &mut Sparse<'_>, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let filled = file.fill(buffer, offset)?;
    buffer[filled..].fill(0);
    Ok(())
}

fn start_of(file: &File, bytes: u64) -> io::Result<(u64, String)> {
    let mut start = vec![0; bytes as usize];
    read_block(&mut Sparse::of(file)?, &mut start, 0)?;
    Ok((bytes, checksum(&start[..])?))
}

/// Makes the first `size` bytes of `copy` equal to those of `live`. Returns whether they differed.
fn synchronize(live: &File, copy: &File, size: u64) -> io::Result<bool> {
    let (mut new, mut old) = (vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES]);
    let (mut from, mut to, mut differs) = (Sparse::of(live)?, Sparse::of(copy)?, false);
    for offset in (0..size).step_by(BLOCK_BYTES) {
        let length = (size - offset).min(BLOCK_BYTES as u64) as usize;
        read_block(&mut from, &mut new[..length], offset)?;
        read_block(&mut to, &mut old[..length], offset)?;
        if new[..length] != old[..length] {
            copy.write_all_at(&new[..length], offset)?;
            differs = true;
        }
    }
    Ok(differs)
}
