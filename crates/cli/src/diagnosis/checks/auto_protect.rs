//! Finds what automatic protection has failed to do, and the policies that it no longer needs
//! (`docs/design/plugin.md#automatic-protection`).

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::protection::Manager;
use holdfast_api::shared::CascadePolicy;
use holdfast_api::{ClusterRepository, SnapshotPolicy, SnapshotSchedule, names, provenance};
use holdfast_cache::views::allows;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::client::object_name::ObjectName;
use crate::diagnosis::health::Volume;
use crate::diagnosis::inventory::{self, Inventory};
use crate::diagnosis::remedies::kubectl;
use crate::diagnosis::{Finding, Severity, Step};
use crate::protection::auto::AutoProtect;
use crate::protection::schedule::schedules;

/// Three runs of the chart's CronJob.
const MAX_WITHOUT_SUCCESS: SignedDuration = SignedDuration::from_mins(15);
/// How long a selected PVC may be without a policy before that is an error.
const MAX_UNPROTECTED: SignedDuration = SignedDuration::from_hours(24);

/// An error if the CronJob fails or cannot start, unless the report is for another namespace.
pub fn failing(inventory: &Inventory, now: Timestamp) -> Option<Finding> {
    let namespace = &inventory.operator.namespace;
    let cron_job = inventory.operator.auto_protect.as_deref()?;
    let succeeded = cron_job
        .status
        .as_ref()
        .and_then(|status| status.last_successful_time.clone());
    let since = succeeded.or(cron_job.creation_timestamp())?.0;

    let is_suspended = cron_job.spec.as_ref()?.suspend == Some(true);
    if !inventory.includes(namespace) || is_suspended || now.duration_since(since) <= MAX_WITHOUT_SUCCESS {
        return None;
    }

    let message = format!(
        "New PVCs are not protected, because CronJob {} has not succeeded since {since:.0}.",
        names::AUTO_PROTECT_CRON_JOB
    );
    let selection = format!("-l app.kubernetes.io/component=auto-protect -n {namespace}");
    Some(
        Finding::new(
            Severity::Error,
            &ObjectName::of(cron_job),
            Reason::AutoProtectFailed,
            &message,
        )
        .with([
            Step::new(format!("kubectl logs {selection}"), "shows the cause"),
            kubectl::describe(format!("jobs,pods {selection}"), "if no pod has run"),
        ]),
    )
}

/// The settings with which the CronJob should have protected the unprotected `pvc` by now. `None` if there is still time,
/// if the PVC is not selected, or if `protect --all` would skip it.
pub fn overdue(inventory: &Inventory, pvc: &PersistentVolumeClaim, now: Timestamp) -> Option<AutoProtect> {
    let cron_job = inventory.operator.auto_protect.as_deref()?;
    let settings = AutoProtect::of(cron_job)?;
    let namespace = pvc.metadata.namespace.as_ref()?;
    let labels = inventory.namespace_labels.get(namespace)?;

    let objects = inventory.objects.iter().chain(&inventory.unused_repositories);
    let repository = objects
        .filter_map(|object| object.get::<ClusterRepository>())
        .find(|repository| repository.name_any() == settings.repository)?;

    let since = pvc.creation_timestamp()?.0.max(cron_job.creation_timestamp()?.0);
    let limit = MAX_UNPROTECTED.max(settings.grace_period.saturating_add(MAX_WITHOUT_SUCCESS));
    let is_overdue = now.duration_since(since) > limit
        && settings.selects(namespace, labels)
        && !inventory::is_opted_out(labels)
        && allows(&repository.spec.allowed_namespaces, namespace, labels)
        && pvc.spec.as_ref()?.volume_name.is_some();

    is_overdue.then_some(settings)
}

/// A warning for each automatic policy whose PVCs a user's own policy also backs up. `volumes` is sorted by PVC.
pub fn redundant(inventory: &Inventory, volumes: &[Volume<'_>]) -> Vec<Finding> {
    let mut successors = BTreeMap::<ObjectName, Vec<&Volume<'_>>>::new();
    for of_pvc in volumes.chunk_by(|a, b| a.pvc() == b.pvc()) {
        for automatic in of_pvc
            .iter()
            .filter_map(|volume| volume.policy)
            .filter(|policy| is_automatic(policy))
        {
            if let Some(successor) = of_pvc.iter().find(|volume| can_take_over(inventory, volume))
                && !may_need_restore(inventory, of_pvc)
            {
                successors
                    .entry(ObjectName::of(automatic))
                    .or_default()
                    .push(successor);
            }
        }
    }

    let findings = inventory.iter::<SnapshotPolicy>().filter_map(|policy| {
        let successors = successors.get(&ObjectName::of(policy))?;
        Some(redundant_policy(inventory, policy, successors))
    });
    findings.collect()
}

/// Whether the CronJob created the policy, and no deployment tool has taken it over.
fn is_automatic(policy: &SnapshotPolicy) -> bool {
    policy.labels().contains_key(names::AUTO_PROTECTED_LABEL) && Manager::of(&policy.metadata).is_none()
}

/// Whether the PVC of these volumes has lost data or awaits a populator. A Restore may then name the automatic policy.
fn may_need_restore(inventory: &Inventory, of_pvc: &[Volume<'_>]) -> bool {
    of_pvc.iter().any(|volume| {
        let name = volume.pvc();
        let pvc = inventory.pvcs.iter().find(|pvc| ObjectName::of(*pvc) == name);

        let has_loss = volume
            .health
            .problems
            .iter()
            .any(|problem| problem.accept_with.is_some());
        has_loss || pvc.and_then(provenance::volume_name).is_none()
    })
}

/// Whether a user's own policy backs up the volume on a schedule, without problems.
fn can_take_over(inventory: &Inventory, volume: &Volume<'_>) -> bool {
    let is_working = volume.health.problems.is_empty() && volume.health.stopped_since.is_none();
    let is_own_and_scheduled = volume.policy.is_some_and(|policy| {
        !is_automatic(policy) && inventory.iter().any(|schedule| schedules(schedule, policy))
    });
    is_working && is_own_and_scheduled
}

fn redundant_policy(inventory: &Inventory, policy: &SnapshotPolicy, successors: &[&Volume<'_>]) -> Finding {
    let object = ObjectName::of(policy);

    let pvcs: Vec<_> = successors
        .iter()
        .map(|volume| volume.health.pvc.as_str())
        .collect();
    let message = format!(
        "Policy {} was created automatically, and another policy now also backs up PVC {}.",
        object.name,
        pvcs.join(", ")
    );
    let finding = Finding::new(Severity::Warning, &object, Reason::PolicyRedundant, &message);

    let untried: BTreeSet<_> = successors
        .iter()
        .filter(|volume| volume.health.best_backup().is_none())
        .filter_map(|volume| volume.policy.map(ObjectName::of))
        .collect();
    let first_backups = untried.iter().map(|other| {
        Step::new(
            Command::new("backup").object(other),
            "shows that the other policy works",
        )
    });

    let removal = if policy.active_pvcs().iter().all(|pvc| pvcs.contains(pvc)) {
        remove(inventory, policy)
    } else {
        kubectl::edit(&object, "remove these PVCs from spec.sources; their backups stay")
    };
    finding.with(first_backups).with([removal])
}

/// The command that deletes the policy and its own schedules, unless that would delete their backups.
fn remove(inventory: &Inventory, policy: &SnapshotPolicy) -> Step {
    let own: Vec<_> = inventory
        .iter::<SnapshotSchedule>()
        .filter(|schedule| schedule.spec.policy_ref.is_some() && schedules(schedule, policy))
        .collect();
    let mut objects: Vec<_> = own
        .iter()
        .map(|schedule| format!("kopiasched/{}", schedule.name_any()))
        .collect();
    objects.push(format!("kopiasp/{}", policy.name_any()));
    let arguments = format!(
        "{} -n {}",
        objects.join(" "),
        policy.namespace().unwrap_or_default()
    );

    let mut cascades = own
        .iter()
        .filter_map(|schedule| Some(schedule.spec.deletion.as_ref()?.on_schedule_delete))
        .chain(
            policy
                .spec
                .deletion
                .iter()
                .map(|deletion| deletion.on_policy_delete),
        );
    if cascades.any(|cascade| cascade == CascadePolicy::Delete) {
        return Step::new(
            format!("kubectl edit {arguments}"),
            "remove spec.deletion before you delete them",
        );
    }
    kubectl::delete(arguments, "keeps their backups")
}
