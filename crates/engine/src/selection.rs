//! The files and directories of a snapshot that a restore or a check is limited to.

use crate::files::{Reader, real_path, typable};
use crate::{EngineError, ErrorClass, SnapshotInfo, outage};
use std::path::{Component, Path, PathBuf};

/// Normalized relative paths.
pub(crate) struct Selection(Vec<PathBuf>);

pub(crate) fn rejected(path: &Path, why: &str, remedy: &str) -> EngineError {
    EngineError::explained(
        ErrorClass::Failed,
        "cannot restore spec.selection.paths",
        format!("\"{}\" {why}", typable(path)),
        remedy,
    )
}

impl Selection {
    pub(crate) fn parse(paths: &[String]) -> Result<Self, EngineError> {
        let mut parsed = Vec::new();
        for path in paths.iter().map(Path::new) {
            let relative: PathBuf = path
                .components()
                .filter(|part| matches!(part, Component::Normal(_)))
                .collect();
            if relative.as_os_str().is_empty() || path.components().any(|part| part == Component::ParentDir) {
                return Err(rejected(
                    path,
                    "must be below the volume's root and must not contain `..`",
                    "Correct the path",
                ));
            }
            parsed.push(relative);
        }

        Ok(Self(parsed))
    }

    /// Replaces each path with the one that its user means in `snapshot`.
    pub(crate) fn resolve(self, reader: &dyn Reader, snapshot: &SnapshotInfo) -> Result<Self, EngineError> {
        let paths = self
            .0
            .iter()
            .map(|path| outage::retry(|| real_path(reader, snapshot, path)));
        paths.collect::<Result<_, _>>().map(Self)
    }

    /// Whether `path` is selected or is a parent of a selected path.
    pub(crate) fn leads_through(&self, path: &Path) -> bool {
        self.0.iter().any(|selected| selected.starts_with(path))
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `path` is selected or is inside a selected directory.
    pub(crate) fn includes(&self, path: &Path) -> bool {
        self.is_everything() || self.0.iter().any(|selected| path.starts_with(selected))
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.0.iter().any(|selected| selected == path)
    }

    /// Fails unless `is_in_backup` holds for every selected path.
    pub(crate) fn require_all(&self, is_in_backup: impl Fn(&Path) -> bool) -> Result<(), EngineError> {
        let Some(missing) = self.0.iter().find(|path| !is_in_backup(path)) else {
            return Ok(());
        };
        let remedy = if missing.to_string_lossy().contains(['*', '?']) {
            "Name each file or directory, because a path cannot contain wildcards"
        } else {
            "Give the exact path from the volume's root"
        };
        Err(rejected(missing, "is not in the backup", remedy))
    }
}
