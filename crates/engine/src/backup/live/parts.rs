//! Recognizes the parts of a volume that each need an instant of their own, by the names of their files.

use super::capture::Role;
use crate::backup::databases::{WAL_HEADER_BYTES, Watch, is_log_or_manifest};
use crate::database_logs::{database_name, is_wal};
use crate::restore::Handle;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::path::{Path, PathBuf};

/// InnoDB keeps its checkpoints in the first 12 KiB of its log.
const LOG_HEADER_BYTES: u64 = 12 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Postgres,
    /// InnoDB, which MariaDB and MySQL use, or MongoDB's WiredTiger.
    Server,
    /// LevelDB, RocksDB or Redis's AOF.
    Manifest,
    Git,
    /// SQLite, or another database in one file. The other parts are directories.
    Sqlite,
    /// Everything else.
    Rest,
}

/// The part that has the file `marker`, which the survey has found by its name.
pub(super) fn marked(marker: &Path) -> Option<(&Path, Kind)> {
    let directory = marker.parent()?;
    let has = |name| {
        directory
            .join(name)
            .symlink_metadata()
            .is_ok_and(|found| found.is_dir())
    };
    match marker.file_name()?.to_str()? {
        "pg_control" => Some((directory.parent()?, Kind::Postgres)),
        "HEAD" => (has("objects") && has("refs")).then_some((directory, Kind::Git)),
        _ => Some((directory, Kind::Server)),
    }
}

/// The parts of the volume at `root`, sorted by path.
pub(super) fn recognize(root: &Path, markers: &[PathBuf], watch: &Watch<'_>) -> Vec<(PathBuf, Kind)> {
    let manifests = watch
        .manifests()
        .filter_map(|path| Some((path.parent()?, Kind::Manifest)));
    let all = markers
        .iter()
        .filter_map(|marker| marked(marker))
        .chain(manifests);
    let all = all.chain(watch.single_files().map(|path| (path, Kind::Sqlite)));

    let mut parts: Vec<_> = all.filter(|(path, _)| path.starts_with(root)).collect();
    parts.sort_unstable();
    // Any directory of a server or a Git repository can be its own. The others can share theirs with an application.
    parts.dedup_by(|inner, outer| {
        inner.0 == outer.0 || (inner.0.starts_with(outer.0) && matches!(outer.1, Kind::Server | Kind::Git))
    });
    parts
        .into_iter()
        .map(|(path, kind)| (path.to_owned(), kind))
        .collect()
}

pub(super) fn subdirectories(parent: &Handle) -> impl Iterator<Item = (OsString, Handle)> {
    let names = parent.names().unwrap_or_default().into_iter();
    names.filter_map(|name| Some((name.clone(), parent.directory(name.as_ref()).ok()?)))
}

/// Whether a directory beside a manifest has tables or logs, which RocksDB can keep apart from it.
pub(super) fn has_tables(directory: &Handle) -> bool {
    directory.names().unwrap_or_default().iter().any(|name| {
        let (number, extension) = name
            .to_str()
            .and_then(|name| name.split_once('.'))
            .unwrap_or_default();
        number.parse::<u64>().is_ok() && ["log", "sst", "blob"].contains(&extension)
    })
}

/// Whether a directory in PostgreSQL's data directory is its own.
pub(super) fn is_of_postgres(name: &OsStr) -> bool {
    name == "base" || name == "global" || name.as_encoded_bytes().starts_with(b"pg_")
}

fn names(path: &Path) -> (&str, &str) {
    let mut names = path.iter().rev().map(|name| name.to_str().unwrap_or_default());
    (names.next().unwrap_or_default(), names.next().unwrap_or_default())
}

impl Kind {
    pub(super) fn is_database(self) -> bool {
        !matches!(self, Self::Git | Self::Rest)
    }

    /// Whether the database recovers from this file.
    pub(super) fn is_log(self, path: &Path) -> bool {
        if !self.is_database() {
            return false;
        }
        match (self, names(path)) {
            (Self::Postgres, (name, "pg_wal" | "pg_xlog")) => name.len() == 24,
            (Self::Server, (name, "#innodb_redo")) => !name.ends_with("_tmp"),
            (Self::Server, (name, "journal")) if name.starts_with("WiredTigerLog.") => true,
            (Self::Server, (name, _)) => name.starts_with("ib_logfile"),
            (Self::Sqlite, _) => is_wal(path.as_os_str()),
            _ => false,
        }
    }

    /// Whether the entry leads to files of the database that are elsewhere.
    pub(super) fn is_tablespace(self, path: &Path, found: &Metadata) -> bool {
        let ends_with = |ending| names(path).0.ends_with(ending);
        match self {
            Self::Postgres => names(path).1 == "pg_tblspc",
            Self::Server => ends_with(".isl") || (found.is_symlink() && !ends_with(".sock")),
            Self::Manifest | Self::Git | Self::Sqlite | Self::Rest => false,
        }
    }

    pub(super) fn role(self, path: &Path, watch: &Watch<'_>) -> Role {
        let name = path.file_name().unwrap_or_default();
        let is_beside_database = database_name(name).is_some_and(|own| watch.has(&path.with_file_name(own)));
        let is_data = match self {
            _ if is_wal(name) && (is_beside_database || self == Self::Sqlite) => {
                return Role::Log(WAL_HEADER_BYTES);
            }
            _ if self.is_log(path) => return Role::Log(LOG_HEADER_BYTES),
            Self::Postgres | Self::Server => !is_only_appended(path),
            Self::Sqlite => true,
            Self::Manifest if is_log_or_manifest(name) => true,
            Self::Manifest | Self::Git | Self::Rest => is_beside_database || watch.is_overwritten(path),
        };
        if is_data { Role::Data } else { Role::Plain }
    }
}

/// Whether a server's file has its messages, its metrics or its binary log.
fn is_only_appended(path: &Path) -> bool {
    let (name, directory) = names(path);
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    let is_binary_log = extension.len() == 6 && extension.bytes().all(|byte| byte.is_ascii_digit());
    is_binary_log || ["log", "err", "csv"].contains(&extension) || directory == "diagnostic.data"
}
