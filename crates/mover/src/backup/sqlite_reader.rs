//! The process that holds a read transaction on a live SQLite database while the engine copies its files
//! (`docs/design/backups.md#sqlite-in-wal-mode`).
//!
//! The transaction keeps every page that the application overwrites in the write-ahead log. It ends as soon as it could
//! harm the application. Only SQLite's library takes locks, and this module merely observes those of other processes.

use holdfast_engine::backup::databases::{SHM_SUFFIX, WAL_SUFFIX, with_suffix};
use holdfast_engine::backup::sample::open;
use holdfast_engine::fs_type;
use rusqlite::{Connection, OpenFlags};
use rustix::fs::{StatVfsMountFlags, fstatfs, fstatvfs};
use rustix::process::{Flock, FlockType, Signal, fcntl_getlk, set_parent_process_death_signal};
use std::fs::{File, Metadata};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

/// The bytes of the `-shm` file that SQLite locks (<https://sqlite.org/walformat.html#wal_locks>).
const WRITE_LOCK: Range<u64> = 120..121;
const CHECKPOINT_LOCK: Range<u64> = 121..122;
const READ_LOCKS: Range<u64> = 123..128;
/// Every connection holds this lock for as long as it is open.
const CONNECTION_LOCK: Range<u64> = 128..129;
/// The offsets in the `-shm` file of the log's number of frames, and of the number that checkpoints have copied.
const FRAME_COUNTS: [u64; 2] = [16, 96];

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the backup waits for a log that is about to be reset.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TRANSACTION: Duration = Duration::from_mins(15);
const MAX_CLOSED: Duration = Duration::from_secs(1);
/// A writer beside a passive checkpoint takes the same locks as a waiting checkpoint, but only briefly.
const MAX_CHECKPOINT_WAIT: Duration = Duration::from_millis(100);

/// An error says why the transaction has ended or has never begun.
type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Implements [`holdfast_engine::backup::databases::READER_ARGUMENT`].
pub(crate) fn main(database: &Path) -> ExitCode {
    match hold_transaction(database) {
        Ok(()) => ExitCode::SUCCESS,
        Err(cause) => {
            eprintln!("no read transaction protects {database:?}: {cause}");
            ExitCode::FAILURE
        }
    }
}

fn hold_transaction(database: &Path) -> Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let mut monitor = Monitor::new(database)?;

    // A named pipe in the place of one of the files blocks SQLite forever.
    let uri = read_only_uri(database);
    let opening = thread::spawn(move || begin(&uri));
    if !monitor.wait(OPEN_TIMEOUT, |_| opening.is_finished())? {
        return Err("opening the database takes too long".into());
    }
    let _connection = opening.join().map_err(|_| "SQLite's thread panicked")??;

    // No reader can keep the next write from resetting a log that is fully checkpointed. It then cannot be reset again.
    monitor.wait(RESET_TIMEOUT, |monitor| !monitor.is_fully_checkpointed())?;
    writeln!(io::stdout())?;

    let backup = thread::spawn(|| io::copy(&mut io::stdin(), &mut io::sink()));
    if !monitor.wait(MAX_TRANSACTION, |_| backup.is_finished())? {
        return Err("the backup takes longer than 15 minutes".into());
    }
    Ok(())
}

fn read_only_uri(database: &Path) -> String {
    let bytes = database.as_os_str().as_encoded_bytes().iter();
    let escaped: String = bytes.map(|byte| format!("%{byte:02x}")).collect();
    format!("file:{escaped}?mode=ro&readonly_shm=1")
}

fn begin(uri: &str) -> rusqlite::Result<Connection> {
    let flags =
        OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI | OpenFlags::SQLITE_OPEN_NOFOLLOW;
    let connection = Connection::open_with_flags(uri, flags)?;

    // This statement reads the first page, and parses none of the untrusted schema.
    connection.execute_batch("BEGIN")?;
    connection.query_row("PRAGMA schema_version", [], |_| Ok(()))?;
    Ok(connection)
}

/// Checks that the transaction does not harm the application.
struct Monitor {
    /// Must outlive the connection, whose locks end when this file is closed.
    shm: File,
    wal_path: PathBuf,
    /// The log's metadata at the last check.
    wal: Metadata,
    /// When the application was last seen to have the database open.
    open_at: Instant,
    /// The application has closed the database, and has not written since.
    has_closed: bool,
    /// When no checkpoint was last seen to wait.
    unblocked_at: Instant,
}

impl Monitor {
    /// Fails unless it is safe to open the database.
    fn new(database: &Path) -> Result<Self> {
        let wal_path = with_suffix(database, WAL_SUFFIX);
        let monitor = Self {
            shm: open(&with_suffix(database, SHM_SUFFIX))?,
            wal: wal_path.symlink_metadata()?,
            wal_path,
            open_at: Instant::now(),
            has_closed: false,
            unblocked_at: Instant::now(),
        };

        if !fstatvfs(&monitor.shm)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Err("the volume is not mounted read-only".into());
        }
        if !fs_type::LOCAL.contains(&fstatfs(&monitor.shm)?.f_type) {
            return Err("the volume is not a local file system".into());
        }
        if !monitor.is_locked(CONNECTION_LOCK)? {
            return Err("no application has the database open".into());
        }
        Ok(monitor)
    }

    /// Returns whether `is_done` became true within the `timeout`. Fails as soon as the transaction must end.
    fn wait(&mut self, timeout: Duration, is_done: impl Fn(&Self) -> bool) -> Result<bool> {
        let started = Instant::now();
        loop {
            let is_done = is_done(self);
            self.check()?;
            if is_done || started.elapsed() >= timeout {
                return Ok(is_done);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn check(&mut self) -> Result<()> {
        let now = Instant::now();
        let wal = self.wal_path.symlink_metadata()?;

        // A restarted application may be waiting for an exclusive lock, so only a write shows that it runs again.
        let is_written = wal.modified()? != self.wal.modified()?;
        self.has_closed = !is_written && (self.has_closed || !self.is_locked(CONNECTION_LOCK)?);

        // Another backup's reader also has a connection, and is recognized by its read lock.
        if is_written || (!self.has_closed && !self.is_locked(READ_LOCKS)?) {
            self.open_at = now;
        }
        if now - self.open_at >= MAX_CLOSED {
            return Err("the application seems to have closed the database".into());
        }
        if self.shm.metadata()?.nlink() == 0 {
            return Err("the file with its locks was deleted".into());
        }

        if !(self.is_locked(CHECKPOINT_LOCK)? && self.is_locked(WRITE_LOCK)?) {
            self.unblocked_at = now;
        }
        if now - self.unblocked_at >= MAX_CHECKPOINT_WAIT {
            return Err("a checkpoint of the application waits for the transaction".into());
        }

        // The next checkpoint can add the size of the log to the database, and the log grows until then.
        let space = fstatvfs(&self.shm)?;
        if wal.len() > self.wal.len() && space.f_bavail.saturating_mul(space.f_frsize) / 2 < wal.len() {
            return Err("the volume has too little room for the growing log".into());
        }

        self.wal = wal;
        Ok(())
    }

    /// Whether another process locks one of these bytes. Its PID is unknown, because it runs in another pod.
    fn is_locked(&self, bytes: Range<u64>) -> io::Result<bool> {
        let query = Flock {
            start: bytes.start,
            length: bytes.end - bytes.start,
            ..FlockType::WriteLock.into()
        };
        Ok(fcntl_getlk(&self.shm, &query)?.is_some())
    }

    /// Whether the log has frames, and the database has all of them.
    fn is_fully_checkpointed(&self) -> bool {
        let [frames, copied] = FRAME_COUNTS.map(|offset| {
            let mut count = [0; 4];
            self.shm
                .read_exact_at(&mut count, offset)
                .map_or(0, |()| u32::from_ne_bytes(count))
        });
        frames > 0 && frames == copied
    }
}
