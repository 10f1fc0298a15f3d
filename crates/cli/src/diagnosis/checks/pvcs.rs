//! Presents the problems that the operator has published for PVCs and namespaces, with their details and remedies.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::health::{Problem, PvcHealth};
use holdfast_api::{Restore, Snapshot, conditions as c};
use holdfast_cache::moves::Move;
use holdfast_core::command::Command;
use holdfast_core::health::Kind;
use holdfast_core::history::Place;
use holdfast_core::reasons::Reason;
use holdfast_core::units;
use k8s_openapi::api::core::v1::Namespace;

use super::{conditions, moves, restore_tests, rollbacks};
use crate::backups::{catalog, history, snapshots};
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::diagnosis::health::{self, Volume};
use crate::diagnosis::index::Index;
use crate::diagnosis::inventory::{Inventory, needs_backups};
use crate::diagnosis::remedies::{self, kubectl};
use crate::diagnosis::{Finding, FindingReason, Message, Severity, Step};
use crate::workloads::volumes::{APPLY_MANIFESTS, ReleasedVolume};

/// One finding for each problem, most urgent kind first. [`super::stopped`] reports stopped backups.
pub fn findings(index: &Index<'_>, volumes: &[Volume<'_>]) -> Vec<Finding> {
    let mut problems: Vec<_> = volumes
        .iter()
        .flat_map(|volume| {
            volume
                .health
                .problems
                .iter()
                .filter(|problem| problem.reason != Reason::BackupsStopped)
                .map(move |problem| (volume, problem))
        })
        .collect();
    problems.sort_by_key(|(_, problem)| (Severity::from(problem.severity), health::kind(problem)));

    // Each policy and repository of a PVC reports what happened to the volume itself.
    let mut seen = BTreeSet::new();
    problems.retain(|(volume, problem)| {
        let is_of_volume = problem.accept_with.is_some() || problem.reason == Reason::RestoreIncomplete;
        !is_of_volume || seen.insert((volume.pvc(), problem.reason.clone()))
    });

    problems
        .into_iter()
        .map(|(volume, problem)| finding(index, representative(volumes, volume, problem), problem))
        .collect()
}

/// A warning for each existing PVC that a Restore has yet to fill. The Restore can be `Ready` meanwhile.
pub fn waiting_for_data(index: &Index<'_>) -> Vec<Finding> {
    let pvcs = index.inventory.pvcs.iter().filter(|pvc| needs_backups(pvc));
    let waiting = pvcs.filter_map(|pvc| index.awaited_restores.get_key_value(&ObjectName::of(pvc)));

    let findings = waiting.map(|(pvc, restore)| {
        let message = format!("PVC {} has no data yet.", pvc.name);
        let finding = Finding::new(Severity::Warning, pvc, Reason::WaitingForVolume, &message);
        point_to_restore(index, finding, restore)
    });
    findings.collect()
}

/// Completes the finding of a PVC with the state of the Restore that it waits for.
fn point_to_restore(index: &Index<'_>, finding: Finding, restore: &ObjectName) -> Finding {
    let Some(object) = index.get(restore) else {
        let cause = format!(
            "It names Restore {}, which does not exist. Apply its manifest.",
            restore.name
        );
        let describe = kubectl::describe(&finding.object, "");
        return finding.explain([cause]).with([describe]);
    };

    finding
        .explain([format!("It waits for Restore {}.", restore.name)])
        .explain(c::get(object.conditions(), c::READY).map(|ready| conditions::message(object, ready)))
        .with([kubectl::describe(restore, "")])
}

/// The volume whose backups a finding names. Of several policies of a missing PVC, it is the one with the newest backup.
fn representative<'v, 'a>(
    all: &'v [Volume<'a>],
    volume: &'v Volume<'a>,
    problem: &Problem,
) -> &'v Volume<'a> {
    if health::kind(problem) != Some(Kind::Missing) {
        return volume;
    }

    let PvcHealth { namespace, pvc, .. } = &volume.health;
    all.iter()
        .filter(|other| other.health.namespace == *namespace && other.health.pvc == *pvc)
        .max_by_key(|other| Some(other.health.best_backup()?.start_time))
        .unwrap_or(volume)
}

/// The Snapshot or Restore that has the details of the problem.
pub fn evidence(volume: &Volume<'_>, problem: &Problem) -> Option<ObjectName> {
    let namespace = Some(volume.health.namespace.as_str());
    let backup = problem
        .snapshot
        .as_ref()
        .map(|name| ObjectName::new::<Snapshot>(namespace, name));
    backup.or_else(|| Some(ObjectName::new::<Restore>(namespace, problem.restore.as_ref()?)))
}

fn finding(index: &Index<'_>, volume: &Volume<'_>, problem: &Problem) -> Finding {
    let reason = FindingReason::parse(&problem.reason);
    let mut finding = Finding::new(problem.severity.into(), &volume.pvc(), reason, &problem.message);
    finding.related = volume.related();

    let run = evidence(volume, problem).and_then(|name| index.get(&name));
    // Only the run has the class of its Job's failure. Without the run, the general remedy of a failed backup applies.
    let class = run.and_then(|run| Reason::parse(&run.failure()?.class));
    let published = health::cause(problem).filter(|cause| *cause != Reason::SnapshotFailed);
    finding.cause = class.or(published).or(finding.cause);

    // The PVC itself is more recent than its published health.
    let is_deleted = health::may_have_left_volume(problem);
    if finding.cause == Some(Reason::PvcTerminating)
        || (is_deleted && index.terminating.contains_key(&volume.pvc()))
    {
        return keep_volume(index, volume, finding);
    }
    if is_deleted {
        let released = index
            .inventory
            .released
            .of(&volume.health.namespace, &volume.health.pvc);
        finding = offer_released(finding, released);
    }

    // No Job can mount such a PVC, so no other remedy works.
    if let Some(cause) = index.unpopulated.get(&volume.pvc()) {
        let delete = kubectl::delete(volume.pvc(), "if that populator is gone");
        return finding
            .explain([cause])
            .with([delete, restore_all(Some(&volume.health.namespace))]);
    }

    // A new backup would end these problems, and let the deleted backups expire.
    if matches!(finding.cause, Some(Reason::NoBackup | Reason::SourcePvcMissing))
        && !index.unreachable.contains_key(&volume.pvc())
        && let Some(deletion) = undoable_deletion(index, volume)
    {
        if finding.cause == Some(Reason::NoBackup) {
            finding.message.summary = format!("PVC {} has only deleted backups.", volume.health.pvc);
        }
        finding.cause = Some(deletion);
        finding = finding.explain(["Its backups are intact, and can be undeleted."]);
    }

    let mut backups = index.backups_of(&volume.pvc()).iter();
    if finding.cause == Some(Reason::NoBackup)
        && backups.any(|backup| snapshots::standing(backup).place == Place::Deleted)
    {
        let summary = format!("PVC {} has only deleted backups.", volume.health.pvc);
        finding.message = Message::new(summary, &["They are intact, and are restored by name."]);
        let list = Command::new("snapshots").namespace(&volume.health.namespace);
        finding = finding.with([Step::new(list, "lists their names")]);
    }

    let owner = finding
        .related
        .policy
        .clone()
        .or_else(|| volume.repository.clone());
    let source = run.or_else(|| index.get(owner.as_ref()?));
    let explanation = source.map(|object| details(object, finding.cause));

    let is_busy = volume.health.problem(Reason::DatabaseChanged).is_some();
    match health::kind(problem) {
        Some(Kind::Missing) if let Some(restore) = index.awaited_restores.get(&volume.pvc()) => {
            point_to_restore(index, finding, restore)
        }
        Some(Kind::Missing) if let Some((pvc, found)) = moves::successor(index, volume) => finding
            .explain(last_good(volume))
            .explain([moves::describe(&found, &pvc.name)])
            .with(follow_move(index, volume, &pvc, &found)),
        Some(Kind::Missing) => finding
            .explain(had_populator(index, volume).then_some(APPLY_MANIFESTS))
            .explain(last_good(volume))
            .with([
                restore_all(Some(&volume.health.namespace)),
                accept_loss(&volume.pvc()),
            ]),
        Some(kind @ (Kind::Recreated | Kind::Shrunk))
            if let Some(best) = volume.health.best_backup()
                && let Some(deletion) = index.deletion_of(&volume.pvc(), &best.snapshot) =>
        {
            let undelete = Step::new(deletion.undelete_command(), "keeps the earlier data; then run doctor again");
            finding
                .explain(last_good(volume))
                .explain(["The last backup with the earlier data was deleted, and can expire once you accept the loss."])
                .with([undelete])
                .with(accept(volume, kind))
        }
        Some(kind @ (Kind::Recreated | Kind::Shrunk)) => finding.explain(last_good(volume)).with(
            compare_and_decide(index, volume, kind, &volume.pvc(), accept(volume, kind)),
        ),
        Some(Kind::HalfRestored) => match run {
            // A Restore that is being retried continues once its obstacle is gone.
            Some(restore) if !restore.has_failed() => {
                with_remedy(index, finding.explain(explanation), source)
            }
            Some(restore) => {
                let again = rollbacks::repeat(index.inventory, restore);
                finding
                    .explain(explanation)
                    .with([again.unwrap_or_else(|| bring_back(index, volume, Kind::HalfRestored, None))])
            }
            None => {
                finding
                    .explain(last_good(volume))
                    .with([bring_back(index, volume, Kind::HalfRestored, None)])
            }
        },
        Some(Kind::Held) => with_remedy(index, finding.explain([conditions::DATA_IS_KEPT]), source),
        Some(Kind::HooksMissing) => finding
            .explain([format!(
                "The policy's annotation {} has those that were recorded. Anyone with the repository's keys can forge them.",
                holdfast_api::names::HOOKS_MISSING
            )])
            .with(owner.iter().flat_map(|policy| {
                let accept = Step::new(Command::new("accept").object(policy), "or, if it needs no hooks");
                [kubectl::edit(policy, "add spec.hooks"), accept]
            })),
        Some(Kind::Empty) => {
            let accept = Command::new("accept").object(&volume.pvc());
            finding.with([Step::new(accept, "if the PVC is empty on purpose")])
        }
        Some(Kind::TestFailing) => restore_tests::explain_failure(index.inventory, finding, problem),
        Some(kind) if kind == Kind::Inconsistent || (kind == Kind::Late && is_busy) => {
            let note = "add hooks that pause the application, or that write a dump, and exclude what they dump";
            let accept = Command::new("accept")
                .object(&volume.pvc())
                .flag("--inconsistent");
            finding
                .with(owner.map(|policy| kubectl::edit(&policy, note)))
                .with([Step::new(accept, "or, if you do not need that data")])
        }
        // The usual remedy, another backup, would upload the same data beside the running one.
        Some(Kind::Late) if let Some(running) = evidence(volume, problem) => {
            let logs = Command::new("logs").object(&running);
            finding.with([Step::new(logs, "shows the progress")])
        }
        Some(Kind::Damaged | Kind::Blocked | Kind::Failing | Kind::Late | Kind::NoBackup | Kind::Stopped) => {
            let has_several_repositories = volume
                .policy
                .is_some_and(|policy| policy.spec.repository_refs().count() > 1);
            let repository_note =
                has_several_repositories.then(|| format!("The repository is {}.", volume.health.repository));
            let explained = finding
                .explain(repository_note)
                .explain(explanation)
                .explain(reconnection(index, volume));
            with_remedy(index, explained, source)
        }
        Some(Kind::Inconsistent) | None => finding
            .explain(["Upgrade the plugin to get the remedy."])
            .with(owner.map(|owner| kubectl::describe(owner, ""))),
    }
}

/// The commands for a missing PVC whose workload has moved to `pvc` (`docs/design/health.md#moved-workloads`).
fn follow_move(index: &Index<'_>, volume: &Volume<'_>, pvc: &ObjectName, found: &Move<'_>) -> Vec<Step> {
    let mut steps = compare_and_decide(index, volume, Kind::Missing, pvc, Vec::new());
    steps.push(Step::new(Command::new("backup").object(pvc), "after a rollback"));
    // Accepting ends the finding, and with it the offer of a rollback.
    steps.extend(accept(volume, Kind::Missing));

    // The policy comes before the rollback, so that the safety backup has its settings and its retention.
    let namespace = &volume.health.namespace;
    if index.inventory.policy_of(namespace, &pvc.name).is_none() {
        steps.insert(1, moves::protect(found, volume.policy));
    }
    steps
}

/// Completes the finding of a PVC that is being deleted. It offers no restore, which would return older data.
fn keep_volume(index: &Index<'_>, volume: &Volume<'_>, mut finding: Finding) -> Finding {
    let pvc = volume.pvc();
    finding.cause = Some(Reason::PvcTerminating);

    let keep = match index.terminating.get(&pvc) {
        Some(terminating) if index.inventory.released.is_retained(terminating.volume) => {
            let advice = format!(
                "PersistentVolume {} is retained. If the pods use other PVCs that are being deleted, retain those \
                 volumes too. Then save the PVC's manifest, stop the pods, and run doctor again to see how to bind a \
                 new PVC to the volume, or to restore the PVC.",
                terminating.volume
            );
            finding.message = Message::new(terminating.summary(), &[&advice]);
            kubectl::describe(&pvc, "shows the pods that use it")
        }
        Some(terminating) => {
            finding.message = Message::new(terminating.summary(), &[&terminating.advice()]);
            Step::new(terminating.retain_command(), "keeps the volume")
        }
        None => kubectl::describe(&pvc, "shows the volume, whose reclaim policy must become Retain"),
    };
    let accept = finding.reason.is(Reason::PvcMissing).then(|| {
        Step::new(
            Command::new("accept").object(&pvc),
            "or, if you deleted the PVC on purpose",
        )
    });

    finding.explain(last_good(volume)).with([keep]).with(accept)
}

/// Adds the volumes that the PVC has left behind. Call this before a restore is offered.
fn offer_released(finding: Finding, released: &[ReleasedVolume]) -> Finding {
    let steps = released.iter().map(|volume| {
        Step::new(
            volume.rebind_command(),
            "to keep its data instead of restoring; then re-create the PVC and make the workload use it",
        )
    });
    finding
        .explain(released.iter().map(ReleasedVolume::explanation))
        .with(steps)
}

/// A sentence about the volumes that a deleted namespace has left behind, if there are any.
fn released_in(inventory: &Inventory, namespace: &str) -> Option<String> {
    let names = inventory.released.names_in(namespace).join(", ");
    (!names.is_empty()).then(|| format!("Its retained PersistentVolumes may have newer data: {names}."))
}

/// Adds the remedy of the finding's cause, if the object that shows the cause is known.
fn with_remedy(index: &Index<'_>, finding: Finding, source: Option<&AnyObject>) -> Finding {
    match source {
        Some(object) => remedies::add(index, finding, object),
        None => finding,
    }
}

/// The cause whose remedy undeletes the volume's backups. `None` if none can be undeleted.
fn undoable_deletion(index: &Index<'_>, volume: &Volume<'_>) -> Option<Reason> {
    let policy = &volume.policy?.metadata.name;
    let mut deletions = index.unusual_deletions_of(&volume.pvc());
    deletions.retain(|deletion| {
        let repository = deletion.repository.as_ref();
        deletion.policy == *policy && repository.is_some_and(|key| key.name() == volume.health.repository)
    });

    if deletions.iter().any(|deletion| deletion.state.is_held()) {
        return Some(Reason::SnapshotDeletionHeld);
    }
    (!deletions.is_empty()).then_some(Reason::SnapshotsInBin)
}

/// What the object says about a failure, or about a wait with this cause. Can be empty.
fn details(object: &AnyObject, cause: Option<Reason>) -> String {
    let Some(failure) = object.failure() else {
        return cause
            .and_then(|cause| {
                object
                    .conditions()
                    .iter()
                    .find(|condition| condition.reason == cause)
            })
            .map(|condition| conditions::message(object, condition).to_string())
            .unwrap_or_default();
    };

    let mut parts = vec![failure.message.trim_end_matches('.')];
    // If an `afterSnapshot` hook has failed too, the application may still be paused.
    let hook =
        c::get(object.conditions(), c::HOOKS_SUCCEEDED).filter(|hook| hook.reason == Reason::HookFailed);
    parts.extend(hook.map(|hook| hook.message.trim_end_matches('.')));
    parts.dedup();
    if !object.has_failed() {
        parts.push("The operator keeps trying");
    }

    format!("Cause: {}.", parts.join(". "))
}

/// How to reach the backups of a PVC that has only unreachable ones.
fn reconnection(index: &Index<'_>, volume: &Volume<'_>) -> Option<String> {
    if volume.health.best_backup().is_some() {
        return None;
    }
    let cause = index.unreachable.get(&volume.pvc())?;
    Some(format!("Its earlier backups are unreachable. {cause}"))
}

/// Whether the PVC named a volume populator at the time of its last good backup.
fn had_populator(index: &Index<'_>, volume: &Volume<'_>) -> bool {
    let name = volume.health.best_backup().map(|good| &good.snapshot);
    let mut backups = index.backups_of(&volume.pvc()).iter();
    let recorded = backups
        .find(|backup| backup.metadata.name.as_ref() == name)
        .and_then(|backup| snapshots::volume(backup));
    recorded.is_some_and(|recorded| recorded.populator.is_some())
}

fn last_good(volume: &Volume<'_>) -> Option<String> {
    let backup = volume.health.last_good_backup.as_ref()?;
    let size = backup
        .size_bytes
        .map(|bytes| format!(" and has {}", units::bytes(bytes)));
    Some(format!(
        "Its last good backup is from {:.0}{}.",
        backup.data_time(),
        size.unwrap_or_default()
    ))
}

/// The commands for an existing PVC that may lack data. Holdfast cannot tell a loss from a compaction, or from files
/// that were copied back, so the comparison is first and the overwrite is last. `pvc` is the volume's PVC or its successor.
fn compare_and_decide(
    index: &Index<'_>,
    volume: &Volume<'_>,
    kind: Kind,
    pvc: &ObjectName,
    accept: Vec<Step>,
) -> Vec<Step> {
    let to = (kind == Kind::Missing).then_some(pvc.name.as_str());
    let mut restore = bring_back(index, volume, kind, to);

    // A tenant cannot browse these backups, and their restore overwrites nothing.
    if has_central_movers(index, volume) {
        return [vec![restore], accept].concat();
    }

    restore.note = format!("only if the application lacks data: {}", restore.note);
    let compare = compare(index, volume, pvc);
    [vec![compare], accept, vec![restore]].concat()
}

fn compare(index: &Index<'_>, volume: &Volume<'_>, pvc: &ObjectName) -> Step {
    let backups = index.backups_of(&volume.pvc());
    let name = volume.health.best_backup().map(|good| &good.snapshot);

    match backups
        .iter()
        .find(|backup| backup.metadata.name.as_ref() == name)
    {
        Some(earlier) => Step::new(
            history::compare(earlier, index.backups_of(pvc).iter().copied()),
            "first compare the earlier files with the current ones",
        ),
        None => Step::new(
            Command::new("snapshots").namespace(&volume.health.namespace),
            "wait until this lists the earlier backups, and run doctor again",
        ),
    }
}

fn has_central_movers(index: &Index<'_>, volume: &Volume<'_>) -> bool {
    let central = index.inventory.central_repositories();
    volume
        .repository
        .iter()
        .any(|repository| repository.namespace.is_none() && central.contains(&repository.name))
}

/// The command that gives an existing PVC its data back. A rollback can be undone, because it takes a safety backup.
fn bring_back(index: &Index<'_>, volume: &Volume<'_>, kind: Kind, to: Option<&str>) -> Step {
    let namespace = &volume.health.namespace;
    match volume.health.best_backup() {
        Some(backup) => {
            let backup = ObjectName::new::<Snapshot>(Some(namespace), &backup.snapshot);
            if has_central_movers(index, volume) {
                let restore = Command::new("restore")
                    .object(&backup)
                    .option("--to", format!("{}-restored", volume.health.pvc));
                return Step::new(
                    restore,
                    "central movers restore only into a new PVC; if the workload lacks data, make it use that PVC",
                );
            }

            // A recovery also brings back the policy and its schedules.
            if kind == Kind::Recreated && volume.policy.is_none() {
                return restore_all(Some(namespace));
            }
            Step::new(
                Command::new("rollback").object(&backup).options("--to", to),
                "saves the current files, then restores the last good backup",
            )
        }
        None if kind == Kind::HalfRestored => Step::new(
            Command::new("restore snapshot/NAME")
                .option("--to", &volume.health.pvc)
                .flag("--delete-extra")
                .namespace(namespace),
            "repeats the restore; this PVC has no backup of its own",
        ),
        None => restore_all(Some(namespace)),
    }
}

fn restore_all(namespace: Option<&str>) -> Step {
    Step::new(
        Command::new("restore --all").scope(namespace),
        "shows its plan, then restores",
    )
}

fn accept(volume: &Volume<'_>, kind: Kind) -> Vec<Step> {
    let is_ambiguous = volume.health.problem(Reason::DatabaseChanged).is_some();
    let once = Command::new("accept")
        .object(&volume.pvc())
        .flag_if("--loss", is_ambiguous);
    if kind == Kind::Missing {
        return vec![Step::new(
            once,
            "in either case, once the application has its data",
        )];
    }
    if kind != Kind::Shrunk {
        return vec![Step::new(
            once,
            "if you copied the files back, or need none of them",
        )];
    }

    let always = once.clone().flag("--always");
    vec![
        Step::new(
            once,
            "if nothing that you need is missing, as after a compaction or a new exclusion",
        ),
        Step::new(always, "or, if its size varies, later drops too"),
    ]
}

fn accept_loss(object: &ObjectName) -> Step {
    Step::new(
        Command::new("accept").object(object),
        "or accepts the loss, and keeps the backups",
    )
}

/// One finding for each deleted namespace, and one for those that a repository's status has no room for.
pub fn missing_namespaces(inventory: &Inventory) -> Vec<Finding> {
    let mut all: Vec<_> = health::missing_namespaces(inventory)
        .map(|(_, missing)| missing)
        .collect();
    // Of several repositories with backups of a namespace, the last in this order represents it.
    all.sort_by_key(|missing| (missing.severity, missing.last_backup_time));
    let by_name: BTreeMap<_, _> = all.into_iter().map(|missing| (&missing.name, missing)).collect();

    let unplaced =
        health::of_repositories(inventory).flat_map(|(object, _)| catalog::catalog(object).unplaced);
    let with_populator: BTreeSet<_> = unplaced
        .filter(|pvc| pvc.volume.iter().any(|recorded| recorded.populator.is_some()))
        .map(|pvc| pvc.namespace)
        .collect();

    let listed = by_name.into_iter().map(|(name, missing)| {
        let object = ObjectName::new::<Namespace>(None, name);
        let message = format!(
            "Namespace {name} was deleted, but it has backups of {}.",
            units::count(missing.pvc_count as usize, "PVC")
        );
        Finding::new(
            missing.severity.into(),
            &object,
            Reason::NamespaceMissing,
            &message,
        )
        .explain([format!("The newest is from {:.0}.", missing.last_backup_time)])
        .explain(with_populator.contains(name).then_some(APPLY_MANIFESTS))
        .explain(released_in(inventory, name))
        .with([restore_all(Some(name)), accept_loss(&object)])
    });
    let mut findings: Vec<_> = listed.collect();

    for (repository, health) in health::of_repositories(inventory) {
        if let Some(count @ 1..) = health.omitted_namespaces
            && inventory.namespace.is_none()
        {
            // The list starts with the latest loss, so no omitted one is more urgent than its last.
            let severity = health
                .missing_namespaces
                .last()
                .map_or(Severity::Error, |last| last.severity.into());

            let message = format!(
                "The repository has backups of more deleted namespaces than it can list: {count} more."
            );
            let finding = Finding::new(
                severity,
                &repository.object_name(),
                Reason::NamespaceMissing,
                &message,
            );
            findings.push(finding.with([restore_all(None)]));
        }
    }

    findings
}
