//! Restores a Kopia snapshot into a directory with `kopia snapshot restore`.
//!
//! Only an id from a fresh listing is restored, because kopia treats any other string as an object id.

use super::classify::Phase;
use super::command::{Access, Call};
use super::{Connection, output};
use crate::{EngineError, ErrorClass, Existing, ProgressCounter, Repository, RestoreOptions, Restored};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// Flags of `snapshot restore`.
fn flags(options: &RestoreOptions) -> Vec<&'static str> {
    let mut flags = vec![if options.strict_metadata {
        "--no-ignore-permission-errors"
    } else {
        "--ignore-permission-errors"
    }];
    match options.existing {
        Existing::Replace => flags.extend([
            "--overwrite-files",
            "--overwrite-directories",
            "--overwrite-symlinks",
        ]),
        // kopia skips only identical files. A file that differs fails the restore instead of being replaced.
        Existing::Keep => flags.extend([
            "--skip-existing",
            "--no-overwrite-files",
            "--no-overwrite-symlinks",
        ]),
        Existing::Reject => flags.extend(["--no-overwrite-files", "--no-overwrite-symlinks"]),
    }
    let optional = [
        (options.delete_extra, "--delete-extra"),
        (!options.owners, "--skip-owners"),
        (options.sparse, "--write-sparse-files"),
        // Otherwise kopia writes through a symlink that has the name of a restored file.
        (!options.sparse, "--write-files-atomically"),
    ];
    flags.extend(
        optional
            .into_iter()
            .filter(|(enabled, _)| *enabled)
            .map(|(_, flag)| flag),
    );
    flags
}

/// Finds a symlink under `root` that points to a directory or dangles (the restore may create its target).
/// Does not descend into `skip`.
fn find_directory_symlink(root: &Path, skip: Option<&Path>) -> Result<Option<PathBuf>, (PathBuf, io::Error)> {
    let at = |path: &Path| {
        let path = path.to_owned();
        move |cause| (path, cause)
    };
    let entries = match fs::read_dir(root) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(at(root))?,
    };
    for entry in entries {
        let entry = entry.map_err(at(root))?;
        let path = entry.path();
        let kind = entry.file_type().map_err(at(&path))?;
        if kind.is_dir()
            && skip != Some(&path)
            && let Some(found) = find_directory_symlink(&path, skip)?
        {
            return Ok(Some(found));
        }
        if kind.is_symlink() && fs::metadata(&path).map_or(true, |destination| destination.is_dir()) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Parses the file count from `Restored 2 files, 2 directories and 0 symbolic links (200 KB).`
fn restored_files(stderr: &str) -> Option<u64> {
    let line = stderr.lines().find_map(|line| line.strip_prefix("Restored "))?;
    line.split(' ').next()?.parse().ok()
}

impl Connection {
    pub(super) fn restore_to(
        &self,
        id: &str,
        to: &Path,
        options: &RestoreOptions,
        meter: &ProgressCounter,
    ) -> Result<Restored, EngineError> {
        const CONTEXT: &str = "cannot restore the snapshot";
        let listing = self.list()?;
        let snapshot = output::is_manifest_id(id).then(|| listing.find(id)).flatten();
        let Some(snapshot) = snapshot else {
            return Err(EngineError::not_restored(format!(
                "there is no readable snapshot `{id}`"
            )));
        };
        let bytes = snapshot.sizes.map_or(0, |sizes| sizes.size_bytes);
        meter.set_total(bytes);
        let to = std::path::absolute(to).map_err(|cause| EngineError::not_restored(cause.to_string()))?;
        let links = if options.sparse {
            Ok(None)
        } else {
            // kopia cannot write through an inaccessible `lost+found`, but would fail on it halfway through
            // deleting.
            let lost_found = to.join("lost+found");
            let is_skipped = !options.delete_extra && lost_found.join(".").try_exists().is_err();
            find_directory_symlink(&to, is_skipped.then_some(&lost_found))
        };
        let link = links.map_err(|(path, cause)| {
            EngineError::new(
                ErrorClass::Failed,
                CONTEXT,
                format!("cannot check {} for symlinks: {cause}", path.display()),
                "Let the mover's user read the target, or restore into an empty volume",
            )
        })?;
        if let Some(link) = link {
            return Err(EngineError::new(
                ErrorClass::Failed,
                CONTEXT,
                format!(
                    "{} is a dangling symlink or a symlink to a directory, and kopia would write \
                     through it",
                    link.display()
                ),
                "Remove the symlink, or restore into an empty volume",
            ));
        }
        let mut arguments: Vec<OsString> = vec!["snapshot".into(), "restore".into(), id.into()];
        arguments.push(to.clone().into());
        arguments.extend(flags(options).into_iter().map(OsString::from));
        let reported = AtomicU64::new(0);
        let on_progress = |done: u64| {
            // kopia rounds the byte counts.
            let before = reported.fetch_max(done.min(bytes), Ordering::Relaxed);
            meter.add(done.min(bytes).saturating_sub(before));
        };
        let call = Call::new(CONTEXT, Access::ReadOnly, arguments).without_timeout();
        let result = self.run_checked_in(Phase::Restoring, &call.with_progress(&on_progress))?;
        on_progress(bytes);
        Ok(Restored {
            files: restored_files(&result.stderr).unwrap_or_default(),
            bytes,
            mismatches: self.verify_metadata(snapshot.root.as_deref(), &to, options),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_restored_file_count_and_maps_options_to_flags() {
        let text = include_str!("../../tests/fixtures/kopia-transcripts.json");
        let runs: Vec<serde_json::Value> = serde_json::from_str(text).unwrap();
        let run = runs.iter().find(|r| r["case"] == "restore").unwrap();
        assert_eq!(restored_files(run["stderr"].as_str().unwrap()), Some(2));
        assert_eq!(restored_files("Restoring to local filesystem"), None);
        let options = RestoreOptions {
            existing: Existing::Keep,
            delete_extra: false,
            owners: false,
            sparse: true,
            strict_metadata: false,
        };
        assert_eq!(
            flags(&options),
            [
                "--ignore-permission-errors",
                "--skip-existing",
                "--no-overwrite-files",
                "--no-overwrite-symlinks",
                "--skip-owners",
                "--write-sparse-files"
            ]
        );
        let strict = RestoreOptions {
            strict_metadata: true,
            ..options
        };
        assert_eq!(flags(&strict)[0], "--no-ignore-permission-errors");
        assert!(!flags(&RestoreOptions::default()).contains(&"--delete-extra"));
        assert!(flags(&RestoreOptions::default()).contains(&"--write-files-atomically"));
    }

    #[test]
    fn finds_nested_directory_symlink() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("deep/er")).unwrap();
        let find = |path: &Path| find_directory_symlink(path, None).unwrap();
        std::os::unix::fs::symlink("er", dir.path().join("deep/link")).unwrap();
        assert!(find(dir.path()).unwrap().ends_with("deep/link"));
        fs::remove_dir(dir.path().join("deep/er")).unwrap();
        assert!(find(dir.path()).is_some(), "dangling symlink");
        fs::write(dir.path().join("deep/er"), "").unwrap();
        assert_eq!(find(dir.path()), None, "a symlink to a file is safe to replace");
        assert_eq!(find(&dir.path().join("absent")), None);
        assert!(
            find_directory_symlink(&dir.path().join("deep/er"), None).is_err(),
            "not a directory"
        );
    }
}
