//! The backup operation: takes one snapshot per Snapshot object.
//!
//! Retries are idempotent: a snapshot already tagged with this cluster and the object's UID is reported
//! instead of taken again. Each committed snapshot is logged as a JSON line, `{"taken": …}`. Older snapshots
//! of the same sources that disappear during the run are reported too.

use crate::checked_backup::{self, Reading};
use crate::failure::{Failed, failure, failure_of};
use crate::log::log;
use crate::post::ResultsClient;
use crate::progress::with_progress;
use holdfast_core::restore::{FileAccess, Users};
use holdfast_engine::survey::Survey;
use holdfast_engine::{
    BackupRequest, ErrorClass, Listing, ProgressCounter, Repository, SnapshotInfo, TAG_OMITTED,
};
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::outcome::{FailureClass, MISSING_LIMIT, OperationResult, TakenSnapshot};
use holdfast_protocol::restore::Rejection;
use holdfast_protocol::work::{BackupItem, EngineKind, SourceId, short_id};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Takes the snapshots that do not exist yet, in item order.
///
/// Lists the source to find the snapshots of an earlier attempt, backs up the other items, and lists it again to
/// detect snapshots that disappeared meanwhile.
///
/// # Errors
/// Before any write, if two items have the same UID, the listing fails or a source is half restored. Otherwise at the
/// first failed item, with the earlier snapshots as the partial result.
pub(crate) fn run(
    repository: &mut dyn Repository,
    engine: EngineKind,
    cluster: &str,
    items: &[BackupItem],
    client: Option<Result<ResultsClient, String>>,
) -> Result<OperationResult, Failed> {
    reject_duplicates(items)?;
    for item in items.iter().filter(|item| item.check_journal_replay) {
        crate::journal_replay::check(&item.read_from)?;
    }
    let mut known: BTreeMap<String, SnapshotInfo> = BTreeMap::new();
    let only_source = items
        .first()
        .map(|first| &first.source)
        .filter(|source| items.iter().all(|item| item.source == **source));
    let before = match only_source {
        Some(source) => repository.list_before_backup(source, items[0].known.as_ref())?,
        None => repository.list()?,
    };
    for snapshot in before.snapshots.clone() {
        if snapshot.cluster.as_deref() != Some(cluster) {
            continue;
        }
        let Some(uid) = snapshot.snapshot_uid.clone() else {
            continue;
        };
        // With duplicates, an earlier attempt would have reported the oldest.
        if known.get(&uid).is_none_or(|oldest| snapshot.start < oldest.start) {
            known.insert(uid, snapshot);
        }
    }
    let counter = ProgressCounter::default();
    let mut taken = 0;
    let mut first = None;
    let mut todo = Vec::new();
    let mut to_check = Vec::new();
    for (number, item) in items.iter().enumerate() {
        match known.get(&item.uid) {
            _ if checked_backup::applies(item) => to_check.push((number, request(cluster, item)?)),
            Some(info) => {
                log(&format!(
                    "a backup for {} already exists; skipping this one",
                    item.uid
                ));
                report(&item.uid, info, false, number == 0, &mut taken, &mut first);
            }
            None => todo.push((number, request(cluster, item)?)),
        }
    }
    let requests: Vec<BackupRequest> = todo.iter().map(|(_, r)| r.clone()).collect();
    let mut sources: BTreeSet<_> = before.snapshots.iter().map(|s| s.source.clone()).collect();
    repository.track_backups(counter.clone());
    let prepare = |request: &mut BackupRequest, survey: Survey| {
        counter.add_total(survey.bytes);
        record_survey(request, survey, &before, engine);
    };
    let mut on_taken = |number: usize, info: &SnapshotInfo| {
        let first_of_source = sources.insert(info.source.clone());
        let uid = &items[number].uid;
        report(uid, info, first_of_source, number == 0, &mut taken, &mut first);
    };
    let done = with_progress(&counter, client, || {
        let mut saved = 0;
        let done = repository.survey_and_back_up(&requests, &prepare, &mut |index, info| {
            saved = index + 1;
            on_taken(todo[index].0, info);
        });
        match done {
            // The backup has come across damage that nobody knew of.
            Err(error) if error.class() == ErrorClass::Damaged => to_check.extend(todo.drain(saved..)),
            other => other?,
        }
        for (number, request) in &to_check {
            let item = &items[*number];
            let chosen = match &item.rollback_to {
                Some(id) => crate::resolve::find_by_id(repository, &before, &item.source, id)?,
                None => None,
            };
            let reading = match &item.check {
                Some(check) => Reading::AllExcept(check.intact.as_ref().and_then(|id| before.find(id))),
                None if checked_backup::applies(item) => Reading::BeforeRollback(chosen.as_ref()),
                None => Reading::AllExcept(None),
            };
            let earlier = if checked_backup::applies(item) {
                known.get(&item.uid).cloned()
            } else {
                // The backup that came across the damage may have saved a snapshot.
                checked_backup::find(repository, request)?
            };
            on_taken(
                *number,
                &checked_backup::run(repository, request, earlier, reading, &prepare)?,
            );
        }
        Ok(())
    });
    let after = match only_source {
        Some(source) => repository.list_after_backup(source),
        None => repository.list(),
    };
    // The snapshots are committed, so a failed listing must not fail the backup.
    let vanished = match after {
        Ok(after) => vanished(items, &before, &after),
        Err(error) => {
            log(&format!(
                "cannot check whether older backups disappeared during this one: {error}"
            ));
            Vec::new()
        }
    };
    if !vanished.is_empty() {
        log(&format!(
            "{} older backups of these sources disappeared during this one (first: {}); this Job \
             did not delete them",
            vanished.len(),
            vanished[0]
        ));
    }
    let vanished = vanished
        .iter()
        .take(MISSING_LIMIT)
        .map(|id| short_id(id).to_owned())
        .collect();
    let result = OperationResult::BackedUp {
        taken,
        first,
        vanished,
    };
    match done {
        Ok(()) => Ok(result),
        Err(error) => Err(Failed {
            failure: crate::unreadable::explain(&error, items, engine),
            result: Box::new(result),
        }),
    }
}

/// Rejects the dry run of a rollback whose safety backup of the directory `root` would fail.
pub(crate) fn check_safety_backup(
    repository: &dyn Repository,
    source: &SourceId,
    root: &Path,
) -> Result<(), Failed> {
    repository.check_safety_backup(source, root).map_err(|error| {
        if !matches!(error.class(), ErrorClass::Failed | ErrorClass::SourceUnreadable) {
            return error.into();
        }
        let cause = failure_of(&error).message;
        let message = format!("{cause}. To roll back without a safety backup, add --no-safety-backup.");
        crate::failure::rejected(Rejection::TargetUnsuitable, message)
    })
}

/// Ids of the items' snapshots that are in `before` but not in `after`, unless they were only rewritten under
/// a new id.
fn vanished(items: &[BackupItem], before: &Listing, after: &Listing) -> Vec<String> {
    let renamed = |s: &SnapshotInfo| {
        let same = |now: &SnapshotInfo| {
            (&now.source, now.start, &now.snapshot_uid) == (&s.source, s.start, &s.snapshot_uid)
        };
        after
            .snapshots
            .iter()
            .any(|now| same(now) && before.find(&now.id).is_none())
    };
    let is_same_source = |s: &&SnapshotInfo| items.iter().any(|item| item.source == s.source);
    // A checked backup deletes the damaged snapshot of an earlier attempt.
    let is_own = |s: &SnapshotInfo| {
        items
            .iter()
            .any(|item| s.snapshot_uid.as_ref() == Some(&item.uid))
    };
    let gone = before
        .snapshots
        .iter()
        .filter(is_same_source)
        .filter(|s| !after.contains(&s.id) && !renamed(s) && !is_own(s));
    gone.map(|s| s.id.clone()).collect()
}

fn reject_duplicates(items: &[BackupItem]) -> Result<(), Failed> {
    let mut seen = BTreeSet::new();
    match items.iter().find(|item| !seen.insert(&item.uid)) {
        None => Ok(()),
        Some(item) => {
            let message = format!("the job spec has duplicate items for {}", item.uid);
            Err(failure(FailureClass::InvalidWork, message).into())
        }
    }
}

/// Whether a restore that names no user would wait for root movers to be allowed.
pub(crate) fn restore_needs_root(tag: BackupMetadata) -> bool {
    let users = Users {
        owners: tag
            .owners
            .iter()
            .map(|owner| owner.uid.unwrap_or(0).into())
            .collect(),
        application: tag.application.and_then(|user| user.uid).map(i64::from),
        former: None,
        access: tag.access.as_deref().and_then(FileAccess::parse),
        backup: tag.user.uid.unwrap_or(0).into(),
    };
    users.choose_without_root().is_none()
}

/// Builds the engine's request.
///
/// Fails if the source is half restored. Only a safety backup reads such a source, and is marked as incomplete.
fn request(cluster: &str, item: &BackupItem) -> Result<BackupRequest, Failed> {
    let root = Path::new(&item.read_from);
    let mut request = BackupRequest {
        read_from: item.read_from.clone().into(),
        source: item.source.clone(),
        cluster: cluster.to_owned(),
        snapshot_uid: item.uid.clone(),
        tags: item.tags.clone(),
        description: item.description.clone(),
        options: item.options.clone(),
    };
    if let Err(half_restored) = crate::marker::check_source(root) {
        let safety = BackupMetadata::from_tags(&item.tags).filter(|tag| tag.safety);
        let mut metadata = safety.ok_or(half_restored)?;
        metadata.incomplete = true;
        request.tags.extend([metadata.tag()]);
    }
    Ok(request)
}

/// Adds what a restore and the next backup have to know about the source to the request's tags.
fn record_survey(request: &mut BackupRequest, survey: Survey, existing: &Listing, engine: EngineKind) {
    if let Some(mut metadata) = BackupMetadata::from_tags(&request.tags) {
        metadata.owners = survey.owners.most_common();
        metadata.unallocated = Some(survey.savings.holes);
        metadata.compressed = Some(survey.savings.compressed);
        request.tags.extend([metadata.tag()]);
        crate::reread::if_stale(request, survey.candidates, existing, engine);
    }
}

fn report(
    uid: &str,
    info: &SnapshotInfo,
    first_of_source: bool,
    is_first: bool,
    taken: &mut u64,
    first: &mut Option<TakenSnapshot>,
) {
    let sizes = info.sizes.unwrap_or_default();
    let snapshot = TakenSnapshot {
        uid: uid.to_owned(),
        snapshot_id: info.id.clone(),
        start_time: info.start,
        end_time: info.end.unwrap_or(info.start),
        size_bytes: sizes.size_bytes,
        bytes_new: sizes.bytes_new,
        first_of_source,
        files_new: sizes.files_new,
        files_modified: sizes.files_modified,
        files_unchanged: sizes.files_unchanged,
        files_failed: sizes.files_failed,
        incomplete: BackupMetadata::from_tags(&info.tags).is_some_and(|tag| tag.incomplete),
        omitted: info.tags.get(TAG_OMITTED).cloned(),
        restore_needs_root: BackupMetadata::from_tags(&info.tags).is_some_and(restore_needs_root),
        resolved: Some(Box::new(crate::resolve::describe(info))),
    };
    log(&serde_json::json!({ "taken": snapshot }).to_string());
    *taken += 1;
    if is_first {
        *first = Some(snapshot);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::test_support::{snapshot, unexpected_calls};
    use holdfast_engine::{EngineError, PinChange};
    use jiff::Timestamp;
    use std::cell::RefCell;

    /// A repository that expires its oldest snapshot on every backup.
    struct Expiring(RefCell<Vec<SnapshotInfo>>);

    fn source(path: &str) -> SourceId {
        SourceId {
            username: "policy".to_owned(),
            hostname: "ns".to_owned(),
            path: path.to_owned(),
        }
    }

    impl Repository for Expiring {
        fn unique_id(&self) -> &str {
            "unique"
        }

        fn list(&self) -> Result<Listing, EngineError> {
            Ok(Listing {
                snapshots: self.0.borrow().clone(),
                unreadable: Vec::new(),
            })
        }

        fn back_up(
            &mut self,
            requests: &[BackupRequest],
            taken: &mut dyn FnMut(usize, &SnapshotInfo),
        ) -> Result<(), EngineError> {
            for (number, request) in requests.iter().enumerate() {
                let new = SnapshotInfo {
                    start: Timestamp::from_second(1).unwrap(),
                    ..snapshot(&format!("new-{number}"), &request.source.path)
                };
                taken(number, &new);
                let mut all = self.0.borrow_mut();
                all.remove(0);
                all.push(new);
            }
            Ok(())
        }

        fn delete(&self, ids: &[String]) -> Result<(), EngineError> {
            panic!("asked to delete {ids:?}");
        }

        fn pin(&self, id: &str, change: PinChange) -> Result<(), EngineError> {
            panic!("asked to pin {id}: {change:?}");
        }

        unexpected_calls!();
    }

    #[test]
    fn concurrently_pinned_snapshot_has_not_vanished() {
        let listing = |snapshots: &[SnapshotInfo]| Listing {
            snapshots: snapshots.to_vec(),
            unreadable: Vec::new(),
        };
        let item = BackupItem {
            uid: "one".to_owned(),
            rollback_to: None,
            read_from: "/".to_owned(),
            source: source("/data"),
            tags: BTreeMap::new(),
            description: None,
            options: Default::default(),
            default_user: None,
            check: None,
            known: None,
            check_journal_replay: false,
        };
        let a = snapshot("a", "/data");
        let renamed = snapshot("b", "/data");
        let gone = |after: &[SnapshotInfo]| {
            vanished(
                std::slice::from_ref(&item),
                &listing(std::slice::from_ref(&a)),
                &listing(after),
            )
        };
        assert!(gone(std::slice::from_ref(&renamed)).is_empty());
        let another = SnapshotInfo {
            start: Timestamp::from_second(1).unwrap(),
            ..renamed
        };
        assert_eq!(gone(&[another]), ["a"]);
    }

    #[test]
    fn reports_vanished_snapshots_of_same_source() {
        let existing = [("a", "/other"), ("b", "/data"), ("c", "/data")].map(|(id, path)| snapshot(id, path));
        let mut repository = Expiring(RefCell::new(existing.into()));
        let volume = tempfile::tempdir().unwrap();
        let item = |uid: &str| BackupItem {
            uid: uid.to_owned(),
            rollback_to: None,
            read_from: volume.path().display().to_string(),
            source: source("/data"),
            tags: BTreeMap::new(),
            description: None,
            options: Default::default(),
            default_user: None,
            check: None,
            known: None,
            check_journal_replay: false,
        };
        let Ok(result) = run(
            &mut repository,
            EngineKind::Restic,
            "cluster",
            &[item("one"), item("two")],
            None,
        ) else {
            panic!("a success");
        };
        let OperationResult::BackedUp { taken, vanished, .. } = result else {
            panic!("a backup");
        };
        assert_eq!((taken, vanished), (2, vec!["b".to_owned()]));
    }
}
