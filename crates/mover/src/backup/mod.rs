//! The backup operation: takes one snapshot per Snapshot object.
//!
//! Retries are idempotent: a snapshot already tagged with this cluster and the object's UID is checked and reported
//! instead of taken again. Each committed snapshot is logged as a JSON line, `{"taken": …}`. Older snapshots
//! of the same sources that disappear during the run are reported too.

pub(crate) mod checked_backup;
mod journal_replay;
mod unreadable;

use crate::failure::{Failed, failure};
use crate::job::post::ResultsClient;
use crate::job::progress::with_progress;
use crate::log::log;
use checked_backup::Reading;
use holdfast_core::restore::{FileAccess, Users};
use holdfast_engine::backup::survey::{Prepare, Survey};
use holdfast_engine::{
    BackupRequest, EngineError, ErrorClass, Listing, ProgressCounter, Repository, SnapshotInfo, TAG_OMITTED,
};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::outcome::{Failure, FailureClass, MISSING_LIMIT, OperationResult, TakenSnapshot};
use holdfast_protocol::work::{BackupItem, EngineKind, FirstReading, SourceId, short_id};
use std::collections::BTreeSet;
use std::path::Path;

/// Takes the snapshots that do not exist yet: first those that need a check, and otherwise in item order.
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
    client: Option<Result<ResultsClient, Failure>>,
) -> Result<OperationResult, Failed> {
    reject_duplicates(items)?;
    for item in items.iter().filter(|item| item.check_journal_replay) {
        journal_replay::check(&item.read_from)?;
    }

    let counter = ProgressCounter::default();
    repository.track_backups(counter.clone());
    if let [item] = items
        && item.options.first_reading == Some(FirstReading::Take)
    {
        let request = build_request(cluster, item)?;
        let id = with_progress(&counter, client, || repository.read_first(&request))?;
        return Ok(OperationResult::Read { id });
    }

    let before = match common_source(items) {
        Some(source) => repository.list_before_backup(source, items[0].known.as_ref())?,
        None => repository.list()?,
    };

    let mut report = Report::new(items, &before);
    let mut plan = Plan::default();
    for item in items {
        let pending = Pending::new(cluster, item)?;
        // An earlier attempt may have ended before it could check or delete its snapshot.
        let is_saved = !checked_backup::saved_for(&pending.request, &before).is_empty();
        if is_saved || item.is_checked() {
            plan.checked.push(pending);
        } else {
            plan.unchecked.push(pending);
        }
    }

    let prepare = |request: &mut BackupRequest, survey: Survey, _: Option<&SnapshotInfo>| {
        counter.add_total(survey.bytes);
        record_survey(request, survey);
    };
    let done = with_progress(&counter, client, || {
        plan.execute(repository, &before, &prepare, &mut report)
    });

    let after = list_again(repository, items);
    if let (Some(first), Some(after)) = (&mut report.first, &after) {
        // A simultaneous backup may have saved an earlier snapshot, whose data the added bytes omit.
        let is_earlier =
            |other: &SnapshotInfo| other.source == items[0].source && other.start < first.start_time;
        let is_other = |other: &&SnapshotInfo| !is_from_earlier_attempt(other, items);
        first.first_of_source &= !after.snapshots.iter().filter(is_other).any(is_earlier);
    }

    let result = OperationResult::BackedUp {
        taken: report.taken,
        first: report.first,
        vanished: after.map_or_else(Vec::new, |after| report_vanished(items, &before, &after)),
    };
    match done {
        Ok(()) => Ok(result),
        Err(error) => Err(Failed::new(unreadable::explain(&error, items, engine), result).caused_by(error)),
    }
}

/// The snapshots that this attempt has to take.
#[derive(Default)]
struct Plan<'a> {
    unchecked: Vec<Pending<'a>>,
    /// See [`checked_backup`].
    checked: Vec<Pending<'a>>,
}

impl Plan<'_> {
    /// Takes the snapshots, and adds each to `report` once it is committed.
    fn execute(
        self,
        repository: &mut dyn Repository,
        before: &Listing,
        prepare: Prepare<'_>,
        report: &mut Report,
    ) -> Result<(), EngineError> {
        for pending in &self.checked {
            let snapshot = pending.take_checked(repository, before, prepare)?;
            report.add(pending.item, &snapshot);
        }

        let requests: Vec<_> = self
            .unchecked
            .iter()
            .map(|pending| pending.request.clone())
            .collect();
        let mut saved = Vec::new();
        let done = repository.survey_and_back_up(&requests, prepare, &mut |_, new| saved.push(new.clone()));
        for (pending, snapshot) in self.unchecked.iter().zip(&saved) {
            report.add(pending.item, snapshot);
        }

        if !done
            .as_ref()
            .is_err_and(|error| error.class() == ErrorClass::Damaged)
        {
            return done;
        }

        // The backup has found new damage, possibly after it saved a snapshot. The remaining items need the check too.
        for Pending { item, request } in &self.unchecked[saved.len()..] {
            let earlier = checked_backup::find(repository, request)?;
            let snapshot =
                checked_backup::run(repository, request, earlier, Reading::AllExcept(None), prepare)?;
            report.add(item, &snapshot);
        }
        Ok(())
    }
}

/// An item of the job spec, and the engine's request for it.
struct Pending<'a> {
    item: &'a BackupItem,
    request: BackupRequest,
}

impl<'a> Pending<'a> {
    fn new(cluster: &str, item: &'a BackupItem) -> Result<Self, Failed> {
        let request = build_request(cluster, item)?;
        Ok(Self { item, request })
    }

    fn take_checked(
        &self,
        repository: &mut dyn Repository,
        before: &Listing,
        prepare: Prepare<'_>,
    ) -> Result<SnapshotInfo, EngineError> {
        let Self { item, request } = self;
        let rollback_to = match &item.rollback_to {
            Some(id) => crate::resolve::find_by_id(repository, before, &item.source, id)?,
            None => None,
        };
        let reading = match &item.check {
            Some(check) => Reading::AllExcept(check.intact.as_ref().and_then(|id| before.find(id))),
            None => Reading::SampleExcept(rollback_to.as_ref()),
        };

        checked_backup::resume(repository, request, before, reading, prepare)
    }
}

/// The source that all items have, if they have only one.
fn common_source(items: &[BackupItem]) -> Option<&SourceId> {
    let source = &items.first()?.source;
    items.iter().all(|item| item.source == *source).then_some(source)
}

/// Lists the items' snapshots after the backup. They are committed, so an error must not fail the backup.
fn list_again(repository: &mut dyn Repository, items: &[BackupItem]) -> Option<Listing> {
    let after = match common_source(items) {
        Some(source) => repository.list_after_backup(source),
        None => repository.list(),
    };

    if let Err(error) = &after {
        log(&format!(
            "cannot check whether older backups disappeared during this one: {error}"
        ));
    }
    after.ok()
}

/// Returns the short IDs of up to [`MISSING_LIMIT`] snapshots that have disappeared.
fn report_vanished(items: &[BackupItem], before: &Listing, after: &Listing) -> Vec<String> {
    let ids = vanished(items, before, after);
    if let Some(first) = ids.first() {
        log(&format!(
            "{} older backups of these sources disappeared during this one (first: {first}); this Job \
             did not delete them",
            ids.len()
        ));
    }
    ids.iter()
        .take(MISSING_LIMIT)
        .map(|id| short_id(id).to_owned())
        .collect()
}

/// The IDs of the snapshots of the items' sources that are in `before` but not in `after`.
fn vanished(items: &[BackupItem], before: &Listing, after: &Listing) -> Vec<SnapshotId> {
    before
        .snapshots
        .iter()
        .filter(|old| items.iter().any(|item| item.source == old.source))
        .filter(|old| !after.contains(&old.id) && !has_new_id(old, before, after))
        // A checked backup deletes the damaged snapshot of an earlier attempt.
        .filter(|old| !is_from_earlier_attempt(old, items))
        .map(|old| old.id.clone())
        .collect()
}

fn is_from_earlier_attempt(snapshot: &SnapshotInfo, items: &[BackupItem]) -> bool {
    items
        .iter()
        .any(|item| snapshot.snapshot_uid.as_ref() == Some(&item.uid))
}

/// Whether `old` was rewritten between the two listings, as a pin does.
fn has_new_id(old: &SnapshotInfo, before: &Listing, after: &Listing) -> bool {
    after.snapshots.iter().any(|new| {
        new.source == old.source
            && new.start == old.start
            && new.snapshot_uid == old.snapshot_uid
            && before.find(&new.id).is_none()
    })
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
fn build_request(cluster: &str, item: &BackupItem) -> Result<BackupRequest, Failed> {
    let root = Path::new(&item.read_from);
    let mut request = BackupRequest {
        read_from: item.read_from.clone().into(),
        source: item.source.clone(),
        cluster: cluster.to_owned(),
        snapshot_uid: item.uid.clone(),
        tags: item.tags.clone(),
        description: item.description.clone(),
        options: item.options.clone(),
        has_hooks: item.has_hooks,
        is_paused: item.is_paused,
    };

    if let Err(half_restored) = crate::marker::check_source(root) {
        let safety = BackupMetadata::from_tags(&item.tags).filter(|tag| tag.safety);
        let mut metadata = safety.ok_or(half_restored)?;
        metadata.incomplete = true;
        request.tags.extend([metadata.tag()]);
    }

    Ok(request)
}

/// Adds what a restore has to know about the source to the request's tags.
fn record_survey(request: &mut BackupRequest, survey: Survey) {
    if let Some(mut metadata) = BackupMetadata::from_tags(&request.tags) {
        metadata.owners = survey.owners.most_common();
        metadata.unallocated = Some(survey.savings.holes);
        metadata.compressed = Some(survey.savings.compressed);
        metadata.unapplied_ignore_files = survey.unapplied_ignore_files;
        request.tags.extend([metadata.tag()]);
    }
}

/// Collects the committed snapshots for the Job's result, which has room only for that of the first item.
struct Report {
    taken: u64,
    first_uid: Option<String>,
    first: Option<TakenSnapshot>,
    /// The sources that have a snapshot.
    sources: BTreeSet<SourceId>,
}

impl Report {
    fn new(items: &[BackupItem], before: &Listing) -> Self {
        Self {
            taken: 0,
            first_uid: items.first().map(|item| item.uid.clone()),
            first: None,
            sources: before
                .snapshots
                .iter()
                .map(|snapshot| snapshot.source.clone())
                .collect(),
        }
    }

    /// Logs and counts the snapshot of `item`.
    fn add(&mut self, item: &BackupItem, info: &SnapshotInfo) {
        let first_of_source = self.sources.insert(info.source.clone());
        let sizes = info.sizes.unwrap_or_default();
        let metadata = BackupMetadata::from_tags(&info.tags);

        let snapshot = TakenSnapshot {
            uid: item.uid.clone(),
            snapshot_id: info.id.clone(),
            start_time: info.start,
            data_time: crate::resolve::data_time(info),
            end_time: info.end.unwrap_or(info.start),
            size_bytes: sizes.size_bytes,
            bytes_new: sizes.bytes_new,
            first_of_source,
            files_new: sizes.files_new,
            files_modified: sizes.files_modified,
            files_unchanged: sizes.files_unchanged,
            files_failed: sizes.files_failed,
            incomplete: metadata.as_ref().is_some_and(|tag| tag.incomplete),
            omitted: info.tags.get(TAG_OMITTED).cloned(),
            unapplied_ignore_files: metadata
                .as_ref()
                .and_then(|tag| tag.unapplied_ignore_files.clone()),
            changed_database: metadata.as_ref().and_then(|tag| tag.changed_database.clone()),
            doubtful_databases: metadata
                .as_ref()
                .map(|tag| tag.doubtful_databases.clone())
                .unwrap_or_default(),
            database: metadata.as_ref().and_then(|tag| tag.database),
            restore_needs_root: metadata.is_some_and(restore_needs_root),
            resolved: Some(Box::new(crate::resolve::describe(info))),
        };
        log(&serde_json::json!({ "taken": snapshot }).to_string());

        self.taken += 1;
        if self.first_uid.as_ref() == Some(&item.uid) {
            self.first = Some(snapshot);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::test_support::{snapshot, unexpected_calls};
    use holdfast_engine::PinChange;
    use holdfast_protocol::ids::RepositoryId;
    use jiff::Timestamp;
    use std::cell::RefCell;
    use std::collections::BTreeMap;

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
        fn unique_id(&self) -> &RepositoryId {
            &crate::test_support::REPOSITORY_ID
        }

        fn list(&self) -> Result<Listing, EngineError> {
            Ok(Listing {
                snapshots: self.0.borrow().clone(),
                unreadable: Vec::new(),
            })
        }

        fn survey_and_back_up(
            &mut self,
            requests: &[BackupRequest],
            _: holdfast_engine::backup::survey::Prepare<'_>,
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

        fn delete(&self, ids: &[SnapshotId]) -> Result<(), EngineError> {
            panic!("asked to delete {ids:?}");
        }

        fn pin(&self, id: &SnapshotId, change: PinChange) -> Result<(), EngineError> {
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
            has_hooks: false,
            is_paused: false,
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
            has_hooks: false,
            is_paused: false,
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
