//! Reads and writes block volumes, which a snapshot stores as the single file [`IMAGE`].
//!
//! Both engines cut the image into chunks of a fixed size, because a disk's data never shifts. Memory use does not
//! depend on the data, apart from the list of chunks.
//!
//! A device is stored as an ordinary file, so that retention, verification, browsing and quota need no second code
//! path.

use crate::files::Entry;
use crate::restore::DeviceWriter;
use crate::source::Source;
use crate::{BackupRequest, EngineError, ErrorClass, ProgressCounter, Repository, SnapshotInfo};
use rustix::fs::{Advice, Mode, OFlags};
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};
use std::path::Path;

/// The name of the file that holds a block volume in its snapshot.
pub const IMAGE: &str = "disk.img";

/// What to do if the Job's user may not open a device.
pub const ACCESS_ADVICE: &str = "The node gives neither the Job's user nor group 6 (disk) access to the device. \
    Enable device_ownership_from_security_context in the container runtime, or set spec.mover.privilegedMode";

/// The first bytes of a device while a restore writes to it, followed by a line with the restore's ID. The image's own
/// first bytes are written last.
const UNFINISHED: &[u8] = b"Holdfast: a restore onto this volume is unfinished.\n";

/// Bytes that are compared and written at once.
pub(crate) const CHUNK: usize = 1 << 20;

/// Whether `path` is a block device, or an image file that stands in for one.
#[must_use]
pub fn is_device(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|found| found.is_file() || found.file_type().is_block_device())
}

/// Whether `path` is a device that a restore has changed but not finished. A backup reports read errors itself.
#[must_use]
pub fn is_partly_restored(path: &Path) -> bool {
    is_device(path) && Device::open(path, OFlags::RDONLY).is_ok_and(|device| device.starts_with(UNFINISHED))
}

fn marker(restore_id: &str) -> Vec<u8> {
    [UNFINISHED, restore_id.as_bytes(), b"\n"].concat()
}

/// An open block volume. Reading it yields exactly [`Device::size`] bytes or fails.
#[derive(Debug)]
pub struct Device {
    pub(crate) file: File,
    size: u64,
    position: u64,
}

impl Device {
    fn open(path: &Path, flags: OFlags) -> io::Result<Self> {
        let mut file = File::from(rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty())?);
        // Cached pages are stale if another node has written to the volume.
        let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);

        // The metadata of a device has no size.
        let size = file.seek(SeekFrom::End(0))?;
        Ok(Self {
            file,
            size,
            position: 0,
        })
    }

    /// Opens the source of a backup. A device of size 0 is disconnected.
    pub(crate) fn source(request: &BackupRequest) -> Result<Self, EngineError> {
        match Self::open(&request.read_from, OFlags::RDONLY) {
            Ok(device) if device.size > 0 => Ok(device),
            Ok(_) => Err(unreadable(request, &io::Error::other("its size is 0"))),
            Err(cause) => Err(unreadable(request, &cause)),
        }
    }

    /// Opens the target of a restore.
    ///
    /// # Errors
    /// [`io::ErrorKind::ResourceBusy`] if the node has mounted the device.
    pub fn target(path: &Path) -> io::Result<Self> {
        Self::open(path, OFlags::RDWR | OFlags::EXCL)
    }

    /// The size in bytes when the device was opened.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Whether an attempt of the restore with this ID has changed the device but not finished.
    #[must_use]
    pub fn is_partly_restored_by(&self, restore_id: &str) -> bool {
        self.starts_with(&marker(restore_id))
    }

    /// Fails if a read has ended at `position`, before the end of the device.
    pub(crate) fn check_end(&self, position: u64) -> io::Result<()> {
        if position < self.size {
            return Err(io::Error::other(format!(
                "it ended after {position} of {} bytes",
                self.size
            )));
        }
        Ok(())
    }

    fn starts_with(&self, expected: &[u8]) -> bool {
        let mut start = vec![0; expected.len()];
        self.file.read_exact_at(&mut start, 0).is_ok() && start == expected
    }

    /// Whether every byte is zero. Reads up to the first byte that is not.
    ///
    /// # Errors
    /// If the device cannot be read.
    pub fn is_blank(&self) -> io::Result<bool> {
        let zeros = vec![0; CHUNK];
        let mut buffer = vec![0; CHUNK];

        for offset in (0..self.size).step_by(CHUNK) {
            let length = (self.size - offset).min(CHUNK as u64) as usize;
            self.file.read_exact_at(&mut buffer[..length], offset)?;
            if buffer[..length] != zeros[..length] {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Read for Device {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = (self.size - self.position).min(buffer.len() as u64) as usize;
        let length = self.file.read_at(&mut buffer[..wanted], self.position)?;
        if length == 0 && wanted > 0 {
            self.check_end(self.position)?;
        }

        self.position += length as u64;
        Ok(length)
    }
}

/// The error of a backup whose device cannot be opened or read to its end.
pub(crate) fn unreadable(request: &BackupRequest, cause: &io::Error) -> EngineError {
    let advice = if cause.kind() == io::ErrorKind::PermissionDenied {
        ACCESS_ADVICE
    } else {
        "Check the volume and its storage driver"
    };
    EngineError::new(
        ErrorClass::SourceUnreadable,
        format!("the backup for {} failed", request.snapshot_uid),
        format!("cannot read the block volume: {cause}"),
        &format!("No backup was saved. {advice}"),
    )
}

/// The image in a snapshot of a block volume.
pub struct Image<'a> {
    reader: Box<dyn Source + 'a>,
    entry: Entry,
}

impl<'a> Image<'a> {
    /// Finds the image without reading its contents.
    ///
    /// # Errors
    /// [`ErrorClass::Failed`] if the snapshot has no image. Otherwise the error of reading its root directory.
    pub fn of(repository: &'a dyn Repository, snapshot: &SnapshotInfo) -> Result<Self, EngineError> {
        let reader = repository.reader()?;
        let mut found = None;
        reader.directories(&[&reader.root(snapshot)], &mut |_, entries| {
            let mut entries = entries.into_iter();
            found = entries.find(|entry| entry.name == IMAGE && entry.is_file());
            Ok(())
        })?;

        let entry = found.ok_or_else(no_image)?;
        Ok(Self { reader, entry })
    }

    /// The size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.entry.size
    }

    /// Writes the image to the start of `device`, which must be large enough, and flushes it. Only chunks that differ
    /// are written, so a thinly provisioned volume stays thin. `parallel` is as in [`crate::RestoreOptions`].
    ///
    /// # Errors
    /// [`ErrorClass::TargetUnwritable`] if the device fails. See [`ProgressCounter::has_started_writing`] for whether
    /// it may be partly written, which [`is_partly_restored`] then also reports.
    pub fn restore(
        &self,
        device: &Device,
        restore_id: &str,
        parallel: Option<u32>,
        meter: &ProgressCounter,
    ) -> Result<(), EngineError> {
        DeviceWriter::new(&device.file, marker(restore_id), meter).restore(
            &*self.reader,
            &self.entry,
            parallel,
        )
    }
}

fn no_image() -> EngineError {
    let why = format!("it has no file {IMAGE}");
    let advice = "Restore a different backup";
    EngineError::new(ErrorClass::Failed, "cannot restore the backup", why, advice)
}
