//! Names and describes the two Jobs of a Restore: one finds the snapshot in the repository, the other writes
//! its files.

use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::views::{JobView, RepositoryView};
use crate::context::Context;
use crate::jobs::{Mover, MoverJob, Owner, job_name, short_hash};
use holdfast_api::mover::MoverSpec;
use holdfast_api::restore::{
    RecordedUser, RecordedVolume, Resolution, ResolvedRestore, RestoreOptions, RestoreSpec,
};
use holdfast_api::shared::Identity;
use holdfast_api::{Restore, names};
use holdfast_protocol::RESTORE_DIR;
use holdfast_protocol::metadata::BackupUser;
use holdfast_protocol::restore::{Existing, ResolvedSnapshot, RestoreItem, WriteOptions};
use holdfast_protocol::work::{Operation, Source};
use jiff::Timestamp;

const DEADLINE_SECONDS: i64 = 48 * 3600;
const RESOLVE_DEADLINE_SECONDS: i64 = 1_800;

/// UID of the PVC being populated.
fn populating_uid(restore: &Restore) -> Option<&str> {
    let target = restore.status.as_ref()?.target.as_ref()?;
    target.pvc_ref.as_ref()?.uid.as_deref()
}

fn attempts(restore: &Restore) -> u32 {
    restore.status.as_ref().and_then(|s| s.attempts).unwrap_or(0)
}

/// Name suffix that separates the Jobs and PVCs of different spec generations.
fn generation(restore: &Restore) -> String {
    match restore.metadata.generation.unwrap_or(1) {
        ..=1 => String::new(),
        n => format!("-g{n}"),
    }
}

/// Whether all files have been written.
#[must_use]
pub fn is_written(restore: &Restore) -> bool {
    let timing = restore.status.as_ref().and_then(|s| s.timing.as_ref());
    timing.is_some_and(|t| t.end_time.is_some())
}

#[must_use]
pub fn projects_credentials(restore: &Restore) -> bool {
    let requested = restore.spec.credential_projection.as_ref();
    requested.is_some_and(|projection| projection.enabled)
}

/// The name of the current Job. Once the files are written, spec changes no longer affect it.
#[must_use]
pub fn current(restore: &Restore) -> String {
    let recorded = restore.status.as_ref().and_then(|s| s.job.as_ref());
    match recorded.filter(|_| is_written(restore)) {
        Some(job) => job.name.clone(),
        None => name(restore),
    }
}

/// Whether an unfinished Job is obsolete. A terminating Job may still write, so it counts while another Job
/// is wanted.
#[must_use]
pub fn is_left_over(job: &JobView, wanted: Option<&str>) -> bool {
    let terminating = job.metadata.deletion_timestamp.is_some();
    !job.is_terminal()
        && match wanted {
            Some(wanted) => !job.is_named(wanted),
            None => !terminating,
        }
}

/// The Job name, unique per generation, PVC, stage and attempt.
#[must_use]
pub fn name(restore: &Restore) -> String {
    let resolved = restore.status.as_ref().and_then(|s| s.resolved.as_ref());
    let resolved = resolved.is_some_and(|r| r.resolution == Resolution::Snapshot);
    let mut name = format!("{}-restore", ObjectKey::of(restore).name);
    if let (Some(uid), true) = (populating_uid(restore), restore.spec.target.populator.is_some()) {
        name.push_str(&format!("-{}", short_hash(uid)));
    }
    if !resolved {
        name.push_str("-find");
    }
    name.push_str(&generation(restore));
    match attempts(restore) {
        0 => {}
        n => name.push_str(&format!("-{n}")),
    }
    job_name(&name)
}

/// The name of the temporary ("prime") PVC that receives the data of a new PVC.
#[must_use]
pub fn prime(restore: &Restore) -> String {
    let uid = populating_uid(restore)
        .or(restore.metadata.uid.as_deref())
        .unwrap_or_default();
    let name = format!("{}{uid}{}", names::PRIME_PREFIX, generation(restore));
    match attempts(restore) {
        0 => name,
        n => format!("{name}-{n}"),
    }
}

/// The name of the PVC in `spec.target`, or of a populator's prime PVC.
#[must_use]
pub fn target(restore: &Restore) -> String {
    let target = &restore.spec.target;
    match (&target.pvc, &target.pvc_ref) {
        (Some(new), _) => new.name.clone(),
        (None, Some(existing)) => existing.name.clone(),
        (None, None) => prime(restore),
    }
}

/// The ID under which the mover reports progress.
#[must_use]
pub fn progress_id(restore: &Restore) -> String {
    let uid = restore.metadata.uid.clone().unwrap_or_default();
    format!("{uid}-{}", short_hash(&name(restore)))
}

/// Describes the Job of the current stage. Only the Job that writes to `target` can be privileged.
pub fn mover(
    ctx: &Context,
    restore: &Restore,
    repository: &RepositoryView,
    operation: Operation,
    target: Option<String>,
) -> Mover {
    let mut mover = Mover::new(ctx, repository, Owner::of(restore), name(restore), operation);
    let RestoreSpec {
        mover: settings,
        failure_policy,
        // Read by `source` and `decide`.
        source: _,
        repository: _,
        policy: _,
        // Read by the other functions of this module.
        target: _,
        selection: _,
        options: _,
        dry_run: _,
        credential_projection: _,
    } = &restore.spec;
    mover.configure(settings.as_ref(), failure_policy.as_ref(), DEADLINE_SECONDS);
    if target.is_none() {
        mover.active_deadline_seconds = RESOLVE_DEADLINE_SECONDS;
    }
    if restore.spec.target.browse.is_some() {
        mover.active_deadline_seconds = holdfast_protocol::browse::LIFETIME_SECONDS;
        mover.run_once();
    }
    mover.privileged = target.is_some() && restore.spec.mover.iter().any(MoverSpec::requests_privileges);
    if target.is_some() && runs_once(restore) {
        mover.run_once();
    }
    mover.target = target;
    mover.project_credentials = projects_credentials(restore);
    mover.report_to_operator(ctx, &progress_id(restore));
    mover
}

/// Whether the restore must not be repeated, because a second pod could overwrite data that the application has written since
/// the first pod stopped.
#[must_use]
pub fn runs_once(restore: &Restore) -> bool {
    let spec = &restore.spec;
    let destructive = spec
        .options
        .iter()
        .any(|o| o.overwrite_files == Some(true) || o.enable_file_deletion);
    let retries = spec
        .failure_policy
        .as_ref()
        .and_then(|policy| policy.backoff_limit);
    spec.target.pvc_ref.is_some() && !spec.dry_run && destructive && retries.unwrap_or(0) == 0
}

/// Whether the namespace must allow privileged movers.
#[must_use]
pub fn is_privileged(restore: &Restore) -> bool {
    restore.spec.mover.as_ref().is_some_and(MoverSpec::needs_consent)
}

/// The input of the restore Job.
#[must_use]
pub fn item(restore: &Restore, resolved: &ResolvedRestore) -> RestoreItem {
    let identity = resolved.identity.clone().unwrap_or(Identity {
        username: String::new(),
        hostname: String::new(),
        source_path: String::new(),
    });
    let uid = restore.metadata.uid.clone().unwrap_or_default();
    let snapshot_id = resolved.kopia_snapshot_id.clone().unwrap_or_default();
    // A partial restore can only be resumed from the same snapshot.
    let resume_key = format!("{} {snapshot_id}", populating_uid(restore).unwrap_or_default());
    RestoreItem {
        uid: format!("{uid}-{}", short_hash(&resume_key)),
        snapshot_id,
        source: Source {
            username: identity.username,
            hostname: identity.hostname,
            path: identity.source_path,
        },
        start_time: resolved.start_time,
        to: RESTORE_DIR.to_owned(),
        paths: restore
            .spec
            .selection
            .clone()
            .map(|s| s.paths)
            .unwrap_or_default(),
        options: write_options(restore.spec.options.as_ref()),
        check_repository: false,
        dry_run: restore.spec.dry_run,
        check_safety_backup: restore
            .metadata
            .annotations
            .iter()
            .any(|all| all.contains_key(names::SAFETY_BACKUP)),
    }
}

/// Converts `spec.options`. By default nothing is overwritten.
#[must_use]
pub fn write_options(options: Option<&RestoreOptions>) -> WriteOptions {
    let Some(options) = options else {
        return WriteOptions {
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
        };
    };
    let RestoreOptions {
        enable_file_deletion,
        overwrite_files,
        skip_existing,
        ignore_permission_errors,
        skip_owners,
        write_sparse_files,
        write_files_atomically,
        parallel,
        skip_permissions,
        skip_times,
        ignore_errors,
        // Validation allows only the values that the other options imply.
        overwrite_directories: _,
        overwrite_symlinks: _,
    } = *options;
    let existing = if skip_existing == Some(true) {
        Existing::Keep
    } else if overwrite_files == Some(true) || enable_file_deletion {
        Existing::Replace
    } else {
        Existing::Reject
    };
    WriteOptions {
        existing,
        delete_extra: enable_file_deletion,
        owners: skip_owners != Some(true),
        sparse: write_sparse_files.unwrap_or(true),
        strict_metadata: !ignore_permission_errors,
        ignore_errors: ignore_errors == Some(true),
        parallel,
        skip_times: skip_times == Some(true),
        skip_permissions: skip_permissions == Some(true),
        atomic: write_files_atomically == Some(true),
    }
}

/// Converts the snapshot that a Job found into `status.resolved`.
#[must_use]
pub fn resolved(
    found: &ResolvedSnapshot,
    repository: Option<&RepositoryKey>,
    job: &MoverJob,
    now: Timestamp,
) -> ResolvedRestore {
    let unique_id = job.output.outcome().ok().and_then(|o| o.unique_id.clone());
    ResolvedRestore {
        resolution: Resolution::Snapshot,
        kopia_snapshot_id: Some(found.snapshot_id.clone()),
        snapshot_ref: None,
        repository: repository.map(keys::reference_to),
        unique_id,
        identity: Some(Identity {
            username: found.source.username.clone(),
            hostname: found.source.hostname.clone(),
            source_path: found.source.path.clone(),
        }),
        start_time: Some(found.start_time),
        size_bytes: found.size_bytes.map(|n| i64::try_from(n).unwrap_or(i64::MAX)),
        backup_user: found.backup_user.as_deref().map(recorded_user),
        application_user: found.application_user.as_deref().map(recorded_user),
        volume: found.volume.clone().map(|volume| RecordedVolume {
            storage_class_name: volume.storage_class_name,
            capacity: volume.capacity,
            access_modes: volume.access_modes,
            volume_mode: volume.volume_mode,
            name: volume.name,
            node: volume.node,
            helm_release: volume.helm_release,
            labels: volume.labels,
        }),
        application_access: found.application_access.clone(),
        omitted: found.omitted.clone(),
        owners: found.owners.iter().map(recorded_user).collect(),
        larger_snapshot_time: found.larger_snapshot_time,
        pinned_at: now,
    }
}

fn recorded_user(user: &BackupUser) -> RecordedUser {
    RecordedUser {
        uid: user.uid.map(i64::from),
        gid: user.gid.map(i64::from),
        fs_group: user.fs_group.map(i64::from),
        supplemental_groups: user.supplemental_groups.iter().copied().map(i64::from).collect(),
    }
}
