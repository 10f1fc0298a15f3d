//! Writes a list of the files in a snapshot to the pod's log, for `kubectl holdfast ls`.

use crate::run::{Failed, failure, log};
use holdfast_engine::files::{FileInfo, FileKind};
use holdfast_engine::{Listing, Repository};
use holdfast_protocol::files::{File, FileQuery, LOG_LIMIT, Line};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::RestoreResult;
use serde_json::json;
use std::path::{Component, Path, PathBuf};

/// Lists the snapshot `id`. Symlinks are not followed. Fails without a retry if the path does not exist.
pub(crate) fn run(
    repository: &dyn Repository,
    snapshots: &Listing,
    id: String,
    query: &FileQuery,
) -> Result<OperationResult, Failed> {
    let missing = || Failed {
        failure: failure(
            FailureClass::OperationFailed,
            format!(
                "{:?} is not in the snapshot. Paths are relative to the volume's root",
                query.path
            ),
        ),
        result: Box::new(OperationResult::Restore(RestoreResult::Incomplete)),
    };
    let wanted: PathBuf = Path::new(&query.path)
        .components()
        .filter(|part| !matches!(part, Component::RootDir | Component::CurDir))
        .collect();
    let mut found = wanted.as_os_str().is_empty();
    let (mut entries, mut length) = (0_usize, 0_usize);
    repository.walk_files(snapshots.find(&id).ok_or_else(missing)?, &mut |path, info| {
        found |= path == wanted;
        if wanted.starts_with(path) && info.kind == FileKind::Directory {
            return true;
        }
        if !path.starts_with(&wanted) {
            return false;
        }
        let line = json!(Line::File(describe(path, info))).to_string();
        length += line.len();
        if length > LOG_LIMIT {
            return false;
        }
        log(&line);
        entries += 1;
        query.recursive
    })?;
    if !found {
        return Err(missing());
    }
    let truncated = length > LOG_LIMIT;
    log(&json!(Line::End { entries, truncated }).to_string());
    Ok(OperationResult::Restore(RestoreResult::Restored {
        snapshot_id: id,
        files: 0,
        bytes: 0,
        not_set: None,
    }))
}

fn describe(path: &Path, info: FileInfo) -> File {
    let (kind, size) = match info.kind {
        FileKind::File(size) => ("file", size),
        FileKind::Directory => ("directory", 0),
        FileKind::Symlink => ("symlink", 0),
        FileKind::Special => ("special", 0),
    };
    let (uid, gid, mode) = info.access;
    File {
        path: path.to_string_lossy().into_owned(),
        kind: kind.to_owned(),
        size,
        mode,
        uid,
        gid,
        modified: info.modified,
    }
}
