//! Inspects a directory before kopia opens or creates a repository in it.
//!
//! kopia would create a repository among unrelated files, create a missing directory, and retry for minutes
//! on a path that is a file. Creation is allowed only in an empty directory or over an interrupted creation.

use crate::backup::system_entries::{is_system_name, system_names};
use crate::error::NOT_EMPTY_ADVICE;
use crate::{EngineError, ErrorClass, Location};
use std::fs;
use std::io;
use std::path::Path;

/// The format blob, which marks a directory as a kopia repository.
pub const FORMAT: &str = "kopia.repository.f";

/// Data directories, named after the first letter of their blob ids.
const DATA: [&str; 4] = ["p", "q", "x", "n"];

/// Files written before the format file, and thus left by an interrupted creation.
const BEFORE_FORMAT: [&str; 2] = [".shards", "kopia.blobcfg.f"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Contents {
    /// No such directory.
    Absent,
    /// Empty, apart from leftovers of an interrupted creation.
    Empty,
    Repository,
    /// Repository data without the format file.
    LostFormat,
    /// Contains the named unrelated entry.
    Foreign(String),
}

/// Classifies the directory. A read error is [`ErrorClass::Unreachable`].
pub(super) fn inspect(root: &Path) -> Result<Contents, EngineError> {
    classify(root).map_err(|cause| EngineError::unreadable(root, &cause))
}

fn classify(root: &Path) -> io::Result<Contents> {
    let entries = match fs::read_dir(root) {
        Ok(entries) => entries,
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(Contents::Absent),
        Err(cause) => return Err(cause),
    };

    let mut has_format = false;
    let mut has_data = false;
    let mut foreign = None;
    let mut not_directory = None;
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let unfinished = BEFORE_FORMAT.iter().any(|known| name.starts_with(known));
        if name == FORMAT {
            has_format = true;
        } else if DATA.contains(&name.as_str()) {
            if entry.file_type()?.is_dir() {
                has_data = true;
            } else {
                not_directory = Some(name);
            }
        } else if !is_system_name(&name) && !unfinished && !name.starts_with(&format!("{FORMAT}.tmp")) {
            foreign = Some(name);
        }
    }

    if has_format {
        // kopia would retry listing it forever.
        if let Some(name) = not_directory {
            let why = format!("`{name}` is not a directory");
            return Err(io::Error::new(io::ErrorKind::NotADirectory, why));
        }
        return Ok(Contents::Repository);
    }
    if has_data {
        return Ok(Contents::LostFormat);
    }
    Ok(foreign
        .or(not_directory)
        .map_or(Contents::Empty, Contents::Foreign))
}

/// Fails with [`ErrorClass::Unreachable`] unless `root` still holds a repository.
pub(super) fn require_repository(root: &Path) -> Result<(), EngineError> {
    let reason = match inspect(root)? {
        Contents::Repository => return Ok(()),
        Contents::Absent => "the directory no longer exists",
        Contents::Empty => "the directory is empty",
        Contents::LostFormat => "`kopia.repository.f` is missing",
        Contents::Foreign(_) => "the directory contains only unrelated files",
    };
    Err(EngineError::unreadable(root, &io::Error::other(reason)))
}

/// `--prefix` arguments that together list every blob. Without a prefix kopia walks all directories, fails on
/// a root-owned `lost+found` and counts the copies in `.snapshot`.
pub(super) fn listings(at: &Location) -> Vec<Option<&'static str>> {
    const KINDS: [&str; 8] = [
        "--prefix=_",
        "--prefix=kopia",
        "--prefix=m",
        "--prefix=n",
        "--prefix=p",
        "--prefix=q",
        "--prefix=s",
        "--prefix=x",
    ];

    match at.directory() {
        Some(root) if system_names().any(|name| root.join(name).exists()) => KINDS.map(Some).into(),
        Some(_) | None => vec![None],
    }
}

/// Creates the directory and removes leftovers of an interrupted creation. Fails if it contains anything
/// else.
pub(super) fn prepare(root: &Path) -> Result<(), EngineError> {
    let rejected = |why: String, advice: &str| {
        let context = format!("cannot create a repository in {}", root.display());
        Err(EngineError::new(ErrorClass::Failed, context, why, advice))
    };

    match inspect(root)? {
        Contents::Absent | Contents::Empty => {}
        Contents::Repository => {
            return rejected("a repository already exists".to_owned(), "Connect to it instead");
        }
        Contents::LostFormat => {
            return rejected(
                format!("the directory has repository data but `{FORMAT}` is missing"),
                "Restore that file from a copy; creating a new repository would make the data unreadable",
            );
        }
        Contents::Foreign(name) => {
            return rejected(
                format!("the directory is not empty (it has `{name}`)"),
                NOT_EMPTY_ADVICE,
            );
        }
    }

    fs::create_dir_all(root).map_err(|cause| EngineError::unreadable(root, &cause))?;
    for name in BEFORE_FORMAT {
        match fs::remove_file(root.join(name)) {
            Ok(()) => {}
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => {}
            Err(cause) => return Err(EngineError::unreadable(root, &cause)),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn classifies_directory_contents() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("repository");
        assert_eq!(inspect(&root).unwrap(), Contents::Absent);
        prepare(&root).unwrap();
        fs::create_dir(root.join("lost+found")).unwrap();
        fs::create_dir(root.join("@eaDir")).unwrap();
        fs::write(root.join("kopia.blobcfg.f"), "x").unwrap();
        fs::write(root.join(".shards"), "x").unwrap();
        assert_eq!(inspect(&root).unwrap(), Contents::Empty);
        prepare(&root).unwrap();
        assert!(
            !root.join("kopia.blobcfg.f").exists(),
            "the leftover would make kopia fail"
        );
        fs::write(root.join("holiday.jpg"), "x").unwrap();
        assert_eq!(
            inspect(&root).unwrap(),
            Contents::Foreign("holiday.jpg".to_owned())
        );
        assert!(prepare(&root).unwrap_err().to_string().contains("holiday.jpg"));
        fs::create_dir(root.join("q")).unwrap();
        assert_eq!(inspect(&root).unwrap(), Contents::LostFormat);
        assert!(prepare(&root).unwrap_err().to_string().contains(FORMAT));
        fs::write(root.join(FORMAT), "x").unwrap();
        assert_eq!(inspect(&root).unwrap(), Contents::Repository);
        assert!(prepare(&root).is_err());
        require_repository(&root).unwrap();
        fs::write(root.join("x"), "x").unwrap();
        assert_eq!(
            require_repository(&root).unwrap_err().class(),
            ErrorClass::Unreachable
        );
        let class = |path: &Path| inspect(path).unwrap_err().class();
        assert_eq!(class(&root.join(FORMAT)), ErrorClass::Unreachable);
        assert_eq!(class(&root.join(FORMAT).join("sub")), ErrorClass::Unreachable);
    }
}
