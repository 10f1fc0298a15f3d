//! Keeps PostgreSQL's `pg_control` from before an engine reads the volume, and its WAL from then until afterwards
//! (`docs/design/live.md#postgresql`). PostgreSQL then repairs the files that the engine has read, as after a power failure.

use super::Volume;
use super::capture::{Capture, Content};
use super::patch::{Patch, Slot};
use crate::restore::Handle;
use rustix::fs::{OFlags, fstatvfs};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The versions of `pg_control` that have the offsets below: PostgreSQL 12, 13 to 16, 17 and 18.
const VERSIONS: [u32; 4] = [1201, 1300, 1700, 1800];
const IN_PRODUCTION: u32 = 6;
const WAL_LEVEL_MINIMAL: u32 = 0;
/// Later segments are uploaded at once if the engine can do that, which leaves scratch space for other databases.
const COPIED_SEGMENTS: usize = 16;
const CONTROL_READINGS: usize = 100;

fn refuse<T>(why: &str) -> io::Result<T> {
    Err(io::Error::other(why))
}

fn lost<T>() -> io::Result<T> {
    refuse("a segment of its WAL was recycled before it was copied")
}

fn read<const N: usize>(file: &File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

/// The running server's `pg_control`.
struct Control {
    capture: Capture,
    /// The position in the WAL at which a recovery starts.
    redo: u64,
    /// The timeline, and the start of `postmaster.pid`, which has the server's process ID and start time.
    server: (u32, Vec<u8>),
}

impl Control {
    /// Fails unless the WAL repairs files that are read at any later time.
    fn read(volume: &Volume<'_>, data: &Handle) -> io::Result<Self> {
        let file = data
            .directory("global".as_ref())?
            .open("pg_control".as_ref(), OFlags::RDONLY)?
            .0;
        // PostgreSQL overwrites the file in place, and a reader can see half of a write.
        for _ in 0..CONTROL_READINGS {
            let capture = Capture::of_open(&file, &volume.room, true)?;
            let Content::Copy(copy) = &capture.content else {
                return refuse("the Job has no scratch space");
            };
            if read::<512>(copy, 0)? != read(&file, 0)? {
                continue;
            }

            let number = |offset| read(copy, offset).map(u32::from_ne_bytes);
            if !VERSIONS.contains(&number(8)?) {
                return refuse("its version is unknown");
            } else if number(16)? != IN_PRODUCTION {
                return refuse("it is not a running primary");
            } else if read(copy, 56)? == [0] || number(172)? == WAL_LEVEL_MINIMAL {
                return refuse("full_page_writes is off, or wal_level is minimal");
            } else if !data.directory("pg_tblspc".as_ref())?.names()?.is_empty() {
                return refuse("it has a tablespace");
            }

            let mut process = Vec::new();
            data.open("postmaster.pid".as_ref(), OFlags::RDONLY)?
                .0
                .take(4096)
                .read_to_end(&mut process)?;
            return Ok(Self {
                redo: u64::from_ne_bytes(read(copy, 40)?),
                server: (number(48)?, process),
                capture,
            });
        }
        refuse("its pg_control keeps changing")
    }
}

/// Follows the WAL of one data directory.
pub(super) struct Replay<'a> {
    volume: &'a Volume<'a>,
    path: PathBuf,
    data: Handle,
    wal: Handle,
    control: Control,
    segment_bytes: u64,
    /// The number of the first segment that is not kept yet.
    number: u64,
    /// That segment. It stays readable after PostgreSQL has renamed or deleted it.
    current: Option<File>,
    segments: Patch,
}

impl<'a> Replay<'a> {
    pub(super) fn begin(volume: &'a Volume<'a>, path: &Path) -> io::Result<Self> {
        if !volume.is_local {
            return refuse("it is on a network file system");
        }
        let data = volume.open(path)?;
        let control = Control::read(volume, &data)?;
        let wal = data.directory("pg_wal".as_ref())?;

        let names = wal.names()?.into_iter().filter(|name| name.len() == 24);
        let sizes = names.filter_map(|name| Some(wal.child(&name).symlink_metadata().ok()?.len()));
        let Some(segment_bytes) = sizes
            .max()
            .filter(|bytes| bytes.is_power_of_two() && *bytes <= 1 << 30)
        else {
            return refuse("it has no WAL");
        };

        let mut replay = Self {
            volume,
            path: path.to_owned(),
            number: control.redo / segment_bytes,
            current: None,
            segments: Patch::default(),
            data,
            wal,
            control,
            segment_bytes,
        };
        replay.current = replay.open(replay.number);
        Ok(replay)
    }

    fn name(&self, number: u64) -> String {
        let (timeline, per_id) = (self.control.server.0, (1 << 32) / self.segment_bytes);
        format!("{timeline:08X}{:08X}{:08X}", number / per_id, number % per_id)
    }

    /// A spare segment already has its next name, but still its old address.
    fn is_segment(&self, file: &File, number: u64) -> bool {
        read(file, 8).ok().map(u64::from_ne_bytes) == number.checked_mul(self.segment_bytes)
    }

    /// Opens a segment if PostgreSQL has begun to write it.
    fn open(&self, number: u64) -> Option<File> {
        let file = self.wal.open(self.name(number).as_ref(), OFlags::RDONLY).ok()?.0;
        self.is_segment(&file, number).then_some(file)
    }

    /// Keeps the segments whose successors have begun.
    pub(super) fn keep_finished(&mut self) -> io::Result<()> {
        while let Some(next) = self.open(self.number.saturating_add(1)) {
            self.keep_current()?;
            (self.number, self.current) = (self.number + 1, Some(next));
        }
        Ok(())
    }

    fn keep_current(&mut self) -> io::Result<()> {
        let (Some(file), Volume { engine, room, .. }) = (&self.current, self.volume) else {
            return lost();
        };
        let (name, directory, count) = (
            self.name(self.number),
            self.path.join("pg_wal"),
            self.segments.slots.len(),
        );
        if !(engine.includes)(&directory, &self.wal.metadata()?)
            || !(engine.includes)(&directory.join(&name), &file.metadata()?)
        {
            return refuse("the policy excludes its WAL");
        }
        let space = fstatvfs(file)?;
        if count as u64 * self.segment_bytes > space.f_bavail.saturating_mul(space.f_frsize) {
            return refuse("its WAL would not fit into the volume beside its data");
        }

        let mut capture = Capture::of_open(file, room, count < COPIED_SEGMENTS || engine.upload.is_none())?;
        if !capture.is_copy() {
            let Some(uploaded) = engine.upload.and_then(|upload| upload(file, capture.found.len())) else {
                return refuse("its WAL does not fit into the Job's scratch space");
            };
            capture.content = Content::Uploaded(uploaded);
        }
        if !self.is_segment(file, self.number) {
            return lost();
        }
        self.segments
            .slots
            .insert(name.into(), Slot::File(capture.into()));
        Ok(())
    }

    /// Returns the patch of the data directory. The engine must have read all of its files by now.
    pub(super) fn finish(mut self) -> io::Result<Patch> {
        self.keep_finished()?;
        let now = Control::read(self.volume, &self.data)?;
        if now.server != self.control.server {
            return refuse("it has restarted");
        }
        // The next segment may be absent because it was recycled. Only a checkpoint beyond it can have done that.
        if now.redo / self.segment_bytes > self.number.saturating_add(1) {
            return lost();
        }

        let mut patch = Patch::default();
        let segment = self.current.as_ref().and_then(|file| file.metadata().ok());
        let is_unchanged = |name: &str, found| self.volume.is_unchanged(&self.path.join(name), found);
        let is_idle = self.segments.slots.is_empty()
            && is_unchanged("global/pg_control", &now.capture.found)
            && segment.is_some_and(|found| {
                let path = self.path.join("pg_wal").join(self.name(self.number));
                self.volume.is_unchanged(&path, &found)
            });
        if !is_idle {
            self.keep_current()?;
            *patch.at("pg_wal".as_ref()) = self.segments;
            let control = Slot::File(self.control.capture.into());
            patch
                .at("global".as_ref())
                .slots
                .insert("pg_control".into(), control);
        }
        Ok(patch)
    }
}
