//! The restore operation: writes a snapshot into the mounted target volume.
//!
//! The repository is only read. A non-empty target is rejected unless the job spec allows it or a marker file
//! shows an earlier attempt of the same restore. A target that contains a backup repository is always
//! rejected. Metadata that cannot be restored is logged and counted.

use crate::plan::IdStability;
use crate::post::ResultsClient;
use crate::resolve::{all_readable, source_of};
use crate::run::{Failed, failure, log};
use crate::settings::Settings;
use holdfast_core::units;
use holdfast_engine::{
    Attribute, Existing as EngineExisting, Listing, Mismatch, ProgressCounter, Repository, RestoreOptions,
    Restored, SYSTEM_DIRECTORIES, Skipped, SnapshotInfo,
};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::{
    EXAMPLES_LIMIT, Existing, Progress, Rejection, RestoreItem, RestoreResult, Unrestored, example,
};
use holdfast_protocol::work::ResultsEndpoint;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Maximum log lines about unrestored metadata.
const MAX_LOG_LINES: usize = 10_000;
/// Directories where file servers expose volume snapshots. On some servers, deleting an entry destroys the
/// snapshot.
const SERVER_SNAPSHOTS: [&str; 2] = [".snapshot", ".zfs"];
/// Name prefix of the file that marks an unfinished restore.
const MARKER: &str = ".holdfast-restore-";
/// Name prefix of a Kopia repository's format file.
const KOPIA_FORMAT: &str = "kopia.repository";
/// Entries that every Restic repository has.
const RESTIC_PARTS: [&str; 3] = ["config", "keys", "snapshots"];

pub(crate) fn run(
    repository: &dyn Repository,
    item: &RestoreItem,
    ids: IdStability,
    endpoint: Option<&ResultsEndpoint>,
    settings: &Settings,
) -> Result<OperationResult, Failed> {
    let to = Path::new(&item.to);
    let snapshots = repository.list()?;
    let id = pick(&snapshots, item, ids)?;
    if let Some(query) = &item.listing {
        return crate::files::run(repository, &snapshots, id, query);
    }
    drop(snapshots);
    let Prepared { marker, resumed } = prepare(to, item)?;
    let options = RestoreOptions {
        existing: match item.options.existing {
            Existing::Keep => EngineExisting::Keep,
            Existing::Replace => EngineExisting::Replace,
            // The target holds only files from an earlier attempt.
            Existing::Reject if resumed => EngineExisting::Replace,
            Existing::Reject => EngineExisting::Reject,
        },
        delete_extra: item.options.delete_extra,
        owners: item.options.owners,
        sparse: item.options.sparse && item.options.existing == Existing::Reject,
        strict_metadata: item.options.strict_metadata,
        ignore_errors: item.options.ignore_errors,
        parallel: item.options.parallel,
        skip_times: item.options.skip_times,
        skip_permissions: item.options.skip_permissions,
        atomic: item.options.atomic,
        paths: item.paths.clone(),
    };
    log(&format!("restoring snapshot {id} into {}", to.display()));
    let client = endpoint.map(|endpoint| ResultsClient::new(endpoint, settings));
    let meter = ProgressCounter::default();
    let restored = with_progress(&meter, client, || repository.restore(&id, to, &options, &meter));
    // A later retry would overwrite the data that the application has written in the meantime.
    // A selection has no marker file to resume from.
    let is_final =
        (item.options.existing == Existing::Replace || !item.paths.is_empty()) && meter.has_started_writing();
    let restored = match restored {
        Err(error) if is_final => {
            return Err(incomplete(format!(
                "{error}. The target may be partly overwritten, so the restore is not retried"
            )));
        }
        other => other?,
    };
    if let Some(marker) = marker
        && let Err(cause) = fs::remove_file(&marker)
        && cause.kind() != io::ErrorKind::NotFound
    {
        log(&format!(
            "cannot remove the marker file {}: {cause}",
            marker.display()
        ));
    }
    to_result(id, restored, item.options.strict_metadata)
}

fn to_result(
    snapshot_id: String,
    restored: Restored,
    strict_metadata: bool,
) -> Result<OperationResult, Failed> {
    let Restored {
        files,
        bytes,
        mismatches,
        skipped,
    } = restored;
    if !skipped.is_empty() {
        return Err(report_skipped(files, &skipped));
    }
    let not_set = mismatches.as_deref().map(count);
    for entry in mismatches.iter().flatten().take(MAX_LOG_LINES) {
        log(&format!(
            "not restored: {}: {}",
            entry.path,
            entry.attribute.describe()
        ));
    }
    let incomplete = not_set.as_ref().filter(|n| strict_metadata && !n.is_empty());
    let failure = incomplete.map(|n| {
        let first = n.examples.first().cloned().unwrap_or_default();
        let message = format!(
            "the files were restored, but some metadata could not be set (first: {first}). Set \
             spec.mover.privilegedMode or spec.options.ignorePermissionErrors to true"
        );
        failure(FailureClass::OperationFailed, message)
    });
    log(&format!("restored {files} files, {}", units::bytes(bytes)));
    let result = OperationResult::Restore(RestoreResult::Restored {
        snapshot_id,
        files,
        bytes,
        not_set,
    });
    match failure {
        None => Ok(result),
        Some(failure) => Err(Failed {
            failure,
            result: Box::new(result),
        }),
    }
}

fn report_skipped(files: u64, skipped: &[Skipped]) -> Failed {
    for entry in skipped {
        log(&format!("skipped {:?}: {}", entry.path, entry.reason));
    }
    let examples: Vec<_> = skipped
        .iter()
        .take(EXAMPLES_LIMIT)
        .map(|entry| &entry.path)
        .collect();
    incomplete(format!(
        "the restore is incomplete: {files} files were restored, and spec.options.ignoreErrors skipped {} \
         files or directories. The pod's log lists each with its error. First: {examples:?}",
        skipped.len()
    ))
}

fn incomplete(message: String) -> Failed {
    Failed {
        failure: failure(FailureClass::OperationFailed, message),
        result: Box::new(OperationResult::Restore(RestoreResult::Incomplete)),
    }
}

fn count(all: &[Mismatch]) -> Unrestored {
    let mut counted = Unrestored::default();
    for entry in all {
        match entry.attribute {
            Attribute::Owner(..) => counted.owners += 1,
            Attribute::Mode(_) => counted.modes += 1,
            Attribute::Time => counted.times += 1,
            Attribute::Xattr(_) => counted.xattrs += 1,
            Attribute::Special => counted.special_files += 1,
        }
    }
    let examples = all.iter().take(EXAMPLES_LIMIT);
    counted.examples = examples
        .map(|entry| example(&entry.path, &entry.attribute.describe()))
        .collect();
    counted
}

fn rejected(why: Rejection, message: String) -> Failed {
    Failed {
        failure: failure(FailureClass::OperationFailed, message),
        result: Box::new(OperationResult::Restore(RestoreResult::Rejected { why })),
    }
}

/// The current id of the snapshot to restore.
fn pick(listing: &Listing, item: &RestoreItem, ids: IdStability) -> Result<String, Failed> {
    if let Some(id) = find(listing, item, ids) {
        return Ok(id);
    }
    if ids == IdStability::MayChange || listing.unreadable.contains(&item.snapshot_id) {
        all_readable(listing)?;
    }
    let message = format!(
        "snapshot {} of {} is no longer in the repository. Restore a different snapshot",
        item.snapshot_id, item.source.path
    );
    Err(rejected(Rejection::SnapshotNotFound, message))
}

/// Finds the snapshot by id or, if ids can change, as the only one with the same source and start time.
fn find(listing: &Listing, item: &RestoreItem, ids: IdStability) -> Option<String> {
    let of_source = |info: &&SnapshotInfo| source_of(info) == item.source;
    if let Some(info) = listing.find(&item.snapshot_id).filter(of_source) {
        return Some(info.id.clone());
    }
    match (ids, item.start_time) {
        (IdStability::MayChange, Some(start)) => {
            let mut same = listing.snapshots.iter().filter(of_source).filter(|info| {
                // Kubernetes timestamps have only whole seconds.
                let coarse = start.subsec_nanosecond() == 0;
                info.start == start || (coarse && info.start.as_second() == start.as_second())
            });
            let found = same.next()?;
            same.next().is_none().then(|| found.id.clone())
        }
        (IdStability::MayChange, None) | (IdStability::Fixed, _) => None,
    }
}

/// A target that may be written to.
#[derive(Debug)]
struct Prepared {
    /// The marker file, if the target was empty.
    marker: Option<PathBuf>,
    /// Whether an earlier attempt left the marker.
    resumed: bool,
}

fn is_repository(names: &[OsString], to: &Path) -> bool {
    let kopia = names
        .iter()
        .any(|name| name.to_string_lossy().starts_with(KOPIA_FORMAT));
    let restic = RESTIC_PARTS.iter().all(|part| to.join(part).exists());
    kopia || restic
}

/// Checks that the target may be written, and creates the marker file in an empty target.
fn prepare(to: &Path, item: &RestoreItem) -> Result<Prepared, Failed> {
    let unwritable = |cause: &io::Error| {
        let message = format!(
            "cannot write to the target {}: {cause}. Check that the volume is mounted and writable by the \
             Job's user",
            to.display()
        );
        Failed::from(failure(FailureClass::OperationFailed, message))
    };
    let mut names = Vec::new();
    for entry in fs::read_dir(to).map_err(|cause| unwritable(&cause))? {
        names.push(entry.map_err(|cause| unwritable(&cause))?.file_name());
    }
    let empty =
        item.options.existing == Existing::Reject && !item.options.delete_extra && item.paths.is_empty();
    let marker = to.join(format!("{MARKER}{}", item.uid));
    if empty && names.iter().any(|name| marker.file_name() == Some(name)) {
        log("resuming an earlier attempt of this restore");
        return Ok(Prepared {
            marker: Some(marker),
            resumed: true,
        });
    }
    if is_repository(&names, to) {
        let message = "the target volume contains a backup repository. Nothing was written. Restore to another PVC, \
         or empty the volume if the repository is no longer needed";
        return Err(rejected(Rejection::TargetIsRepository, message.to_owned()));
    }
    let servers = SERVER_SNAPSHOTS
        .iter()
        .find(|system_dir| names.iter().any(|name| name == *system_dir));
    if let Some(name) = servers.filter(|_| item.options.delete_extra) {
        let message = format!(
            "spec.options.enableFileDeletion would delete the file server's snapshots in the target's \
             {name:?} directory. Nothing was written. Hide that directory on the server, or use \
             overwriteFiles instead"
        );
        return Err(rejected(Rejection::TargetNotEmpty, message));
    }
    if !empty {
        return Ok(Prepared {
            marker: None,
            resumed: false,
        });
    }
    if let Some(name) = names
        .iter()
        .find(|name| SYSTEM_DIRECTORIES.iter().all(|system_dir| name != system_dir))
    {
        let name = name.to_string_lossy();
        let message = format!(
            "the target volume is not empty (it contains {name:?}). Nothing was written. Create a new \
             Restore with spec.options.overwriteFiles or skipExisting, or empty the volume"
        );
        return Err(rejected(Rejection::TargetNotEmpty, message));
    }
    fs::write(&marker, "A Holdfast restore into this volume has not finished.\n")
        .map_err(|cause| unwritable(&cause))?;
    Ok(Prepared {
        marker: Some(marker),
        resumed: false,
    })
}

/// Runs `work` while periodically logging and posting progress. Posting is best effort.
fn with_progress<T>(
    meter: &ProgressCounter,
    client: Option<Result<ResultsClient, String>>,
    work: impl FnOnce() -> T,
) -> T {
    let mut first_error = true;
    let report = move || {
        let progress = Progress {
            bytes_done: meter.done(),
            bytes_total: meter.total(),
        };
        log(&format!(
            "restored {} of {}",
            units::bytes(progress.bytes_done),
            units::bytes(progress.bytes_total)
        ));
        let reported = match &client {
            Some(Ok(client)) => client.post_progress(&progress),
            Some(Err(why)) => Err(why.clone()),
            None => Ok(()),
        };
        if let Err(why) = reported
            && std::mem::take(&mut first_error)
        {
            log(&format!(
                "cannot post progress to the operator ({why}); the restore continues"
            ));
        }
    };
    crate::ticker::run(report, work)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::resolve::resolve_in;
    use holdfast_engine::SourceIdentity;
    use holdfast_protocol::restore::{IdentityScope, SnapshotQuery, WriteOptions};
    use holdfast_protocol::work::Source;
    use jiff::Timestamp;
    use std::collections::BTreeMap;

    fn info(id: &str, path: &str, start: i64) -> SnapshotInfo {
        SnapshotInfo {
            id: id.to_owned(),
            source: SourceIdentity {
                username: "p".to_owned(),
                hostname: "n".to_owned(),
                path: path.to_owned(),
            },
            start: Timestamp::from_second(start).unwrap(),
            end: None,
            cluster: None,
            snapshot_uid: None,
            pinned: false,
            pin_is_ours: false,
            root: Some("files".to_owned()),
            tags: BTreeMap::new(),
            sizes: None,
        }
    }

    fn item(id: &str, start: Option<i64>) -> RestoreItem {
        RestoreItem {
            listing: None,
            uid: "uid".to_owned(),
            snapshot_id: id.to_owned(),
            source: Source {
                username: "p".to_owned(),
                hostname: "n".to_owned(),
                path: "/a".to_owned(),
            },
            start_time: start.map(|s| Timestamp::from_second(s).unwrap()),
            to: String::new(),
            paths: Vec::new(),
            options: WriteOptions {
                existing: Existing::Reject,
                delete_extra: false,
                owners: true,
                sparse: true,
                strict_metadata: false,
                ignore_errors: false,
                parallel: None,
                skip_times: false,
                skip_permissions: false,
                atomic: false,
            },
        }
    }

    #[test]
    fn finds_snapshot_by_id_or_unique_source_and_start() {
        let listing = Listing {
            snapshots: vec![
                info("a", "/a", 1),
                info("b", "/b", 1),
                info("c", "/a", 2),
                info("d", "/a", 2),
            ],
            unreadable: Vec::new(),
        };
        for (id, start, ids, found) in [
            ("a", Some(1), IdStability::Fixed, Some("a")),
            ("b", Some(1), IdStability::Fixed, None),
            ("gone", Some(1), IdStability::Fixed, None),
            ("gone", Some(1), IdStability::MayChange, Some("a")),
            ("gone", Some(2), IdStability::MayChange, None),
            ("gone", None, IdStability::MayChange, None),
        ] {
            assert_eq!(
                find(&listing, &item(id, start), ids).as_deref(),
                found,
                "{id} {start:?} {ids:?}"
            );
        }
    }

    #[test]
    fn reports_other_identities_only_on_request() {
        let listing = Listing {
            snapshots: vec![info("a", "/a", 1), info("b", "/b", 2)],
            unreadable: Vec::new(),
        };
        let reported = |username: &str, others: Option<IdentityScope>| {
            let wanted = SnapshotQuery {
                username: username.to_owned(),
                hostname: "n".to_owned(),
                path: Some("/a".to_owned()),
                snapshot_id: None,
                offset: 0,
                as_of: None,
                others,
            };
            match resolve_in(&listing, "c", &wanted) {
                Ok(OperationResult::Restore(RestoreResult::Resolved { others, .. })) => others,
                Ok(other) => panic!("{other:?}"),
                Err(failed) => panic!("{:?}", failed.failure),
            }
        };
        let scope = |namespace: Option<&str>| {
            Some(IdentityScope {
                pvc: None,
                namespace: namespace.map(str::to_owned),
                cluster: None,
            })
        };
        assert_eq!(reported("new", scope(None)), ["p@n"]);
        assert_eq!(reported("new", scope(Some("n"))), ["p@n"]);
        assert_eq!(
            reported("new", scope(Some("m"))),
            ["p@n"],
            "same hostname as the query"
        );
        assert!(reported("new", None).is_empty(), "not requested");
        assert!(
            reported("p", scope(None)).is_empty(),
            "the identity has snapshots"
        );
    }

    #[test]
    fn unreadable_snapshot_is_not_treated_as_absent() {
        let mut listing = Listing {
            snapshots: vec![info("a", "/a", 1)],
            unreadable: vec!["bad".to_owned()],
        };
        let wanted = |id: Option<&str>| SnapshotQuery {
            username: "p".to_owned(),
            hostname: "n".to_owned(),
            path: Some("/a".to_owned()),
            snapshot_id: id.map(str::to_owned),
            offset: 0,
            as_of: None,
            others: None,
        };
        let found = |listing: &Listing, id: Option<&str>| match resolve_in(listing, "c", &wanted(id)) {
            Ok(OperationResult::Restore(RestoreResult::Resolved { found, .. })) => {
                Ok(found.map(|found| found.snapshot_id))
            }
            Ok(other) => panic!("{other:?}"),
            Err(failed) => Err(failed.failure.class),
        };
        let a = Some("a".to_owned());
        let unreachable = FailureClass::BackendUnreachable;
        assert_eq!(found(&listing, Some("a")), Ok(a.clone()), "read by its id");
        assert_eq!(found(&listing, Some("bad")), Err(unreachable));
        assert_eq!(
            found(&listing, None),
            Err(unreachable),
            "the unreadable snapshot may be newer"
        );
        let picked = |listing: &Listing, id: &str, ids: IdStability| {
            pick(listing, &item(id, None), ids).map_err(|failed| (failed.failure.class, failed.result))
        };
        let why = Rejection::SnapshotNotFound;
        let gone = (
            FailureClass::OperationFailed,
            Box::new(OperationResult::Restore(RestoreResult::Rejected { why })),
        );
        assert_eq!(picked(&listing, "a", IdStability::Fixed), Ok("a".to_owned()));
        let unknown = (unreachable, Box::new(OperationResult::None));
        assert_eq!(picked(&listing, "bad", IdStability::Fixed), Err(unknown.clone()));
        assert_eq!(picked(&listing, "gone", IdStability::MayChange), Err(unknown));
        assert_eq!(picked(&listing, "gone", IdStability::Fixed), Err(gone.clone()));
        listing.unreadable.clear();
        assert_eq!(picked(&listing, "gone", IdStability::MayChange), Err(gone));
        assert_eq!(
            (found(&listing, None), found(&listing, Some("bad"))),
            (Ok(a), Ok(None))
        );
    }

    #[test]
    fn metadata_failure_does_not_retry_job() {
        let restored = Restored {
            mismatches: Some(vec![Mismatch {
                path: "a".to_owned(),
                attribute: Attribute::Time,
            }]),
            ..Restored::default()
        };
        let Err(failed) = to_result("s".to_owned(), restored, true) else {
            panic!("expected a failure");
        };
        let mut outcome = holdfast_protocol::outcome::Outcome {
            version: holdfast_protocol::VERSION,
            unique_id: None,
            error: Some(failed.failure),
            result: *failed.result,
        };
        assert!(
            crate::run::confirmed(&outcome),
            "the result reports the missing metadata"
        );
        outcome.result = OperationResult::Restore(RestoreResult::Rejected {
            why: Rejection::TargetNotEmpty,
        });
        assert!(!crate::run::confirmed(&outcome));
    }

    #[test]
    fn target_with_repository_is_rejected() {
        let is_rejected = |path: &Path, options: Existing, delete_extra: bool| {
            let mut item = item("a", None);
            item.options.existing = options;
            item.options.delete_extra = delete_extra;
            let why = RestoreResult::Rejected {
                why: Rejection::TargetIsRepository,
            };
            prepare(path, &item).is_err_and(|failed| *failed.result == OperationResult::Restore(why))
        };
        let all = [
            (Existing::Reject, false),
            (Existing::Keep, false),
            (Existing::Replace, false),
            (Existing::Replace, true),
        ];
        for format in ["kopia.repository.f", "kopia.repository"] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(format), "").unwrap();
            for (options, delete_extra) in all {
                assert!(
                    is_rejected(dir.path(), options, delete_extra),
                    "{format} {options:?}"
                );
            }
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("config"), "").unwrap();
        fs::create_dir(dir.path().join("keys")).unwrap();
        assert!(
            !is_rejected(dir.path(), Existing::Replace, true),
            "an application's own files"
        );
        fs::create_dir(dir.path().join("snapshots")).unwrap();
        for (options, delete_extra) in all {
            assert!(is_rejected(dir.path(), options, delete_extra), "{options:?}");
        }
    }

    #[test]
    fn resumes_restore_of_data_that_looks_like_a_repository() {
        let dir = tempfile::tempdir().unwrap();
        let item = item("a", None);
        assert!(prepare(dir.path(), &item).is_ok());
        fs::write(dir.path().join("kopia.repository.f"), "restored by the first try").unwrap();
        assert!(prepare(dir.path(), &item).ok().unwrap().resumed);
    }

    #[test]
    fn non_empty_target_is_rejected_unless_resuming() {
        let dir = tempfile::tempdir().unwrap();
        let item = item("a", None);
        for system_dir in SYSTEM_DIRECTORIES {
            fs::create_dir(dir.path().join(system_dir)).unwrap();
        }
        let fresh = prepare(dir.path(), &item).ok().unwrap();
        assert!(!fresh.resumed, "first attempt");
        let marker = fresh.marker.unwrap();
        fs::write(dir.path().join("half"), "x").unwrap();
        assert!(prepare(dir.path(), &item).ok().unwrap().resumed, "tried again");
        fs::remove_file(&marker).unwrap();
        let Err(failed) = prepare(dir.path(), &item) else {
            panic!("refused");
        };
        assert!(
            failed.failure.message.contains("half"),
            "{}",
            failed.failure.message
        );
        let why = RestoreResult::Rejected {
            why: Rejection::TargetNotEmpty,
        };
        assert_eq!(*failed.result, OperationResult::Restore(why));
        assert!(!marker.exists(), "a rejected target is not modified");
        let mut other = item.clone();
        other.uid = "another".to_owned();
        fs::write(&marker, "").unwrap();
        assert!(
            prepare(dir.path(), &other).is_err(),
            "marker of a different restore"
        );
    }
}
