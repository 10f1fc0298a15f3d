//! Describes the Job that verifies a SnapshotPolicy's backups.

use super::{Mode, known_damage, last_run};
use crate::cache::keys::{self, ObjectKey};
use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::identity;
use crate::jobs::volumes::shared::{Purpose, check_class};
use crate::jobs::{self, Mover, Owner, StartError, blocked};
use crate::repository_state::access;
use crate::targets::Target;
use holdfast_api::mover::MoverSpec;
use holdfast_api::snapshot::FailurePolicy;
use holdfast_api::verification::{DeepVerification, QuickVerification, Scratch, Verification};
use holdfast_api::{SnapshotPolicy, names, validate};
use holdfast_core::reasons::Reason;
use holdfast_protocol::RESTORE_DIR;
use holdfast_protocol::work::{Operation, VerifyTuning};
use k8s_openapi::api::core::v1::Volume;
use std::sync::Arc;

const STARTUP_SECONDS: i64 = 900;
const DEFAULT_READ_PERCENT: u8 = 1;

/// The policy's `spec.mover` without elevated security contexts, which only reading the source needs.
pub(super) fn pod_settings(policy: &SnapshotPolicy) -> Option<MoverSpec> {
    let mut spec = policy.spec.mover.clone()?;
    if spec.own.elevated_field().is_some() {
        spec.own.security_context = None;
        spec.own.pod_security_context = None;
    }
    Some(spec)
}

/// Checks the repository and its Secrets, and describes the Job that verifies the target.
pub(super) async fn mover(
    ctx: &Context,
    target: &Target,
    mode: Mode,
    name: String,
) -> Result<Mover, StartError> {
    let policy = &*target.reduced();
    let spec = &policy.spec.verification.clone().unwrap_or_default();
    let key = ObjectKey::of(policy);

    let repository = usable_repository(ctx, policy, &key)?;
    let resolved =
        identity::of(&ctx.cache, &key, policy).map_err(|error| blocked(error.reason(), error.message()))?;
    let projection = jobs::check_with_projection(
        ctx,
        &repository,
        &key.namespace,
        policy.spec.credential_projection.as_ref(),
    )
    .await?;

    // Another sample could miss known damage and clear the alert.
    let damaged = may_be_damaged(ctx, target);
    let percent = spec.verify_files_percent.unwrap_or(DEFAULT_READ_PERCENT);

    let operation = Operation::Verify {
        source: identity::source_of(resolved.in_force.named(), policy),
        read_percent: if damaged { 100 } else { percent },
        restore_to: (mode == Mode::Deep).then(|| RESTORE_DIR.to_owned()),
        tuning: tuning(spec),
    };

    let mut mover = Mover::new(ctx, &repository, Owner::of(policy), name, operation);
    // The other fields are sized for backups.
    let of_backups = policy.spec.failure_policy.as_ref();
    let failure = FailurePolicy {
        progress_deadline_seconds: of_backups.and_then(|failure| failure.progress_deadline_seconds),
        pod_startup_deadline_seconds: Some(STARTUP_SECONDS),
        ..FailurePolicy::default()
    };
    mover.configure(pod_settings(policy).as_ref(), Some(&failure), None);

    mover.project_credentials = projection;
    mover.annotate(names::VERIFICATION_TARGET, target.id());
    mover.annotate(names::RUN_MODE, mode.as_str());
    if mode == Mode::Deep {
        mover.scratch = Some(Box::new(scratch_volume(ctx, policy, spec, &mover).await?));
    }
    Ok(mover)
}

/// Whether the target's last checks found damage, or none has passed since damage was found in its repository.
fn may_be_damaged(ctx: &Context, target: &Target) -> bool {
    let mut runs = Mode::ALL.into_iter().filter_map(|mode| last_run(target, mode));
    if runs.any(|run| run.damage.is_some()) {
        return true;
    }

    known_damage::found_at(ctx, target)
        .is_some_and(|at| !known_damage::has_passed(target.policy.status.as_ref(), target, at))
}

fn tuning(spec: &Verification) -> VerifyTuning {
    let Verification {
        quick,
        deep,
        verify_files_percent: _, // Read by `mover`.
        success_expr: _,         // Read by `report`.
    } = spec;
    let QuickVerification {
        parallel,
        file_parallelism,
        file_queue_length,
        max_errors,
        schedule: _, // Read by `modes`.
        cron: _,     // Unsupported.
        jitter: _,   // Unsupported.
    } = quick.clone().unwrap_or_default();

    VerifyTuning {
        parallel,
        file_parallelism,
        file_queue_length,
        max_errors,
        restore_parallel: deep.as_ref().and_then(|deep| deep.parallel),
    }
}

fn usable_repository(
    ctx: &Context,
    policy: &SnapshotPolicy,
    key: &ObjectKey,
) -> Result<Arc<RepositoryView>, StartError> {
    if let Some(error) = validate::policy(&policy.spec).first() {
        return Err(blocked(Reason::InvalidSpec, error.to_string()));
    }

    let repository = access::find(&ctx.cache, keys::repositories(policy).next().as_ref())?;
    access::check_namespace(&ctx.cache, &repository, &key.namespace)?;
    if !access::is_initialized(&repository) || repository.spec.suspend {
        let state = if repository.spec.suspend {
            "suspended. Resume it"
        } else {
            "not connected. `kubectl holdfast doctor` reports the cause and its fix"
        };
        let message = format!("Cannot verify backups: {} is {state}.", repository.key);
        return Err(blocked(Reason::RepositoryNotReady, message));
    }
    Ok(repository)
}

/// The volume source for a test restore. Kubernetes deletes the volume with the pod.
async fn scratch_volume(
    ctx: &Context,
    policy: &SnapshotPolicy,
    spec: &Verification,
    mover: &Mover,
) -> Result<Volume, StartError> {
    let repository = &mover.repository;
    let DeepVerification {
        mut capacity,
        mut storage_class_name,
        schedule: _, // Read by `modes`.
        parallel: _, // Read by `tuning`.
    } = spec.deep.clone().unwrap_or_default();

    // A central Job's volume is in the operator's namespace, beyond the tenant's ResourceQuota, so the tenant may not
    // choose its size or class.
    if repository.central {
        capacity = None;
        storage_class_name = None;
    }

    let Scratch {
        capacity: default_capacity,
        storage_class_name: default_class,
    } = repository.mover_defaults().scratch.unwrap_or_default();

    match (
        capacity.or(default_capacity),
        storage_class_name.or(default_class),
    ) {
        (None, class) => {
            if class.is_some() {
                let note = "The test restore uses an emptyDir, because its StorageClass has no size. Set \
                    spec.verification.deep.capacity.";
                ctx.events
                    .warn(policy, Reason::StorageClassIgnored, note, "FixSpec")
                    .await;
            }
            Ok(jobs::empty_dir(None))
        }
        (Some(capacity), class) => {
            let remedy = "Set storageClassName in spec.verification.deep, or in the repository's moverDefaults.scratch, to \
                another class.";
            check_class(
                ctx,
                &mover.key().namespace,
                class.as_deref(),
                Purpose::Scratch,
                remedy,
            )
            .await?;
            Ok(jobs::ephemeral(capacity, class))
        }
    }
}
