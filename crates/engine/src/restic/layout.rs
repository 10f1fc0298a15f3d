//! Inspects a directory or S3 prefix before a Restic repository is opened or created in it.
//!
//! Creation may replace leftovers of an interrupted creation, but never unrelated files or a repository that
//! lost its config.

use crate::backup::system_entries::is_system_name;
use crate::error::NOT_EMPTY_ADVICE;
use crate::{EngineError, ErrorClass};
use std::fs;
use std::io;
use std::path::Path;

/// Directories whose files must never be lost.
const DATA_DIRECTORIES: [&str; 3] = ["data", "index", "snapshots"];

pub(super) const LOCKS: &str = "locks";

/// Whether this file or directory can remain after the creation of a repository was interrupted. rustic writes `config` to a
/// temporary file with a random suffix, and then renames it.
fn is_leftover(name: &str) -> bool {
    ["keys", LOCKS].contains(&name) || name.starts_with("config-tmp-")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Contents {
    /// Has a `config` file.
    Repository,
    /// Empty, apart from leftovers of an interrupted creation.
    Empty,
    /// A repository's files without the config.
    LostConfig,
    /// Contains the named unrelated entry.
    Foreign(String),
}

/// Classifies the directory; a missing one counts as empty. A read error is [`ErrorClass::Unreachable`].
pub(super) fn inspect(root: &Path) -> Result<Contents, EngineError> {
    classify(root).map_err(|cause| EngineError::unreadable(root, &cause))
}

fn classify(root: &Path) -> io::Result<Contents> {
    let entries = match fs::read_dir(root) {
        Ok(entries) => entries,
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(Contents::Empty),
        Err(cause) => return Err(cause),
    };

    let mut names = Vec::new();
    for entry in entries {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    classify_names(names, |name| has_files(&root.join(name)))
}

/// Classifies by top-level names. `contains_files` reports whether a data directory contains any file.
pub(super) fn classify_names<E>(
    names: Vec<String>,
    mut contains_files: impl FnMut(&str) -> Result<bool, E>,
) -> Result<Contents, E> {
    if names.iter().any(|name| name == "config") {
        return Ok(Contents::Repository);
    }

    let mut foreign = None;
    let mut has_data = false;
    for name in names {
        if DATA_DIRECTORIES.contains(&name.as_str()) {
            has_data |= contains_files(&name)?;
        } else if !is_leftover(&name) && !is_system_name(&name) {
            foreign = Some(name);
        }
    }

    Ok(match foreign {
        Some(name) => Contents::Foreign(name),
        None if has_data => Contents::LostConfig,
        None => Contents::Empty,
    })
}

fn has_files(path: &Path) -> io::Result<bool> {
    if !fs::symlink_metadata(path)?.is_dir() {
        return Ok(true);
    }
    for entry in fs::read_dir(path)? {
        if has_files(&entry?.path())? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails unless a repository may be created at the location.
pub(super) fn require_empty(found: Contents, location: impl std::fmt::Display) -> Result<(), EngineError> {
    let rejected = |why: String, advice: &str| {
        let context = format!("cannot create a repository in {location}");
        Err(EngineError::new(ErrorClass::Failed, context, why, advice))
    };

    match found {
        Contents::Empty => Ok(()),
        Contents::Repository => rejected("a repository already exists".to_owned(), "Connect to it instead"),
        Contents::LostConfig => rejected(
            "the location has repository data but `config` is missing".to_owned(),
            "Restore that file from a copy; creating a new repository would make the data unreadable",
        ),
        Contents::Foreign(name) => rejected(
            format!("the location is not empty (it has `{name}`)"),
            NOT_EMPTY_ADVICE,
        ),
    }
}

/// Checks that the directory is empty and removes the keys of an interrupted creation, which could not
/// decrypt the new config.
pub(super) fn prepare(root: &Path) -> Result<(), EngineError> {
    require_empty(inspect(root)?, root.display())?;

    let keys = root.join("keys");
    match fs::remove_dir_all(&keys) {
        Ok(()) => Ok(()),
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(cause) => Err(EngineError::unreadable(&keys, &cause)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn classifies_directory_contents() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        assert_eq!(inspect(&root.join("absent")).unwrap(), Contents::Empty);
        assert_eq!(inspect(root).unwrap(), Contents::Empty);
        fs::create_dir(root.join("lost+found")).unwrap();
        fs::create_dir(root.join("@eaDir")).unwrap();
        fs::create_dir_all(root.join("data/00")).unwrap();
        fs::create_dir_all(root.join("keys")).unwrap();
        fs::write(root.join("keys/stale"), "x").unwrap();
        fs::write(root.join("config-tmp-"), "").unwrap();
        assert_eq!(inspect(root).unwrap(), Contents::Empty);
        prepare(root).unwrap();
        assert!(!root.join("keys").exists());
        fs::write(root.join("data/00/pack"), "x").unwrap();
        assert_eq!(inspect(root).unwrap(), Contents::LostConfig);
        assert!(prepare(root).unwrap_err().to_string().contains("config"));
        fs::write(root.join("holiday.jpg"), "x").unwrap();
        assert_eq!(
            inspect(root).unwrap(),
            Contents::Foreign("holiday.jpg".to_owned())
        );
        assert!(prepare(root).unwrap_err().to_string().contains("holiday.jpg"));
        fs::write(root.join("config"), "x").unwrap();
        assert_eq!(inspect(root).unwrap(), Contents::Repository);
        assert!(prepare(root).is_err());
        fs::write(root.join("file"), "x").unwrap();
        assert_eq!(
            inspect(&root.join("file")).unwrap_err().class(),
            ErrorClass::Unreachable
        );
    }
}
