//! The restore operation: writes a snapshot into the mounted target volume.
//!
//! The repository is only read. A non-empty target is rejected unless the job spec allows it or a marker file
//! shows an earlier attempt of the same restore. A target that contains a backup repository is always
//! rejected, and so is a restore that would keep the files of an unfinished one. Metadata that cannot be restored is
//! logged and counted. A restore that has the volume to itself continues where its last attempt stopped
//! (`docs/design/writer.md#resuming`).

mod block;
mod preflight;

use crate::failure::{Failed, failure_of, incomplete, operation_failed, reject_if_permanent, rejected};
use crate::job::post::ResultsClient;
use crate::job::progress::with_progress;
use crate::job::settings::Settings;
use crate::log::log;
use crate::marker::{self, Marker};
use crate::permissions::access;
use crate::permissions::credentials;
use crate::permissions::ownership;
use crate::resolve::{ensure_all_readable, find_by_id};
use crate::tree;
use holdfast_core::units;
use holdfast_engine::backup::system_entries::first_data;
use holdfast_engine::files::{self, Reader, shown, typable};
use holdfast_engine::{
    Attribute, EarlierAttempt, EngineError, ErrorClass, Listing, Mismatch, PlanError, ProgressCounter,
    Repository, RestoreOptions, RestorePlan, Restored, Skipped, SnapshotInfo, is_out_of_room, outage,
};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::outcome::{Failure, FailureClass, OperationResult};
use holdfast_protocol::restore::{
    EXAMPLES_LIMIT, Existing, Rejection, RestoreItem, RestoreResult, Unrestored, example,
};
use holdfast_protocol::text;
use holdfast_protocol::work::ResultsEndpoint;
use jiff::Timestamp;
use preflight::TargetState;
use std::cmp::Reverse;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Maximum log lines about unrestored metadata.
const MAX_LOG_LINES: usize = 10_000;
/// The exit code of a container that ran out of memory.
const OUT_OF_MEMORY_EXIT_CODE: i32 = 137;
/// Name prefix of a Kopia repository's format file.
const KOPIA_FORMAT: &str = "kopia.repository";
/// Entries that every Restic repository has.
const RESTIC_PARTS: [&str; 3] = ["config", "keys", "snapshots"];

/// Finds the snapshot, checks the target, and restores. A [`Marker`] is in the target from the first write until the
/// restore is complete.
///
/// # Errors
/// With [`RestoreResult::Rejected`] if nothing was written, with
/// [`RestoreResult::Incomplete`] if a retry could destroy data, and with [`RestoreResult::Restored`] if only metadata
/// is missing. A failure without a result can be retried.
pub(crate) fn run(
    repository: &dyn Repository,
    item: &RestoreItem,
    endpoint: Option<&ResultsEndpoint>,
    settings: &Settings,
) -> Result<OperationResult, Failed> {
    let ids: Vec<_> = [&item.snapshot_id]
        .into_iter()
        .chain(&item.safety_backup)
        .collect();
    let snapshots = outage::retry(|| repository.list_including(&item.source, &ids))?;
    let snapshot = require_snapshot(&snapshots, item).map_err(|failed| before_writing(failed, item))?;
    let item = &outage::retry(|| with_real_paths(repository, &snapshot, item))?;

    let missing_group = missing_fs_group(item);
    if let Some(gid) = missing_group
        && !item.dry_run
    {
        return Ok(OperationResult::Restore(RestoreResult::NeedsFsGroup { gid }));
    }

    // A dry run gets no `fsGroup`, so it cannot judge a volume that needs one.
    if item.skip_target || missing_group.is_some() {
        preflight::check_data(repository, &snapshot, item, TargetState::HasData)?;
        return Ok(OperationResult::Restore(RestoreResult::Checked { changes: None }));
    }

    let client = endpoint.map(|endpoint| ResultsClient::new(endpoint, settings));
    let meter = ProgressCounter::default();
    let plan = if block::applies(&snapshot, item)? {
        Plan::Block(Box::new(block::plan(repository, &snapshot, item)?))
    } else {
        let safety_backup = match &item.safety_backup {
            Some(id) => outage::retry(|| find_by_id(repository, &snapshots, &item.source, id))?,
            None => None,
        };
        let files = plan_files(repository, &snapshot, safety_backup, item, &meter)
            .map_err(|failed| offer_recovery(failed, item));
        Plan::Files(Box::new(files.map_err(|failed| before_writing(failed, item))?))
    };
    drop(snapshots);

    if item.dry_run {
        let replaces_volume = item.options.delete_extra && item.paths.is_empty();
        let changes = match plan {
            Plan::Files(plan) if replaces_volume => Some(Box::new(plan.changes.expected_changes().clone())),
            Plan::Files(_) | Plan::Block(_) => None,
        };
        return Ok(OperationResult::Restore(RestoreResult::Checked { changes }));
    }

    log(&format!("restoring backup {} into {}", snapshot.id, item.to));
    let restored = with_progress(&meter, client, || match plan {
        Plan::Block(plan) => plan.execute(item, &meter),
        Plan::Files(plan) => plan.execute(item).map_err(|failed| offer_recovery(failed, item)),
    })?;
    to_result(snapshot.id, restored, item)
}

/// Spells each selected path as the backup does, so that a marker names the files that its restore writes.
fn with_real_paths(
    repository: &dyn Repository,
    snapshot: &SnapshotInfo,
    item: &RestoreItem,
) -> Result<RestoreItem, EngineError> {
    let mut item = item.clone();
    for path in item
        .paths
        .iter_mut()
        .filter(|path| !text::is_plain(path.as_bytes()))
    {
        let real = files::real_path(&*repository.reader()?, snapshot, &tree::relative(path))?;
        *path = text::exact(real.as_os_str().as_encoded_bytes());
    }
    Ok(item)
}

/// [`RestoreItem::fs_group`], if the target is empty and that group may not write to it yet.
fn missing_fs_group(item: &RestoreItem) -> Option<u32> {
    let gid = item.fs_group?;
    let to = Path::new(&item.to);

    let names = access::list_target(to).ok()?;
    let is_empty = first_data(to, names).is_none();
    let root = to.metadata().ok()?;
    let is_writable_by_group = root.gid() == gid && root.mode() & 0o020 != 0;
    (is_empty && !is_writable_by_group).then_some(gid)
}

/// Adds how to get the readable files of a damaged backup. A rollback cannot use that option.
fn offer_recovery(mut failed: Failed, item: &RestoreItem) -> Failed {
    let can_skip = !item.options.delete_extra && !item.options.ignore_errors;
    if failed.failure.class == FailureClass::SnapshotsDamaged && can_skip {
        let advice = "To recover the readable files, create a Restore with spec.options.ignoreErrors";
        failed.failure = failed.failure.map(|why| format!("{why}. {advice}"));
    }
    failed
}

/// A restore that has passed its checks. A dry run ends with the plan.
enum Plan<'a> {
    Block(Box<block::Plan<'a>>),
    Files(Box<FilePlan<'a>>),
}

/// How one attempt restores files.
struct FilePlan<'a> {
    changes: RestorePlan<'a>,
    marker: Marker,
    target: CheckedTarget,
}

/// Runs every check, without changing the target.
fn plan_files<'a>(
    repository: &'a dyn Repository,
    snapshot: &SnapshotInfo,
    safety_backup: Option<SnapshotInfo>,
    item: &RestoreItem,
    meter: &ProgressCounter,
) -> Result<FilePlan<'a>, Failed> {
    let to = Path::new(&item.to);
    let target = check_target(to, item)?;
    if item.dry_run {
        ownership::predict(item)?;
    }

    let earlier = target.earlier.as_ref();
    let marker = Marker::of(item).placed(earlier)?;

    let options = RestoreOptions {
        safety_backup,
        has_other_marker: !target.others.is_empty(),
        ..engine_options(item, earlier)
    };
    let changes = repository
        .plan_restore(snapshot, to, &options, meter)
        .map_err(|error| while_planning(error, repository, snapshot, item))?;
    // The plan comes first, because its rejection can lead to another user.
    if item.dry_run && item.check_safety_backup {
        preflight::check_safety_backup(repository, item)?;
    }
    // While the plan exists, the check shares its index and listings.
    if earlier.is_none() {
        preflight::check_data(repository, snapshot, item, TargetState::of(to)?)?;
    }

    Ok(FilePlan {
        changes,
        marker,
        target,
    })
}

impl FilePlan<'_> {
    /// Marks the target, writes the files, and removes the markers that no longer apply.
    fn execute(self, item: &RestoreItem) -> Result<Restored, Failed> {
        self.mark_target(item)?;
        report_stalls_as_failed_writes(item);

        let restored = match self.changes.execute() {
            Ok(restored) => restored,
            Err(error) => {
                exit_if_killed(&error, item);
                let mut failed = while_writing(failure_of(&error), item);
                if item.exclusive && error.class() == ErrorClass::TargetUnwritable {
                    *failed.result = OperationResult::Restore(RestoreResult::TargetUnwritable);
                }
                return Err(failed);
            }
        };

        remove_markers(&self.marker, &self.target, &restored, item);
        Ok(restored)
    }

    /// Creates the marker, unless the application could not use the files that the Job creates.
    fn mark_target(&self, item: &RestoreItem) -> Result<(), Failed> {
        match self.marker.create() {
            Ok(()) => {}
            Err(cause) if is_out_of_room(&cause) && self.changes.can_make_room() => {
                return self.mark_full_target(item);
            }
            Err(cause) => return Err(before_writing(marker::not_created(cause).into(), item)),
        }

        let checked = self.check_volume(&self.marker, item);
        if checked.is_err() && self.target.earlier.is_none() {
            self.marker.remove();
        }
        checked.map_err(|failed| before_writing(failed, item))
    }

    /// Makes as few of the planned changes as the marker needs (`docs/design/writer.md#full-volumes`).
    fn mark_full_target(&self, item: &RestoreItem) -> Result<(), Failed> {
        let provisional = self.marker.provisional();
        let is_new = provisional.link();
        if let Err(failed) = self.check_volume(&provisional, item) {
            if is_new {
                provisional.remove();
            }
            return Err(before_writing(failed, item));
        }

        log("the volume is full, so the restore first makes room for its marker file");
        report_stalls_as_failed_writes(item);
        let has_room = || {
            self.marker.take_over(&provisional);
            let is_full = self.marker.create().is_err_and(|cause| is_out_of_room(&cause));
            if is_full && !is_new {
                // The directory may have had no room even for the link.
                provisional.link();
            }
            !is_full
        };
        self.changes
            .make_room_until(&has_room)
            .and_then(|()| self.marker.create().map_err(marker::not_created))
            .map_err(|error| while_writing(failure_of(&error), item))?;
        provisional.remove();

        // These checks are exact only with a new file. Their failure is no rejection, because the marker stays.
        self.check_volume(&self.marker, item)
            .map_err(|failed| before_writing(failed, item))
    }

    /// Runs the checks that try how the volume treats a new file, as far as it has room for one.
    fn check_volume(&self, marker: &Marker, item: &RestoreItem) -> Result<(), Failed> {
        ownership::check(&marker.parent(), item)?;
        self.check_case(marker)
    }

    /// Rejects a volume that would merge two names of the backup.
    fn check_case(&self, marker: &Marker) -> Result<(), Failed> {
        let Some(path) = self.changes.case_collision() else {
            return Ok(());
        };
        if !marker.shows_that_case_is_ignored() {
            return Ok(());
        }

        let message = format!(
            "the target volume ignores case, and \"{}\" differs from another name in the backup only in case. \
             Restore to a case-sensitive volume, or select only one of the names with --path",
            shown(path)
        );
        Err(rejected(Rejection::TargetUnsuitable, message))
    }
}

/// From this call on, a stall is retried only if any other failure would be.
fn report_stalls_as_failed_writes(item: &RestoreItem) {
    let item = item.clone();
    crate::watchdog::on_stall(move |stall| while_writing(stall, &item));
}

/// Removes this restore's `marker`, and those of the unfinished restores whose files it has replaced.
fn remove_markers(marker: &Marker, target: &CheckedTarget, restored: &Restored, item: &RestoreItem) {
    // A file that `ignoreErrors` skipped may have incomplete contents from an earlier attempt, so the marker then stays.
    let is_complete = restored.skipped.is_empty();
    if is_complete || target.earlier.is_none() {
        marker.remove();
    }

    if is_complete && item.options.existing == Existing::Replace {
        for other in target.others.iter().filter(|other| marker.covers(other)) {
            other.remove();
        }
    }
}

/// With cgroup v1, the kernel kills only kopia. The operator counts the containers that end in this way.
fn exit_if_killed(error: &EngineError, item: &RestoreItem) {
    if item.exclusive && !item.dry_run && error.class() == ErrorClass::Killed {
        eprintln!("{error}");
        std::process::exit(OUT_OF_MEMORY_EXIT_CODE);
    }
}

/// Explains why the engine could not plan the restore.
fn while_planning(
    error: PlanError,
    repository: &dyn Repository,
    snapshot: &SnapshotInfo,
    item: &RestoreItem,
) -> Failed {
    let PlanError::Engine(error) = error else {
        return error.into();
    };
    exit_if_killed(&error, item);

    if error.class() == ErrorClass::Failed
        && !item.paths.is_empty()
        && let Some(missing) = locate_missing(repository, &snapshot.id, item)
    {
        return missing;
    }
    error.into()
}

/// Classifies the failure of a check. It is a rejection unless the repository is unavailable, or the restore has already
/// changed the target.
fn before_writing(mut failed: Failed, item: &RestoreItem) -> Failed {
    // For any other user, the operator adds how to allow root.
    let target_denied = OperationResult::Restore(RestoreResult::Rejected {
        why: Rejection::TargetDenied,
    });
    if *failed.result == target_denied && credentials::started_as_root() {
        let remedy = ownership::remedy_for_root(item);
        failed.failure = failed.failure.map(|problem| format!("{problem}. {remedy}"));
    }

    let has_written = || Marker::of(item).exists() || block::has_marker(item);
    if reject_if_permanent(&mut failed) && !item.dry_run && has_written() {
        return incomplete(
            failed
                .failure
                .map(|why| format!("{why}. The target is partly restored")),
        );
    }
    failed
}

/// Classifies a failure after the first write.
fn while_writing(failure: Failure, item: &RestoreItem) -> Failed {
    if item.exclusive {
        // Only the operator knows whether a new volume becomes a PVC.
        let state = if item.new_volume {
            "The restore is incomplete"
        } else {
            "The target is partly restored"
        };
        return failure.map(|why| format!("{why}. {state}")).into();
    }

    // Overwriting again could destroy what the application has written in the meantime.
    if item.options.existing != Existing::Replace && item.paths.is_empty() {
        return failure.into();
    }

    incomplete(
        failure
            .map(|why| format!("{why}. The target may be partly overwritten, so the restore is not retried")),
    )
}

/// If the snapshot `id` lacks a selected path, an error that names the newest snapshot of the source that has it, or else
/// the paths in this snapshot that have the same file name.
fn locate_missing(repository: &dyn Repository, id: &SnapshotId, item: &RestoreItem) -> Option<Failed> {
    let listing = repository.list_source(&item.source).ok()?;
    let reader = repository.reader().ok()?;

    let selected = [listing.find(id)?];
    let mut paths = item.paths.iter().map(|path| tree::relative(path));
    let path = paths.find(|path| matches!(tree::look_up(&*reader, &selected, path)[..], [Ok(None)]))?;

    let all: Vec<_> = listing
        .snapshots
        .iter()
        .filter(|info| info.source == item.source)
        .collect();
    let newest = tree::newest_with(&*reader, &all, &path);
    let advice = match newest.map(|info| crate::resolve::data_time(info).unwrap_or(info.start)) {
        Some(time) => format!(
            "The newest backup that has it is of {time:.0}: select it with --at {time:.0}. If it is in the recycle \
             bin, the plugin's `find` command shows its name"
        ),
        None => suggest_paths(&*reader, selected[0], &path)?,
    };

    let message = format!("\"{}\" is not in the backup. {advice}", typable(&path));
    Some(operation_failed(message).into())
}

/// Advice that names the entries with the file name of `missing`, if the snapshot has any.
fn suggest_paths(reader: &dyn Reader, snapshot: &SnapshotInfo, missing: &Path) -> Option<String> {
    const SHOWN: usize = 3;

    let mut count = 0;
    let mut best = Vec::new();
    let walked = files::walk(reader, snapshot, &mut |path, _| {
        if path.file_name() == missing.file_name() {
            count += 1;
            best.push((Reverse(common_suffix_length(path, missing)), path.to_owned()));
            best.sort();
            best.truncate(SHOWN);
        }
        true
    });
    walked.ok()?;

    let paths: Vec<_> = best
        .iter()
        .map(|(_, path)| format!("\"{}\"", typable(path)))
        .collect();
    let found = match count {
        0 => return None,
        1 => "The path with that name is".to_owned(),
        _ => format!("{count} paths have that name, such as"),
    };
    Some(format!(
        "Give the exact path from the volume's root. {found} {}",
        paths.join(", ")
    ))
}

/// The number of trailing components that two paths share.
fn common_suffix_length(first: &Path, second: &Path) -> usize {
    let pairs = first.iter().rev().zip(second.iter().rev());
    pairs.take_while(|(a, b)| a == b).count()
}

fn engine_options(item: &RestoreItem, earlier: Option<&Marker>) -> RestoreOptions {
    let started_at = earlier.and_then(Marker::created_at);
    let was_empty =
        item.options.existing == Existing::Reject && (item.exclusive || requires_empty_target(item));
    let (earlier, existing) = match earlier {
        None => (EarlierAttempt::None, item.options.existing),
        Some(_) if was_empty => (EarlierAttempt::IntoEmptyTarget, Existing::Replace),
        Some(_) => (EarlierAttempt::IntoExistingData, item.options.existing),
    };

    RestoreOptions {
        earlier,
        started_at,
        exclusive: item.exclusive,
        existing,
        delete_extra: item.options.delete_extra,
        skip_system_directories: item.rollback,
        marker: Some(Marker::of(item).name().into()),
        owners: item.options.owners,
        sparse: item.options.sparse,
        ignore_errors: item.options.ignore_errors,
        parallel: item.options.parallel,
        skip_times: item.options.skip_times,
        skip_permissions: item.options.skip_permissions,
        atomic: item.options.atomic,
        paths: item.paths.clone(),
        safety_backup: None,
        has_other_marker: false,
    }
}

fn requires_empty_target(item: &RestoreItem) -> bool {
    item.options.existing == Existing::Reject && !item.options.delete_extra && item.paths.is_empty()
}

fn to_result(
    snapshot_id: SnapshotId,
    restored: Restored,
    item: &RestoreItem,
) -> Result<OperationResult, Failed> {
    let Restored {
        files,
        bytes,
        kept_files,
        kept_attributes,
        mut mismatches,
        skipped,
    } = restored;

    if !skipped.is_empty() {
        return Err(report_skipped(files, &skipped));
    }

    for entry in mismatches.iter().take(MAX_LOG_LINES) {
        log(&format!(
            "not restored: {}: {}",
            shown(&entry.path),
            entry.attribute.describe()
        ));
    }

    if !item.options.strict_metadata {
        mismatches.retain(|entry| !is_owner_of_kubelet_directory(entry, Path::new(&item.to)));
    }

    let not_set = Unrestored {
        kept_files,
        kept_attributes,
        ..count_mismatches(&mismatches)
    };
    let failure = (item.options.strict_metadata && !not_set.is_empty()).then(|| missing_metadata(&not_set));

    log(&format!("restored {files} files, {}", units::bytes(bytes)));
    let result = OperationResult::Restore(RestoreResult::Restored {
        snapshot_id,
        files,
        bytes,
        not_set,
    });
    match failure {
        None => Ok(result),
        Some(failure) => Err(Failed::new(failure, result)),
    }
}

/// Whether the mismatch is only that a directory no longer belongs to root. The kubelet creates `subPath` directories as
/// root, and an application does not depend on that owner (`docs/design/restores.md#choice-of-user`).
fn is_owner_of_kubelet_directory(entry: &Mismatch, to: &Path) -> bool {
    let Attribute::Owner(credentials::ROOT, group) = entry.attribute else {
        return false;
    };
    let Ok(found) = to.join(&entry.path).symlink_metadata() else {
        return false;
    };

    found.is_dir() && (group == credentials::ROOT || group == found.gid())
}

fn missing_metadata(not_set: &Unrestored) -> Failure {
    let first = not_set.examples.first().cloned().unwrap_or_default();
    let message = format!(
        "the files were restored, but some metadata could not be set (first: {first}). Set \
         spec.mover.privilegedMode or spec.options.ignorePermissionErrors to true"
    );
    operation_failed(message)
}

fn report_skipped(files: u64, skipped: &[Skipped]) -> Failed {
    for entry in skipped {
        log(&format!(
            "skipped \"{}\": {}",
            shown(&entry.path),
            entry.error.why()
        ));
    }

    let examples: Vec<_> = skipped
        .iter()
        .take(EXAMPLES_LIMIT)
        .map(|entry| format!("\"{}\"", shown(&entry.path)))
        .collect();
    let message = format!(
        "the restore is incomplete: {files} files were restored, and spec.options.ignoreErrors skipped {} \
         files or directories. The pod's log lists each with its error",
        skipped.len()
    );

    // An invalid entry, or a pack that the storage does not serve, is no evidence of damage.
    let class = if skipped
        .iter()
        .any(|entry| entry.error.class() == ErrorClass::Damaged)
    {
        FailureClass::SnapshotsDamaged
    } else {
        FailureClass::OperationFailed
    };
    incomplete(Failure {
        class,
        // The paths come from the repository, whose contents the tenants of central movers must not read in a status.
        details: Some(format!("{message}. First: {}", examples.join(", "))),
        message,
        log: Vec::new(),
    })
}

fn count_mismatches(all: &[Mismatch]) -> Unrestored {
    let mut counted = Unrestored::default();
    for entry in all {
        match entry.attribute {
            Attribute::Owner(..) => counted.owners += 1,
            Attribute::Mode(_) => counted.modes += 1,
            Attribute::Time => counted.times += 1,
            Attribute::Xattr(_) | Attribute::Lost => counted.xattrs += 1,
            Attribute::Special | Attribute::Symlink => counted.special_files += 1,
            Attribute::HardLink => counted.hard_links += 1,
            // The file itself is complete, so this is only an example and fails no strict restore.
            Attribute::OlderEntry => {}
        }
    }

    // The Restore's message quotes the first example, and does not mention times.
    let (times, others): (Vec<_>, Vec<_>) = all.iter().partition(|entry| entry.attribute == Attribute::Time);
    let examples = others.into_iter().chain(times).take(EXAMPLES_LIMIT);
    counted.examples = examples
        .map(|entry| example(&shown(&entry.path), &entry.attribute.describe()))
        .collect();
    counted
}

/// The snapshot to restore, under its current id.
fn require_snapshot(listing: &Listing, item: &RestoreItem) -> Result<SnapshotInfo, Failed> {
    if let Some(snapshot) = current_id(listing, item).and_then(|id| listing.find(&id)) {
        return Ok(snapshot.clone());
    }

    ensure_all_readable(listing)?;
    let message = format!(
        "backup {} of {} is no longer in the repository. Restore a different backup",
        item.snapshot_id, item.source.path
    );
    Err(rejected(Rejection::SnapshotNotFound, message))
}

/// Finds the snapshot by id or, because pinning changes ids, as the only one with the same source and start time.
fn current_id(listing: &Listing, item: &RestoreItem) -> Option<SnapshotId> {
    if let Some(info) = listing.find(&item.snapshot_id)
        && info.source == item.source
    {
        return Some(info.id.clone());
    }

    let start = item.start_time?;
    let mut same = listing
        .snapshots
        .iter()
        .filter(|info| info.source == item.source && started_at(info, start));
    let found = same.next()?;
    same.next().is_none().then(|| found.id.clone())
}

fn started_at(snapshot: &SnapshotInfo, recorded: Timestamp) -> bool {
    // Kubernetes timestamps have only whole seconds.
    if recorded.subsec_nanosecond() == 0 {
        snapshot.start.as_second() == recorded.as_second()
    } else {
        snapshot.start == recorded
    }
}

/// A target that may be written to.
#[derive(Debug)]
struct CheckedTarget {
    /// The markers of other restores.
    others: Vec<Marker>,
    /// The marker of an earlier attempt of this restore.
    earlier: Option<Marker>,
}

fn is_repository(names: &[OsString], to: &Path) -> bool {
    let kopia = names
        .iter()
        .any(|name| name.to_string_lossy().starts_with(KOPIA_FORMAT));
    let restic = RESTIC_PARTS.iter().all(|part| to.join(part).exists());
    kopia || restic
}

/// Checks that the target may be written, without changing it.
fn check_target(to: &Path, item: &RestoreItem) -> Result<CheckedTarget, Failed> {
    let names = access::list_target(to)?;
    let item_marker = Marker::of(item);
    let (own, others): (Vec<_>, Vec<_>) = Marker::read_all(to)
        .into_iter()
        .partition(|marker| marker.name() == item_marker.name());
    let earlier = own.into_iter().next();

    // The first attempt has passed the checks below. The files that it wrote since could fail them.
    if earlier.is_some() && (requires_empty_target(item) || item.exclusive) {
        log("resuming an earlier attempt of this restore");
        return Ok(CheckedTarget { others, earlier });
    }

    if is_repository(&names, to) {
        let message = "the target volume contains a backup repository. Restore to another PVC, \
         or empty the volume if the repository is no longer needed";
        return Err(rejected(Rejection::TargetIsRepository, message.to_owned()));
    }

    if item.options.existing != Existing::Replace
        && let Some(marker) = others.iter().find(|marker| marker.affects(&item_marker))
    {
        return Err(rejected(Rejection::TargetNotEmpty, marker.advice()));
    }

    let first = first_data(to, &names);
    if requires_empty_target(item)
        && let Some(name) = first
    {
        let name = shown(Path::new(name));
        let message = format!(
            "the target volume is not empty (it contains \"{name}\"). Create a new \
             Restore with spec.options.overwriteFiles or skipExisting, or empty the volume"
        );
        return Err(rejected(Rejection::TargetNotEmpty, message));
    }

    Ok(CheckedTarget { others, earlier })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::resolve::resolve_in;
    use holdfast_engine::SYSTEM_DIRECTORIES;
    use holdfast_protocol::restore::{IdentityScope, Lookup, SnapshotQuery, WriteOptions};
    use holdfast_protocol::work::SourceId;
    use std::collections::BTreeMap;
    use std::fs;

    fn info(id: &str, path: &str, start: i64) -> SnapshotInfo {
        SnapshotInfo {
            id: id.into(),
            source: SourceId {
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
            check_repository: false,
            new_volume: false,
            repository_group: None,
            fs_group: None,
            users: Vec::new(),
            dry_run: false,
            rollback: false,
            check_safety_backup: false,
            skip_target: false,
            data_check: None,
            exclusive: false,
            safety_backup: None,
            uid: "uid".to_owned(),
            snapshot_id: id.into(),
            source: SourceId {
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
        for (id, start, found) in [
            ("a", Some(1), Some("a")),
            ("b", None, None),
            ("gone", Some(1), Some("a")),
            ("gone", Some(2), None),
            ("gone", None, None),
        ] {
            assert_eq!(
                current_id(&listing, &item(id, start)).as_deref(),
                found,
                "{id} {start:?}"
            );
        }
    }

    #[test]
    fn time_before_every_snapshot_yields_the_oldest() {
        let listing = Listing {
            snapshots: vec![info("b", "/a", 2), info("a", "/a", 1)],
            unreadable: Vec::new(),
        };
        let query = serde_json::json!({ "username": "p", "hostname": "n" });
        let mut wanted: SnapshotQuery = serde_json::from_value(query).expect("a query");
        wanted.as_of = Some(jiff::Timestamp::MIN);
        let Ok(Lookup { oldest, .. }) = resolve_in(&listing, "c", &wanted) else {
            panic!("no result");
        };
        assert_eq!(oldest, Some(listing.snapshots[1].start));
    }

    #[test]
    fn snapshot_of_a_failed_backup_is_skipped_but_counted() {
        let listing = Listing {
            snapshots: vec![info("a", "/a", 1), info("b", "/a", 2)],
            unreadable: Vec::new(),
        };
        for (failed, expected) in [(&["b"][..], (Some("a"), 1)), (&["a", "b"][..], (None, 2))] {
            let query = serde_json::json!({ "username": "p", "hostname": "n", "failed": failed });
            let wanted: SnapshotQuery = serde_json::from_value(query).expect("a query");
            let Ok(Lookup {
                found, of_identity, ..
            }) = resolve_in(&listing, "c", &wanted)
            else {
                panic!("no result");
            };
            let id = found.as_ref().map(|found| found.snapshot_id.as_str());
            assert_eq!((id, of_identity), expected);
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
                now: None,
                binned: Vec::new(),
                failed: Vec::new(),
                selection: Vec::new(),
                username: username.to_owned(),
                hostname: "n".to_owned(),
                path: Some("/a".to_owned()),
                snapshot_id: None,
                offset: 0,
                as_of: None,
                others,
            };
            match resolve_in(&listing, "c", &wanted) {
                Ok(Lookup { others, .. }) => others,
                Err(failed) => panic!("{:?}", failed.failure),
            }
        };
        let scope = |namespace: Option<&str>| {
            Some(IdentityScope {
                moved_policy: None,
                replaced_clusters: Vec::new(),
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
            unreadable: vec!["bad".into()],
        };
        let wanted = |id: Option<&str>| SnapshotQuery {
            now: None,
            binned: Vec::new(),
            failed: Vec::new(),
            selection: Vec::new(),
            username: "p".to_owned(),
            hostname: "n".to_owned(),
            path: Some("/a".to_owned()),
            snapshot_id: id.map(Into::into),
            offset: 0,
            as_of: None,
            others: None,
        };
        let found = |listing: &Listing, id: Option<&str>| match resolve_in(listing, "c", &wanted(id)) {
            Ok(Lookup { found, .. }) => Ok(found.map(|found| found.snapshot_id)),
            Err(failed) => Err(failed.failure.class),
        };
        let a = Some(SnapshotId::from("a"));
        let unreachable = FailureClass::BackendUnreachable;
        assert_eq!(found(&listing, Some("a")), Ok(a.clone()), "read by its id");
        assert_eq!(found(&listing, Some("bad")), Err(unreachable));
        assert_eq!(
            found(&listing, None),
            Err(unreachable),
            "the unreadable snapshot may be newer"
        );
        let picked = |listing: &Listing, id: &str| {
            require_snapshot(listing, &item(id, None))
                .map(|found| found.id)
                .map_err(|failed| (failed.failure.class, failed.result))
        };
        let why = Rejection::SnapshotNotFound;
        let gone = (
            FailureClass::OperationFailed,
            Box::new(OperationResult::Restore(RestoreResult::Rejected { why })),
        );
        assert_eq!(picked(&listing, "a"), Ok("a".into()));
        let unknown = (unreachable, Box::new(OperationResult::None));
        assert_eq!(picked(&listing, "bad"), Err(unknown.clone()));
        assert_eq!(picked(&listing, "gone"), Err(unknown));
        listing.unreadable.clear();
        assert_eq!(picked(&listing, "gone"), Err(gone));
        assert_eq!(
            (found(&listing, None), found(&listing, Some("bad"))),
            (Ok(a), Ok(None))
        );
    }

    #[test]
    fn owner_of_a_sub_path_directory_counts_only_in_a_strict_restore() {
        let target = tempfile::tempdir().unwrap();
        fs::create_dir(target.path().join("directory")).unwrap();
        fs::write(target.path().join("file"), "").unwrap();
        let mut item = item("s", None);
        item.to = target.path().display().to_string();

        assert_eq!(counted_owners(&item, "directory", Attribute::Owner(0, 0)), 0);
        assert_eq!(counted_owners(&item, "directory", Attribute::Owner(4711, 0)), 1);
        assert_eq!(counted_owners(&item, "directory", Attribute::Owner(0, 4711)), 1);
        assert_eq!(counted_owners(&item, "file", Attribute::Owner(0, 0)), 1);

        item.options.strict_metadata = true;
        assert_eq!(counted_owners(&item, "directory", Attribute::Owner(0, 0)), 1);
    }

    /// The number of unrestored owners in the result of a restore with this one mismatch.
    fn counted_owners(item: &RestoreItem, path: &str, attribute: Attribute) -> u64 {
        let restored = Restored {
            mismatches: vec![Mismatch {
                path: path.into(),
                attribute,
            }],
            ..Restored::default()
        };

        let result = to_result("s".into(), restored, item).unwrap_or_else(|failed| *failed.result);
        let OperationResult::Restore(RestoreResult::Restored { not_set, .. }) = result else {
            panic!("expected a finished restore");
        };
        not_set.owners
    }

    #[test]
    fn metadata_failure_does_not_retry_job() {
        let restored = Restored {
            mismatches: vec![Mismatch {
                path: "a".into(),
                attribute: Attribute::Time,
            }],
            ..Restored::default()
        };
        let mut strict = item("s", None);
        strict.options.strict_metadata = true;
        let Err(failed) = to_result("s".into(), restored, &strict) else {
            panic!("expected a failure");
        };
        let mut outcome = holdfast_protocol::outcome::Outcome {
            version: holdfast_protocol::VERSION,
            unique_id: None,
            error: Some(failed.failure),
            result: *failed.result,
        };
        assert!(
            crate::job::needs_no_retry(&outcome),
            "the result reports the missing metadata"
        );
        outcome.result = OperationResult::Restore(RestoreResult::Rejected {
            why: Rejection::TargetNotEmpty,
        });
        assert!(!crate::job::needs_no_retry(&outcome));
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
            item.to = path.display().to_string();
            check_target(path, &item).is_err_and(|failed| *failed.result == OperationResult::Restore(why))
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

    fn item_for(dir: &Path) -> RestoreItem {
        RestoreItem {
            to: dir.display().to_string(),
            ..item("a", None)
        }
    }

    #[test]
    fn resumes_restore_of_data_that_looks_like_a_repository() {
        let dir = tempfile::tempdir().unwrap();
        let item = item_for(dir.path());
        Marker::of(&item).create().unwrap();
        fs::write(dir.path().join("kopia.repository.f"), "restored by the first try").unwrap();
        assert!(check_target(dir.path(), &item).ok().unwrap().earlier.is_some());
    }

    #[test]
    fn non_empty_target_is_rejected_unless_resuming() {
        let dir = tempfile::tempdir().unwrap();
        let item = item_for(dir.path());
        for system_dir in SYSTEM_DIRECTORIES {
            fs::create_dir(dir.path().join(system_dir)).unwrap();
        }
        assert!(check_target(dir.path(), &item).ok().unwrap().earlier.is_none());
        fs::write(dir.path().join("half"), "x").unwrap();
        let failed = check_target(dir.path(), &item).err().unwrap();
        let message = failed.failure.message;
        assert!(message.contains("half"), "{message}");
        let why = Rejection::TargetNotEmpty;
        assert_eq!(
            *failed.result,
            OperationResult::Restore(RestoreResult::Rejected { why })
        );
        Marker::of(&item).create().unwrap();
        assert!(check_target(dir.path(), &item).ok().unwrap().earlier.is_some());
        let mut other = item;
        other.uid = "another".to_owned();
        assert!(
            check_target(dir.path(), &other).is_err(),
            "marker of a different restore"
        );
    }
}
