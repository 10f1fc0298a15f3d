//! Finds the PVCs that no policy backs up, or only to their own server, and the policies that no schedule runs.

use std::collections::BTreeSet;

use holdfast_api::{SnapshotPolicy, provenance};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use kube::{Resource as _, ResourceExt as _};

use super::{auto_protect, moves, opt_out};
use crate::client::object_name::ObjectName;
use crate::client::text::some_of;
use crate::diagnosis::Severity::{Error, Warning};
use crate::diagnosis::health::{self, Volume};
use crate::diagnosis::index::Index;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::{Finding, Step, servers};
use crate::protection::new_policy::keep_arguments;
use crate::protection::schedule;

/// Maximum PVCs that a message names.
const MAX_NAMED_PVCS: usize = 4;
/// A PVC that is created this soon after its workload or policy may have been left out on purpose.
const SETUP_TIME: SignedDuration = SignedDuration::from_hours(1);
/// How long a later PVC may wait for its policy to follow.
const MAX_UNPROTECTED: SignedDuration = SignedDuration::from_mins(15);

/// The findings for unscheduled policies, and then those for unprotected PVCs.
pub fn findings(index: &Index<'_>, volumes: &[Volume<'_>], now: Timestamp) -> Vec<Finding> {
    let inventory = index.inventory;
    let schedules: Vec<_> = inventory.iter().collect();
    let unscheduled = inventory.iter().filter(|policy| {
        !schedules
            .iter()
            .any(|schedule| schedule::schedules(schedule, policy))
    });

    // Protecting a PVC that has lost its data is the wrong advice, until it is restored or the loss is accepted.
    let namespace = |name: &str| ObjectName::new::<Namespace>(None, name);
    let mut excluded: BTreeSet<_> = volumes.iter().map(Volume::pvc).collect();
    if inventory.is_being_listed() {
        excluded.extend(inventory.namespace.as_deref().map(namespace));
    }
    excluded.extend(health::missing_namespaces(inventory).map(|(_, missing)| namespace(&missing.name)));

    let mut findings = moves::findings(index, now);
    findings.retain(|finding| finding.reason.is(Reason::PvcRecreated) || !excluded.contains(&finding.object));
    excluded.extend(findings.iter().map(|finding| finding.object.clone()));

    let mut pvcs = inventory.unprotected_pvcs();
    pvcs.retain(|pvc| {
        !excluded.contains(&ObjectName::of(*pvc))
            && !excluded.contains(&namespace(&pvc.namespace().unwrap_or_default()))
    });

    let all = inventory.pvcs.iter();
    findings.extend(all.filter_map(|pvc| server_finding(inventory, pvc, &pvcs)));
    pvcs.retain(|pvc| servers::repositories_on(inventory, pvc).is_empty());

    let mut reported_together = Vec::new();
    for pvc in pvcs {
        match separate_finding(inventory, pvc, now) {
            Some(finding) => findings.push(finding),
            None => reported_together.push(pvc),
        }
    }

    unscheduled
        .map(no_schedule)
        .chain(findings)
        .chain(unprotected(inventory, &reported_together))
        .collect()
}

/// A finding for a PVC of a repository's own server, if it is `unprotected` or is backed up to that server.
fn server_finding(
    inventory: &Inventory,
    pvc: &PersistentVolumeClaim,
    unprotected: &[&PersistentVolumeClaim],
) -> Option<Finding> {
    let namespace = pvc.metadata.namespace.as_deref()?;
    let repository = servers::repositories_on(inventory, pvc)
        .into_iter()
        .find(|stored| {
            let policy = inventory.policy_of(namespace, &pvc.name_any());
            let mut used = policy.iter().flat_map(|policy| policy.spec.repository_refs());
            unprotected.contains(&pvc)
                || used.any(|used| ObjectName::repository(used, Some(namespace)) == **stored)
        })?;

    let object = ObjectName::of(pvc);
    let message = format!("{}.", servers::explain(&object.name, repository));
    let init = Command::new("init URL --name offsite").namespace(namespace);
    let protect = Command::new("protect")
        .arg(&object.name)
        .option("--repository", "offsite");
    let steps = [init.into(), protect.namespace(namespace).into(), opt_out(&object)];
    Some(Finding::new(Warning, &object, Reason::PvcNotProtected, &message).with(steps))
}

fn no_schedule(policy: &SnapshotPolicy) -> Finding {
    let object = ObjectName::of(policy);
    let create = policy.active_pvcs().into_iter().next().map(|pvc| {
        let protect = Command::new("protect").arg(pvc).option("--name", &object.name);
        Step::new(protect.scope(object.namespace.as_deref()), "adds a schedule")
    });

    Finding::new(
        Warning,
        &object,
        Reason::NoSchedule,
        &Reason::NoSchedule.message(),
    )
    .with(create)
    .with([Step::new(
        Command::new("backup").object(&object),
        "or backs up once",
    )])
}

/// The argument of `protect` for a PVC. Naming its workload also covers later replicas, unless the workload has a policy
/// that the PVC cannot join.
fn protect_target(inventory: &Inventory, pvc: &ObjectName) -> String {
    let namespace = pvc.namespace.as_deref().unwrap_or_default();
    let workload = inventory.workload_of(namespace, &pvc.name).filter(|workload| {
        inventory.policy_to_extend(namespace, &workload.name).is_some()
            || inventory.policy_of_workload(namespace, &workload.name).is_none()
    });

    match workload {
        Some(workload) => format!("{}/{}", workload.kind, workload.name),
        None => pvc.name.clone(),
    }
}

/// Whether a protected workload has gained the PVC since its setup, and its policy has had time to follow.
fn was_added_later(inventory: &Inventory, pvc: &PersistentVolumeClaim, now: Timestamp) -> bool {
    let created = pvc.creation_timestamp().map_or(now, |time| time.0);
    let mut setups = inventory.applications.iter().filter_map(|workload| {
        if workload.namespace != pvc.metadata.namespace || workload.pod_with(&pvc.name_any()).is_none() {
            return None;
        }
        let policy = inventory.policy_of_workload(workload.namespace.as_ref()?, &workload.name)?;
        policy.creation_timestamp().max(workload.created_at.clone())
    });

    // Automatic protection leaves a PVC that it selects alone at first.
    let automatic = auto_protect::overdue(inventory, pvc, Timestamp::MAX);
    let grace_period = automatic
        .map(|settings| settings.grace_period)
        .unwrap_or_default();
    let limit = grace_period.saturating_add(MAX_UNPROTECTED);

    let is_due = provenance::volume_name(pvc).is_some() && now.duration_since(created) >= limit;
    is_due && setups.any(|time| created.duration_since(time.0) > SETUP_TIME)
}

/// A finding for one PVC, if it is an error or if its workload has a policy that it can join.
fn separate_finding(inventory: &Inventory, pvc: &PersistentVolumeClaim, now: Timestamp) -> Option<Finding> {
    let object = ObjectName::of(pvc);
    let namespace = pvc.metadata.namespace.as_ref()?;
    let workload = inventory.workload_of(namespace, &object.name);
    let can_join_policy =
        workload.is_some_and(|workload| inventory.policy_to_extend(namespace, &workload.name).is_some());
    let policy = workload.and_then(|workload| inventory.policy_of_workload(namespace, &workload.name));

    let protect = Command::new("protect")
        .arg(protect_target(inventory, &object))
        .namespace(namespace);

    let overdue = auto_protect::overdue(inventory, pvc, now);
    let is_error = overdue.is_some() || was_added_later(inventory, pvc, now);
    let step = if can_join_policy {
        Step::new(protect, "adds it to the workload's policy")
    } else if let Some(settings) = &overdue {
        protect
            .option("--repository", settings.repository_argument())
            .options("--schedule", &settings.schedule)
            .options("--keep", keep_arguments(&settings.retention))
            .into()
    } else if is_error {
        protect.into()
    } else {
        return None;
    };

    let severity = if is_error { Error } else { Warning };
    let cause = overdue.map(
        |_| "It was not protected automatically, for example because it needs hooks or has earlier backups.",
    );
    let hooks = policy
        .filter(|policy| !can_join_policy && policy.spec.hooks.is_some())
        .map(|policy| {
            format!(
                "A new policy lacks the hooks of policy {}. To use them, add the PVC to its spec.sources.",
                policy.name_any()
            )
        });

    let message = format!("No policy backs up PVC {}.", object.name);
    Some(
        Finding::new(severity, &object, Reason::PvcNotProtected, &message)
            .explain(cause)
            .explain(hooks)
            .with([step, opt_out(&object)]),
    )
}

/// One finding for all the PVCs, because one command protects them.
fn unprotected(inventory: &Inventory, pvcs: &[&PersistentVolumeClaim]) -> Option<Finding> {
    let first = ObjectName::of(*pvcs.first()?);
    let share_namespace = pvcs.iter().all(|pvc| pvc.metadata.namespace == first.namespace);
    let scope = if share_namespace {
        first.namespace.as_deref()
    } else {
        None
    };

    let names = pvcs.iter().map(|pvc| match scope {
        Some(_) => pvc.name_any(),
        None => format!("{}/{}", pvc.namespace().unwrap_or_default(), pvc.name_any()),
    });
    let names = some_of(&names.collect::<Vec<_>>(), MAX_NAMED_PVCS);
    let message = match pvcs.len() {
        1 => format!("No policy backs up PVC {names}."),
        count => format!("No policy backs up {count} PVCs: {names}."),
    };

    let protect = match pvcs.len() {
        1 => Command::new("protect").arg(protect_target(inventory, &first)),
        _ => Command::new("protect --all"),
    };
    let has_repository = has_repository_for(inventory, pvcs);

    let init_note = if inventory.lacks_cluster_repositories {
        "ask an administrator to run this"
    } else {
        "such as s3://BUCKET/PREFIX"
    };
    let init = match scope {
        Some(namespace) => Command::new("init URL").namespace(namespace),
        None => Command::new("init URL --cluster"),
    };

    let mut finding = Finding::new(Warning, &first, Reason::PvcNotProtected, &message)
        .with((!has_repository).then(|| Step::new(init, init_note)))
        .with([protect.scope(scope).into(), opt_out(&first)]);

    if pvcs.len() > MAX_NAMED_PVCS {
        let list = Command::new("status -o wide").scope(scope);
        finding = finding.with([Step::new(list, "names them all")]);
    }
    finding.similar = pvcs.len() - 1;
    Some(finding)
}

/// Whether there is a ClusterRepository, or a Repository in the namespace of each PVC.
fn has_repository_for(inventory: &Inventory, pvcs: &[&PersistentVolumeClaim]) -> bool {
    let repositories = inventory
        .all_objects()
        .into_iter()
        .filter(|object| object.is_repository());
    let served: BTreeSet<_> = repositories.map(|object| &object.meta().namespace).collect();

    let has_cluster_repository = served.contains(&None);
    has_cluster_repository
        || !inventory.offered_repositories().is_empty()
        || pvcs.iter().all(|pvc| served.contains(&pvc.metadata.namespace))
}
