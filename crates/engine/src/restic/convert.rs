//! Converts between rustic's snapshot and error types and this crate's.

use super::bucket::class_of;
use crate::backup::request;
use crate::{
    BackupRequest, EngineError, ErrorClass, PIN, PinChange, Sizes, SnapshotInfo, SourceId, TAG_CLUSTER,
    TAG_PIN, TAG_SNAPSHOT,
};
use holdfast_protocol::ids::SnapshotId;
use jiff::{Timestamp, tz::TimeZone};
use rustic_core::repofile::{DeleteOption, SnapshotFile, SnapshotId as RusticSnapshotId};
use rustic_core::{RusticError, SnapshotOptions};
use std::collections::BTreeMap;
use std::error::Error;
use std::io;

/// A file's size in the 32 bits that rustic's listings have.
pub(super) fn listed_size(bytes: u64) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// Formats a rustic error as one line, without its `(kind: ...)` part.
pub(super) fn reason(error: &RusticError) -> String {
    let mut text = error.display_log();
    // rustic puts the second cause in parentheses. The closing one would look like the body of an HTTP response.
    if let Some(cause) = error.source().and_then(Error::source) {
        text = text.replace(&format!(" : (source: {cause})"), &format!(": {cause}"));
    }

    let text = text.strip_prefix("Error: ").unwrap_or(&text);
    let text = match text.split_once("(kind: ") {
        Some((before, after)) => {
            let after = after
                .split_once(')')
                .map_or("", |(_, rest)| rest.trim_start_matches(':'));
            format!("{before}{after}")
        }
        None => text.to_owned(),
    };
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Classifies by the underlying I/O or S3 error, because rustic's error kind is private.
pub(super) fn classify(error: &RusticError) -> ErrorClass {
    let mut cause: Option<&(dyn Error + 'static)> = error.source();
    while let Some(inner) = cause {
        if let Some(store_error) = inner.downcast_ref::<object_store::Error>() {
            return class_of(store_error);
        }
        if inner.is::<io::Error>() {
            return ErrorClass::Unreachable;
        }
        cause = inner.source();
    }
    ErrorClass::Failed
}

/// Whether a read failed because stored data is corrupt, truncated or missing.
pub(super) fn is_damage(error: &RusticError) -> bool {
    if classify(error) == ErrorClass::Failed {
        return true;
    }
    // An object store answers HTTP 416 if the range starts after the end of a truncated pack.
    if error
        .source()
        .is_some_and(|cause| cause.to_string().contains("Range Not Satisfiable"))
    {
        return true;
    }

    // Only a local read ends early because of truncation; over HTTP it is a dropped connection.
    let is_local = error
        .source()
        .is_some_and(|first| !first.is::<object_store::Error>());
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.any(|cause| {
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        matches!(cause.downcast_ref(), Some(object_store::Error::NotFound { .. }))
            || (is_local && matches!(kind, Some(io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)))
    })
}

/// Wraps a failed call to rustic.
pub(super) fn failed(context: &str, error: &RusticError) -> EngineError {
    let class = classify(error);
    EngineError::new(class, context, reason(error), class.storage_advice())
}

/// Wraps a failure to load the index, which is damage if an index file cannot be decrypted or parsed.
pub(super) fn index_failed(context: &str, error: &RusticError) -> EngineError {
    if classify(error) != ErrorClass::Failed {
        return failed(context, error);
    }
    let advice = "Run `restic repair index`, or start a new repository";
    EngineError::new(ErrorClass::Damaged, context, reason(error), advice)
}

/// Builds the metadata of a new snapshot.
pub(super) fn snapshot_file(request: &BackupRequest, start: Timestamp) -> Result<SnapshotFile, EngineError> {
    request::check(request, '=')?;

    let mut snapshot = SnapshotOptions::default()
        .host(Some(request.source.hostname.clone()))
        .time(Some(start.to_zoned(TimeZone::UTC)))
        .command(Some("holdfast-mover".to_owned()))
        .to_snapshot()
        .map_err(|e| request::rejected(request, reason(&e)))?;
    snapshot.username.clone_from(&request.source.username);

    snapshot.tags.add(format!("{TAG_CLUSTER}={}", request.cluster));
    snapshot
        .tags
        .add(format!("{TAG_SNAPSHOT}={}", request.snapshot_uid));
    for (key, value) in &request.tags {
        snapshot.tags.add(format!("{key}={value}"));
    }
    snapshot.description.clone_from(&request.description);
    Ok(snapshot)
}

/// Converts a snapshot file. The file does not contain its own `id`.
pub(super) fn info(id: SnapshotId, file: &SnapshotFile) -> SnapshotInfo {
    let mut cluster = Vec::new();
    let mut snapshot_uid = Vec::new();
    let mut pin_is_ours = false;
    let mut tags = BTreeMap::new();
    for tag in file.tags.iter() {
        let (key, value) = tag.split_once('=').unwrap_or((tag, ""));
        match key {
            TAG_CLUSTER => cluster.push(value),
            TAG_SNAPSHOT => snapshot_uid.push(value),
            TAG_PIN => pin_is_ours = true,
            other => {
                tags.insert(other.to_owned(), value.to_owned());
            }
        }
    }

    let paths: Vec<&str> = file.paths.iter().map(String::as_str).collect();
    SnapshotInfo {
        id,
        source: SourceId {
            username: file.username.clone(),
            hostname: file.hostname.clone(),
            path: paths.join(","),
        },
        start: file.time.timestamp(),
        end: file.summary.as_ref().map(|s| s.backup_end.timestamp()),
        cluster: (!cluster.is_empty()).then(|| cluster.join(",")),
        snapshot_uid: (!snapshot_uid.is_empty()).then(|| snapshot_uid.join(",")),
        pinned: file.delete == DeleteOption::Never,
        pin_is_ours: file.delete == DeleteOption::Never && pin_is_ours,
        root: Some(file.tree.to_string()),
        sizes: file.summary.as_ref().map(|s| Sizes {
            size_bytes: s.total_bytes_processed,
            bytes_new: None,
            files_new: s.files_new,
            files_modified: s.files_changed,
            files_unchanged: s.files_unmodified,
            files_failed: crate::backup::missing_files(&tags),
        }),
        tags,
    }
}

/// The snapshot with Holdfast's pin added or removed; `None` if nothing changes. Delete protection without
/// Holdfast's tag belongs to another client and is left alone.
pub(super) fn with_pin(id: RusticSnapshotId, file: &SnapshotFile, change: PinChange) -> Option<SnapshotFile> {
    let mut file = file.clone();
    let is_protected = file.delete == DeleteOption::Never;
    let tag = format!("{TAG_PIN}={PIN}");

    match change {
        PinChange::Add if is_protected => return None,
        PinChange::Add => {
            file.delete = DeleteOption::Never;
            file.tags.add(tag);
        }
        PinChange::Remove if !file.tags.contains(&tag) => return None,
        PinChange::Remove => {
            if is_protected {
                file.delete = DeleteOption::NotSet;
            }
            file.tags.remove_all(&[tag.parse().unwrap_or_default()]);
        }
    }

    // restic does the same when it rewrites a snapshot.
    file.original = file.original.or(Some(id));
    Some(file)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use rustic_core::ErrorKind;

    fn written(file: &SnapshotFile, change: PinChange) -> Option<SnapshotFile> {
        with_pin(RusticSnapshotId::default(), file, change)
    }

    #[test]
    fn only_own_pin_is_removed() {
        let plain = SnapshotFile::default();
        assert!(written(&plain, PinChange::Remove).is_none());
        let ours = written(&plain, PinChange::Add).unwrap();
        let snapshot = info("x".into(), &ours);
        assert!(snapshot.pinned && snapshot.pin_is_ours);
        assert!(snapshot.tags.is_empty(), "the pin tag is not a user tag");
        assert!(written(&ours, PinChange::Add).is_none());
        let snapshot = info("x".into(), &written(&ours, PinChange::Remove).unwrap());
        assert!(!snapshot.pinned && !snapshot.pin_is_ours);

        let theirs = SnapshotFile {
            delete: DeleteOption::Never,
            ..SnapshotFile::default()
        };
        let snapshot = info("x".into(), &theirs);
        assert!(snapshot.pinned && !snapshot.pin_is_ours);
        assert!(written(&theirs, PinChange::Add).is_none() && written(&theirs, PinChange::Remove).is_none());
        // The restic CLI keeps tags but drops delete protection when it rewrites a snapshot.
        let lost = SnapshotFile {
            delete: DeleteOption::NotSet,
            ..ours
        };
        assert!(!info("x".into(), &lost).pin_is_ours);
        assert!(info("x".into(), &written(&lost, PinChange::Add).unwrap()).pin_is_ours);
    }

    #[test]
    fn description_is_stored() {
        let request = BackupRequest {
            read_from: "/data".into(),
            source: SourceId {
                username: "p".to_owned(),
                hostname: "n".to_owned(),
                path: "/pvc/data".to_owned(),
            },
            cluster: "c".to_owned(),
            snapshot_uid: "u".to_owned(),
            tags: BTreeMap::new(),
            description: Some("before 3.0".to_owned()),
            options: crate::BackupOptions::default(),
            has_hooks: false,
            is_paused: false,
        };
        let file = snapshot_file(&request, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(file.description.as_deref(), Some("before 3.0"));
    }

    #[test]
    fn delete_protection_counts_as_pinned() {
        let mut file = SnapshotFile::default();
        assert!(!info("x".into(), &file).pinned);
        file.delete = DeleteOption::Never;
        assert!(info("x".into(), &file).pinned);
    }

    #[test]
    fn empty_http_response_is_quoted_without_a_body() {
        let cause = object_store::Error::Generic {
            store: "S3",
            source: "Server returned non-2xx status code: 503 Service Unavailable: ".into(),
        };
        let error = failed(
            "cannot read",
            &RusticError::with_source(ErrorKind::Backend, "Failed.", cause),
        );
        assert!(error.why().ends_with("HTTP 503 Service Unavailable"), "{error}");
    }

    #[test]
    fn error_is_formatted_on_one_line() {
        let cause = io::Error::other("input/output error");
        let error = RusticError::with_source(ErrorKind::Backend, "Failed to read `{path}`.", cause)
            .attach_context("path", "/repository/config");
        assert_eq!(
            reason(&error),
            "Failed to read `/repository/config`. caused by: input/output error"
        );
        assert_eq!(classify(&error), ErrorClass::Unreachable);
        let bare = RusticError::new(ErrorKind::Internal, "Odd.");
        assert_eq!(
            (reason(&bare).as_str(), classify(&bare)),
            ("Odd.", ErrorClass::Failed)
        );
    }
}
