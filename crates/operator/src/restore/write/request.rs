//! Describes the Job that writes the files.

use crate::cache::views::RepositoryView;
use crate::cache::{Term, keys};
use crate::context::Context;
use crate::jobs::volumes::block::Device;
use crate::jobs::{self, Mover, short_hash};
use crate::repository_state::{access, damage};
use crate::restore::destination::Target;
use crate::restore::facts::RestoreFacts;
use crate::restore::job;
use holdfast_api::repository::Engine;
use holdfast_api::restore::{ResolvedRestore, RestoreOptions};
use holdfast_api::shared::Identity;
use holdfast_api::{Restore, names};
use holdfast_protocol::RESTORE_DIR;
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::restore::{DataCheck, Existing, RestoreItem, WriteOptions};
use holdfast_protocol::work::{Operation, SourceId};
use kube::ResourceExt as _;

/// Describes the Job, without its user and its scheduling constraints.
#[must_use]
pub fn mover(
    ctx: &Context,
    facts: &RestoreFacts,
    snapshot: &ResolvedRestore,
    repository: &RepositoryView,
) -> Mover {
    let target = Target::of(&facts.restore);
    let mut item = item(facts, snapshot);
    if let Some(run) = facts.restore.labels().get(names::ROLLBACK)
        && !item.dry_run
    {
        // A rollback creates its Restore only after the dry run has passed.
        item.data_check = Some(DataCheck::Exists);
        item.safety_backup = safety_backup(ctx, facts, run, repository);
    }
    if safety_engine(ctx, facts) == Some(Engine::Restic) && repository.spec.engine != Engine::Restic {
        // The check is for kopia's own exclusions, which do not apply even if the backup to restore is Kopia's.
        item.check_safety_backup = false;
    }
    if damage::was_found_in(ctx, &repository.key, facts.source_namespace(), &item.snapshot_id) {
        item.data_check = Some(DataCheck::ReadAll);
    }

    let mut mover = job::mover(ctx, facts, repository, Operation::Restore { item });
    mover.target = target.pvc_to_write(facts);
    if target.is_new_volume() {
        mover.annotate(names::NEW_TARGET, true);
    }
    if facts.restore.spec.dry_run {
        // A user waits for the answer, and the application may keep the pod from ever mounting the volume.
        mover.startup_seconds.get_or_insert(jobs::DEFAULT_STARTUP_SECONDS);
    }
    if has_one_pod(&facts.restore) {
        mover.run_once();
    }
    if facts.targets_block_volume() {
        let device = if target.is_new_volume() {
            Device::New
        } else {
            Device::Existing
        };
        jobs::volumes::block::write_device(&mut mover, device);
    }
    mover
}

/// The engine of the safety backup, if the Restore belongs to a rollback that takes one.
fn safety_engine(ctx: &Context, facts: &RestoreFacts) -> Option<Engine> {
    let annotation = facts.restore.annotations().get(names::SAFETY_REPOSITORY)?;
    let repository = serde_json::from_str(annotation)
        .ok()
        .and_then(|reference| keys::resolve(&reference, facts.namespace()))
        .and_then(|key| ctx.cache.repository(&key))
        .filter(|view| access::check_namespace(&ctx.cache, view, facts.namespace()).is_ok());
    Some(repository.map_or(Engine::Unknown, |view| view.spec.engine))
}

/// The ID of the backup that the rollback `run` has taken of the target PVC, if it is in `repository`.
fn safety_backup(
    ctx: &Context,
    facts: &RestoreFacts,
    run: &str,
    repository: &RepositoryView,
) -> Option<SnapshotId> {
    let pvc = facts.restore.spec.target.pvc_ref.as_ref()?;
    let snapshots = ctx
        .cache
        .snapshots_with([Term::Pvc(facts.namespace(), &pvc.name)]);

    let safety = snapshots.iter().find(|snapshot| {
        snapshot.label(names::ROLLBACK) == Some(run)
            && snapshot.recorded_unique_id() == repository.unique_id()
    })?;
    safety.snapshot_id().cloned()
}

/// Whether Kubernetes must not replace a failed pod of the Job, because a second pod could overwrite what an application
/// has written in between. The operator checks that before it starts another Job. A user can opt out with `backoffLimit`.
#[must_use]
pub fn has_one_pod(restore: &Restore) -> bool {
    let spec = &restore.spec;
    let overwrites = write_options(spec.options.as_ref()).existing == Existing::Replace && !spec.dry_run;
    let retries = spec
        .failure_policy
        .as_ref()
        .and_then(|policy| policy.backoff_limit);
    (overwrites || Target::of(restore).is_exclusive(restore)) && retries.unwrap_or(0) == 0
}

/// The input of the Job, which is the same for every attempt.
#[must_use]
pub fn item(facts: &RestoreFacts, resolved: &ResolvedRestore) -> RestoreItem {
    let restore = &facts.restore;
    let identity = resolved.identity.clone().unwrap_or(Identity {
        username: String::new(),
        hostname: String::new(),
        source_path: String::new(),
    });
    let uid = restore.metadata.uid.clone().unwrap_or_default();
    let snapshot_id = resolved.kopia_snapshot_id.clone().unwrap_or_default();
    // A partial restore can only be resumed from the same snapshot.
    let resume_key = format!("{} {snapshot_id}", facts.populating_uid().unwrap_or_default());
    // A dry run shares the volume with the application, but the restore that it stands for will not.
    let checks_whole_volume = restore.spec.dry_run && restore.spec.selection.is_none();

    RestoreItem {
        uid: format!("{uid}-{}", short_hash(&resume_key)),
        snapshot_id,
        source: SourceId {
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
        repository_group: None,
        fs_group: None,
        users: Vec::new(),
        skip_target: false,
        data_check: None,
        safety_backup: None,
        // An attempt that has reported progress may have finished, and removed its marker.
        new_volume: Target::of(restore).expects_no_files(facts)
            && !facts.targets_block_volume()
            && facts.status().progress.is_none(),
        dry_run: restore.spec.dry_run,
        rollback: restore.labels().contains_key(names::ROLLBACK),
        check_safety_backup: restore.annotations().contains_key(names::SAFETY_BACKUP),
        exclusive: Target::of(restore).is_exclusive(restore) || checks_whole_volume,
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
