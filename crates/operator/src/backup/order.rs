//! Makes a run capture its databases before its other PVCs, so that a restored row finds the file that it names
//! (`docs/design/backups.md#order`).

use super::hooks;
use crate::cache::keys::ObjectKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::jobs::{BackupVolume, StartError, Workloads, blocked};
use crate::targets;
use holdfast_api::policy::CopyMethod;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::workload::uses_pvc;
use holdfast_api::{SnapshotPolicy, conditions, names};
use holdfast_core::DatabaseKind;
use holdfast_core::reasons::Reason;
use jiff::SignedDuration;
use kube::ResourceExt as _;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long a backup waits for the databases of its run.
const MAX_WAIT: SignedDuration = SignedDuration::from_hours(1);
/// How long it waits for the Snapshot of a database to appear, because those of a run are created one by one.
const CREATION_GRACE: SignedDuration = SignedDuration::from_secs(15);

/// Blocks the backup of `pvc` while its run has yet to capture a database that comes first.
pub(super) async fn check(
    ctx: &Context,
    view: &SnapshotView,
    policy: &Arc<SnapshotPolicy>,
    pvc: &str,
    repository: &RepositoryView,
    workloads: &Workloads,
) -> Result<(), StartError> {
    let has_started = view.phase() == Some(SnapshotPhase::Running) || view.interrupted().is_some();
    let is_of_run = view.label(names::RUN_LABEL).is_some() && policy.spec.has_several_sources();
    // An outage of the repository delays the database too, so it does not use up the time.
    let ready = conditions::get(&repository.status.conditions, conditions::READY);
    let created = view.creation_timestamp().map(|time| time.0).unwrap_or_default();
    let since = ready.map_or(created, |ready| ready.last_transition_time.0.max(created));
    let now = ctx.clock.now();
    if has_started || !is_of_run || view.is_safety_backup() || now.duration_since(since) >= MAX_WAIT {
        return Ok(());
    }

    let mut targets = targets::active(&ctx.cache, policy);
    targets.retain(|target| target.repository_key().as_ref() == Some(&repository.key));
    let pvcs: Vec<_> = targets.iter().map(|target| target.pvc_name()).collect();
    let snapshots = ctx.cache.snapshots_of_policy(&ObjectKey::of(&**policy));
    let databases = databases(&pvcs, &snapshots, workloads).await?;

    let mut together = vec![pvc];
    if let Some(hooks) = hooks::configured(ctx, view, &policy.spec)?
        && policy.spec.copy_method == CopyMethod::Snapshot
        && !databases.is_empty()
    {
        together = hooks::sharing(ctx, &view.key().namespace, hooks, pvc, &pvcs).await?;
    }
    let own = together.iter().filter_map(|pvc| databases.get(pvc)).min();

    for target in &targets {
        let name = target.pvc_name();
        if databases
            .get(name)
            .is_none_or(|kind| own.is_some_and(|own| own <= kind))
        {
            continue;
        }
        let mut run = snapshots.iter().filter(|other| other.run() == view.run());
        let is_due = match run.find(|other| target.covers(other)) {
            Some(other) => is_awaited(ctx, other).await?,
            None => now.duration_since(created) < CREATION_GRACE,
        };
        if is_due {
            let message =
                format!("Waiting for the backup of PVC {name}, because a run captures its databases first.");
            return Err(blocked(Reason::WaitingForBackup, message));
        }
    }
    Ok(())
}

/// The `pvcs` whose newest backup has found a database or, if there are none, those that a StatefulSet's pod uses.
async fn databases<'a>(
    pvcs: &[&'a str],
    snapshots: &[Arc<SnapshotView>],
    workloads: &Workloads,
) -> Result<BTreeMap<&'a str, DatabaseKind>, Error> {
    let of_newest_backup = |pvc: &'a str| {
        // The application is stopped during a safety backup, and a closed SQLite database has no log to show it.
        let backups = snapshots
            .iter()
            .filter(|it| it.pvc() == Some(pvc) && it.stats().is_some() && !it.is_safety_backup());
        Some((pvc, backups.max_by_key(|it| it.started_at())?.stats()?.database?))
    };
    let found: BTreeMap<_, _> = pvcs.iter().copied().filter_map(of_newest_backup).collect();
    if !found.is_empty() {
        return Ok(found);
    }

    let pods = workloads.pods().await?.iter();
    let replicas = pods.filter(|pod| {
        pod.owner_references()
            .iter()
            .any(|owner| owner.kind == "StatefulSet")
    });
    let specs: Vec<_> = replicas.flat_map(|pod| &pod.spec).collect();
    let used = pvcs
        .iter()
        .filter(|pvc| specs.iter().any(|spec| uses_pvc(spec, pvc)));
    Ok(used.map(|pvc| (*pvc, DatabaseKind::Server)).collect())
}

/// Whether later writes to the volume can still reach this backup. That includes one that will be retried.
async fn is_awaited(ctx: &Context, backup: &SnapshotView) -> Result<bool, Error> {
    let reads_copy = BackupVolume::is_staged(backup) && backup.status.iter().any(|it| it.progress.is_some());
    let is_unfinished = matches!(
        backup.phase(),
        None | Some(SnapshotPhase::Pending | SnapshotPhase::Running)
    );
    Ok(is_unfinished
        && backup.metadata.deletion_timestamp.is_none()
        && !reads_copy
        && !BackupVolume::is_volume_snapshot_taken(ctx, backup).await?)
}
