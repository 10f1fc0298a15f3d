//! Evaluates the PVCs of a SnapshotPolicy, and publishes the result in its `status.health`.

use super::observe::Pvc;
use super::{acceptance, bounds, clocks, metrics, protection, stopped};
use crate::cache::health::accept_if_retired;
use crate::cache::history::stored_sizes;
use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::repository_state::scan;
use crate::targets::{self, Target};
use holdfast_api::health::{PolicyHealth, PvcHealth, RecordedMount};
use holdfast_api::listing::Listing;
use holdfast_api::{SnapshotPolicy, diff, names};
use holdfast_core::health::{Backup, Facts, Health, Kind, Schedule, evaluate};
use holdfast_core::history::Place;
use holdfast_core::reasons::Reason;
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How often a PVC whose backups await a scan is evaluated. A scan that finds none causes no event.
const SCAN_POLL_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// The health of one PVC of a policy in one repository.
pub struct Evaluated {
    pub health: Health,
    /// What the status shows.
    pub entry: PvcHealth,
    /// The policy's Snapshots for this PVC and repository, without safety backups.
    pub attempts: Vec<Arc<SnapshotView>>,
}

/// Publishes the health of a policy's PVCs, and returns when time alone can change it.
///
/// # Errors
/// If the StatefulSets cannot be listed, or the policy cannot be read or updated.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    if !ctx.cache.is_synced() {
        return Ok(Next::AwaitChange);
    }

    let now = ctx.clock.now();
    let policy = ctx.cache.policy(key);
    // The repositories take over the PVCs of a policy that is being deleted.
    let Some(policy) = policy
        .as_ref()
        .filter(|policy| policy.metadata.deletion_timestamp.is_none())
    else {
        ctx.metrics.policy(key, None);
        metrics::export_policy(ctx, key, [].iter());
        if let Some(policy) = policy {
            publish(ctx, &policy, None).await?;
        }
        return Ok(Next::AwaitChange);
    };

    // A user who adds the hooks and later removes them must not get the error back.
    if policy.spec.hooks.is_some() && policy.annotations().contains_key(names::HOOKS_MISSING) {
        let patch = json!({ "metadata": { "annotations": { names::HOOKS_MISSING: null } } });
        ctx.writer.update(&**policy, patch).await?;
    }

    let snapshots = ctx.cache.snapshots_of_policy(key);
    let mut current = of_targets(ctx, policy, &snapshots, now);
    let stops = stopped::Checker::new(ctx, now);
    for target in &mut current {
        super::running::describe(&mut target.entry, &target.attempts);
    }
    for Evaluated { health, entry, .. } in &mut current {
        health.recheck_by(stops.check_policy(policy, entry).await);
    }

    let backed_up: BTreeSet<_> = snapshots.iter().filter_map(|view| view.pvc()).collect();
    let mut former = Vec::new();
    for name in &backed_up {
        former.extend(of_former_pvc(ctx, policy, name, now).await?);
    }

    let all = current.iter().chain(&former);
    let entries = all.clone().map(|target| &target.entry);
    ctx.metrics.policy(key, Some(metrics::summarize(&current)));
    metrics::export_policy(ctx, key, entries.clone());

    let (listed, omitted_pvcs) = bounds::most_urgent(former.iter().map(|target| &target.entry));
    let pvcs: Vec<_> = current
        .iter()
        .map(|pvc| pvc.entry.clone())
        .chain(listed)
        .collect();
    let health = PolicyHealth {
        summary: if current.is_empty() && former.is_empty() {
            "NoPvcs".to_owned()
        } else {
            bounds::summary(entries, &[]).unwrap_or_else(|| "Healthy".to_owned())
        },
        schedules: stopped::schedules(&ctx.cache, policy, &pvcs),
        mounts: mounts(ctx, policy, &pvcs, backed_up),
        pvcs,
        omitted_pvcs,
        observed_generation: policy.metadata.generation,
    };

    let recheck_at = all.filter_map(|target| target.health.recheck_at).min();
    publish(ctx, policy, Some(health)).await?;
    Ok(recheck_at.map_or(Next::AwaitChange, |at| at.duration_since(now).into()))
}

/// Computes `status.health.mounts`: the workload and mount path of each PVC, copied from the PVC's annotation. `doctor` uses
/// them to find the replacement of a deleted PVC. A user can remove a PVC from the policy before deleting it, so the
/// result also covers `backed_up`, the PVCs of which the policy has backups.
fn mounts(
    ctx: &Context,
    policy: &SnapshotPolicy,
    pvcs: &[PvcHealth],
    backed_up: BTreeSet<&str>,
) -> BTreeMap<String, RecordedMount> {
    let listed = pvcs.iter().map(|entry| entry.pvc.as_str());
    let all = listed.chain(backed_up.into_iter().take(bounds::MAX_PVCS));
    let mounts = all.filter_map(|name| {
        let pvc = ctx.cache.pvc(&ObjectKey::new(policy.namespace()?, name));
        let recorded = pvc.and_then(|pvc| pvc.scheduled_backups.as_ref()?.mount.clone());
        let mount = recorded.or_else(|| published(policy)?.mounts.get(name).cloned())?;
        Some((name.to_owned(), mount))
    });
    mounts.collect()
}

async fn publish(ctx: &Context, policy: &SnapshotPolicy, health: Option<PolicyHealth>) -> Result<(), Error> {
    if published(policy) == health.as_ref() {
        return Ok(());
    }

    // Retention has usually just written the status, which the cache does not show yet.
    let key = ObjectKey::of(policy);
    if let Some(latest) = read::find::<SnapshotPolicy>(&ctx.api(&key.namespace), &key.name).await?
        && latest.uid() == policy.uid()
        && let Some(patch) = diff::merge_patch(&published(&latest), &health.as_ref())
    {
        ctx.writer
            .update_status(&latest, json!({ "health": patch }))
            .await?;
    }
    Ok(())
}

fn published(policy: &SnapshotPolicy) -> Option<&PolicyHealth> {
    policy.status.as_ref()?.health.as_ref()
}

fn previous_entry<'a>(policy: &'a SnapshotPolicy, pvc: &str, repository: &str) -> Option<&'a PvcHealth> {
    published(policy)?
        .pvcs
        .iter()
        .find(|entry| entry.pvc == pvc && entry.repository == repository)
}

/// Evaluates each PVC that the policy names or selects, in each of its repositories. `snapshots` are the policy's.
fn of_targets(
    ctx: &Context,
    policy: &Arc<SnapshotPolicy>,
    snapshots: &[Arc<SnapshotView>],
    now: Timestamp,
) -> Vec<Evaluated> {
    let schedules = protection::schedules(&ctx.cache, policy);
    let all = targets::of(&ctx.cache, policy);
    let valid = all.iter().filter(|target| !target.pvc_name().is_empty());
    valid
        .filter_map(|target| of_target(ctx, target, &schedules, snapshots, now))
        .collect()
}

fn of_target(
    ctx: &Context,
    target: &Target,
    schedules: &[Schedule],
    snapshots: &[Arc<SnapshotView>],
    now: Timestamp,
) -> Option<Evaluated> {
    let cache = &*ctx.cache;
    let policy = &*target.policy;
    let key = ObjectKey::of(policy);
    let repository_key = target.repository_key()?;
    // A namespace that may not use the repository learns nothing about it.
    let repository = cache
        .repository(&repository_key)
        .filter(|view| !cache.excludes(&view.key, &key.namespace));

    let pvc_key = ObjectKey::new(&key.namespace, target.pvc_name());
    let mut other_policies = cache.policies_of_pvc(&pvc_key);
    other_policies.remove(&key);
    let pvc = Pvc::read_for_policy(cache, pvc_key, &key, snapshots, &other_policies);
    let previous = previous_entry(policy, target.pvc_name(), repository_key.name());

    // Backups of an earlier policy or in an earlier repository count, unless another entry reports them.
    let repositories: Vec<_> = keys::repositories(policy).collect();
    let is_relevant = |policy: Option<ObjectKey>, repository: Option<RepositoryKey>| {
        policy.is_none_or(|other| !other_policies.contains(&other))
            && repository.is_none_or(|other| other == repository_key || !repositories.contains(&other))
    };
    let mut facts = pvc.facts(cache, repository.as_deref(), is_relevant, previous, now);
    facts.sizes = stored_sizes(&facts.backups, &pvc.snapshots, [policy]);

    let attempts = snapshots.iter().filter(|view| {
        target.covers(view)
            && !view.is_safety_backup()
            && view.recorded_pvc().is_none_or(|name| name == pvc.key.name)
    });
    let attempts: Vec<_> = attempts.cloned().collect();
    let mut protection = protection::observe(cache, target, repository.as_deref(), &attempts, now);
    protection::add_earlier_results(&mut protection, &facts, &attempts, previous);
    protection.schedules = schedules.to_vec();
    protection.clocks = clocks::read(
        cache,
        policy,
        repository_key.name(),
        pvc.state.as_deref(),
        previous,
    );
    facts.protection = Some(protection);

    let mut health = evaluate(&facts, now);
    // A renamed repository object takes over the unreachable backups once it has connected.
    if pvc
        .snapshots
        .iter()
        .any(|view| view.place() == Place::Unreachable)
        && repository
            .as_ref()
            .is_some_and(|view| Listing::of(&view.status, &key.namespace).is_pending())
    {
        health.problems.retain(|problem| problem.kind != Kind::NoBackup);
        health.recheck_by(Some(now + SCAN_POLL_INTERVAL));
    }

    let mut entry = PvcHealth::new(&key.namespace, &pvc.key.name, repository_key.name(), &health);
    // Deleting a schedule removes its Snapshots, until a scan brings them back.
    if let Some(previous) = previous
        && let Some(good) = previous.best_backup()
        && facts
            .backups
            .iter()
            .all(|backup| backup.started_at < good.start_time)
        && facts.held.is_none()
        && repository.is_some_and(|view| awaits_scan(ctx, &view, &key.namespace, now))
    {
        entry = PvcHealth {
            overdue_clocks: entry.overdue_clocks,
            ..carry_over(previous, &health, facts, now)
        };
        health.recheck_by(Some(now + SCAN_POLL_INTERVAL));
    }

    Some(Evaluated {
        health,
        entry,
        attempts,
    })
}

/// The `previous` entry of a PVC whose Snapshots await a scan, with any new loss. Whatever deleted the schedule may have
/// deleted the PVC too.
fn carry_over(previous: &PvcHealth, health: &Health, mut facts: Facts, now: Timestamp) -> PvcHealth {
    let mut entry = previous.clone();
    // A schedule that is deleted again and again keeps a scan pending, which must not delay this problem.
    entry
        .problems
        .retain(|problem| problem.reason != Reason::BackupsOverdue);
    entry.add_problems(
        health
            .problems
            .iter()
            .filter(|problem| problem.kind == Kind::Late),
    );

    let Some(good) = previous.best_backup() else {
        return entry;
    };
    if entry.problems.iter().any(|problem| problem.accept_with.is_some()) {
        return entry;
    }

    facts.backups.push(Backup {
        started_at: good.start_time,
        bytes: good.size_bytes.and_then(|bytes| bytes.try_into().ok()),
        ..Backup::default()
    });
    let current = PvcHealth::new(
        &entry.namespace,
        &entry.pvc,
        &entry.repository,
        &evaluate(&facts, now),
    );

    let losses = current
        .problems
        .into_iter()
        .filter(|problem| problem.accept_with.is_some());
    entry.problems.splice(..0, losses);
    entry
}

/// Whether a scan is about to bring back Snapshots of the namespace. A scan for any other reason must delay no problem.
fn awaits_scan(ctx: &Context, repository: &RepositoryView, namespace: &str, now: Timestamp) -> bool {
    let catalog = repository.status.catalog.as_ref();
    !repository.has_lost_storage()
        && !Listing::of(&repository.status, namespace).is_complete()
        && catalog.is_some_and(|catalog| catalog.failures == 0 && scan::is_imminent(ctx, catalog, now))
}

/// Evaluates a PVC that has left the policy, as a selected one does when it is deleted. `None` if it has no problem.
async fn of_former_pvc(
    ctx: &Context,
    policy: &SnapshotPolicy,
    name: &str,
    now: Timestamp,
) -> Result<Option<Evaluated>, Error> {
    let policy_key = ObjectKey::of(policy);
    let key = ObjectKey::new(&policy_key.namespace, name);
    if !ctx.cache.policies_of_pvc(&key).is_empty() {
        return Ok(None);
    }

    let pvc = Pvc::read(&ctx.cache, key);
    let newest = pvc.snapshots.iter().max_by_key(|view| view.started_at());
    let Some(repository) = newest.and_then(|view| view.recorded_repository()) else {
        return Ok(None);
    };
    if pvc.former_policy(&ctx.cache) != Some(policy_key) {
        return Ok(None);
    }

    let previous = previous_entry(policy, name, repository.name());
    let mut facts = pvc.facts(
        &ctx.cache,
        ctx.cache.repository(&repository).as_deref(),
        |_, _| true,
        previous,
        now,
    );
    facts.sizes = stored_sizes(&facts.backups, &pvc.snapshots, [policy]);
    accept_if_retired(&mut facts, pvc.state.as_deref());

    // The repository records a scale-in at about the same time. Without this check, the error would show for a moment.
    if previous.is_some_and(|previous| previous.problems.is_empty()) {
        acceptance::StatefulSets::default()
            .accept_scale_in(ctx, &pvc.key, &mut facts)
            .await?;
    }

    let health = evaluate(&facts, now);
    let entry = PvcHealth::new(&pvc.key.namespace, name, repository.name(), &health);
    Ok((!entry.problems.is_empty()).then(|| Evaluated {
        health,
        entry,
        attempts: Vec::new(),
    }))
}
