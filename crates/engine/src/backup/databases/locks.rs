//! Postpones the checkpoints of live SQLite databases while a backup copies their files
//! (`docs/design/live.md#sqlite-in-wal-mode`).
//!
//! The locks only make it likely that a database stays unchanged, so they end as soon as they could harm the application.

use crate::backup::sample::open;
use crate::database_logs::{WAL_SUFFIX, with_suffix};
use crate::fs_type;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{F_RDLCK, F_UNLCK, F_WRLCK, SEEK_SET, c_int, c_short, flock};
use rustix::fs::{StatVfsMountFlags, fstatfs, fstatvfs};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

/// Added to the name of a database for the file that has the index of its log, and its locks.
pub(crate) const SHM_SUFFIX: &str = "-shm";

// The bytes of that file which SQLite locks (https://sqlite.org/walformat.html#wal_locks).
const WRITE_LOCK: i64 = 120;
const CHECKPOINT_LOCK: i64 = 121;
/// The first and the last of SQLite's five read locks. SQLite locks the first exclusively to copy the log into the database
/// (a checkpoint), and the last to reuse the log from its start. Shared locks on them prevent both.
const READ_LOCKS: [i64; 2] = [123, 127];
/// Every connection holds this lock. If a backup held it, a starting application would trust a stale index.
const CONNECTION_LOCK: i64 = 128;
/// The position in that file of the fields `isInit`, `bigEndCksum`, `szPage` and `mxFrame`.
const INDEX_STATE_OFFSET: u64 = 12;
const FRAME_HEADER_BYTES: u64 = 24;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long the backup waits for a running checkpoint.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_DURATION: Duration = Duration::from_mins(15);
/// A writer beside a passive checkpoint takes the same locks as a waiting checkpoint, but only briefly.
const MAX_CHECKPOINT_WAIT: Duration = Duration::from_millis(100);
/// Each commit takes longer as the log grows: about a millisecond at this size.
const MAX_LOG_BYTES: u64 = 256 << 20;

/// Locks the database at `path` if it allows that, and runs `read`. If it `is_logged`, the log says why a lock has ended early.
pub(crate) fn hold_during<T>(path: &Path, is_logged: bool, read: impl FnOnce() -> T) -> T {
    // Both channels signal by being closed, so that a failure or a panic also ends each wait.
    thread::scope(|scope| {
        let ((locking, locked), (_reading, finished)) = (mpsc::channel(), mpsc::channel());
        let _ = thread::Builder::new().spawn_scoped(scope, move || {
            let held = Database::open(path).and_then(|database| database.hold(locking, &finished));
            if let (Err(cause), true) = (held, is_logged) {
                eprintln!("checkpoints of {path:?} are not postponed: {cause}");
            }
        });
        let _ = locked.recv();
        read()
    })
}

/// Whether a process on this node has the SQLite database at `path` open in WAL mode.
pub(crate) fn has_connection(path: &Path) -> bool {
    open(&with_suffix(path, SHM_SUFFIX)).is_ok_and(|shm| is_locked(&shm, CONNECTION_LOCK))
}

/// Whether another process, which can be in another pod, holds a lock on this `byte` of the `-shm` file.
fn is_locked(shm: &File, byte: i64) -> bool {
    let mut query = lock_request(F_WRLCK, byte);
    fcntl(shm, FcntlArg::F_OFD_GETLK(&mut query)).is_ok() && c_int::from(query.l_type) != F_UNLCK
}

fn lock_request(kind: c_int, byte: i64) -> flock {
    flock {
        l_type: kind as c_short,
        l_whence: SEEK_SET as c_short,
        l_start: byte,
        l_len: 1,
        l_pid: 0,
    }
}

/// The size of a write-ahead log. SQLite reuses the file from its start, and usually never shrinks it.
#[derive(Clone, Copy)]
struct LogSize {
    file_bytes: u64,
    used_bytes: u64,
}

/// A database in WAL mode. Each error says why it cannot be locked any longer.
struct Database {
    /// The locks belong to this descriptor. Ordinary record locks would end when the Restic engine closes the same file.
    shm: File,
    wal: PathBuf,
}

impl Database {
    fn open(path: &Path) -> io::Result<Self> {
        let database = Self {
            shm: open(&with_suffix(path, SHM_SUFFIX))?,
            wal: with_suffix(path, WAL_SUFFIX),
        };

        let is_read_only = fstatvfs(&database.shm)?
            .f_flag
            .contains(StatVfsMountFlags::RDONLY);
        if !is_read_only || !fs_type::LOCAL.contains(&fstatfs(&database.shm)?.f_type) {
            return Err(io::Error::other(
                "the volume is not a read-only mount of a local file system",
            ));
        }
        database.observe()?;
        Ok(database)
    }

    /// Takes the locks, closes `locking`, and keeps the locks until `finished` is closed.
    fn hold(self, locking: Sender<()>, finished: &Receiver<()>) -> io::Result<()> {
        let started = Instant::now();
        self.lock()?;
        let mut log = self.observe()?;
        drop(locking);

        let mut unblocked_at = Instant::now();
        while finished.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if !(is_locked(&self.shm, CHECKPOINT_LOCK) && is_locked(&self.shm, WRITE_LOCK)) {
                unblocked_at = Instant::now();
            } else if unblocked_at.elapsed() >= MAX_CHECKPOINT_WAIT {
                return Err(io::Error::other("a checkpoint of the application is waiting"));
            }
            if started.elapsed() >= MAX_DURATION {
                return Err(io::Error::other(
                    "reading the database takes longer than 15 minutes",
                ));
            }
            log = self.check_growth(log)?;
        }
        Ok(())
    }

    fn lock(&self) -> io::Result<()> {
        let started = Instant::now();
        for byte in READ_LOCKS {
            while fcntl(&self.shm, FcntlArg::F_OFD_SETLK(&lock_request(F_RDLCK, byte))).is_err() {
                if started.elapsed() >= LOCK_TIMEOUT {
                    return Err(io::Error::other("another process keeps an exclusive lock"));
                }
                thread::sleep(POLL_INTERVAL);
                self.observe()?;
            }
        }
        Ok(())
    }

    /// Returns the size of the log. Fails if no application has the database open, or SQLite has to rebuild the `-shm` file.
    fn observe(&self) -> io::Result<LogSize> {
        if !is_locked(&self.shm, CONNECTION_LOCK) {
            return Err(io::Error::other("no application has the database open"));
        }

        // Older versions of SQLite need all read locks to rebuild the index.
        let mut header = [0; 8];
        let is_read = self.shm.read_exact_at(&mut header, INDEX_STATE_OFFSET).is_ok();
        let [is_initialized, _, page_0, page_1, frames @ ..] = header;
        if !is_read || is_initialized == 0 {
            return Err(io::Error::other("the application has to recover the database"));
        }

        let page_bytes = match u16::from_ne_bytes([page_0, page_1]) {
            1 => 65_536,
            bytes => u64::from(bytes),
        };

        Ok(LogSize {
            file_bytes: self.wal.symlink_metadata()?.len(),
            used_bytes: u64::from(u32::from_ne_bytes(frames)) * (page_bytes + FRAME_HEADER_BYTES),
        })
    }

    /// Measures the log again. Fails if it has grown since it had the `earlier` size, and is too large.
    fn check_growth(&self, earlier: LogSize) -> io::Result<LogSize> {
        let log = self.observe()?;
        let grown_to = if log.file_bytes > earlier.file_bytes {
            log.file_bytes
        } else if log.used_bytes > earlier.used_bytes {
            log.used_bytes
        } else {
            return Ok(log);
        };

        // The next checkpoint can add the size of the log to the database, and the log grows until then.
        let space = fstatvfs(&self.shm)?;
        let limit = MAX_LOG_BYTES.min(space.f_bavail.saturating_mul(space.f_frsize) / 2);
        if grown_to > limit {
            return Err(io::Error::other(
                "the log has outgrown 256 MiB or half of the free space",
            ));
        }
        Ok(log)
    }
}
