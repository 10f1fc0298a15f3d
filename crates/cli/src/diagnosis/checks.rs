//! Finds problems in backup objects, mostly from their status conditions. Performs no I/O.
//!
//! The tables of condition types and reasons say which conditions are problems. An unknown reason is an error.

use std::collections::BTreeMap;

use holdfast_api::repository::Mode;
use holdfast_api::restore::RestorePhase;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{
    ClusterRepository, Repository, Restore, SnapshotPolicy, SnapshotSchedule, conditions as c, names,
};
use holdfast_core::command::Command;
use holdfast_core::reasons::{self, Reason};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{Resource as _, ResourceExt as _};

use super::Finding;
use super::Severity::{self, Error, Warning};
use super::fixes::{self, Fixes};
use super::superseded::History;
use crate::backups::backup_source::BackupSource;
use crate::client::any_object::AnyObject;
use crate::client::kinds::kubectl_argument;
use crate::client::manifest::Manifest;
use crate::client::operator::{DEPLOYMENT, is_paused};
use crate::client::text::word;
use crate::diagnosis::inventory::{Inventory, MissingPassword};
use crate::protection::schedule;
use crate::protection::schedule::schedules;
use crate::recovery::missing::{self, MissingPvc};
use crate::rollbacks::rollback_state::Unfinished;

/// How long the operator may take to reconcile an object, or a pod to start.
const GRACE: SignedDuration = SignedDuration::from_mins(2);
/// How long a wait may last before it is an error. Provisioning or attaching a large volume can take many minutes.
pub(super) const MAX_WAIT: SignedDuration = SignedDuration::from_mins(30);

/// How long a failed Restore is an error if it changed no existing PVC.
const HARMLESS_FAILURE: SignedDuration = SignedDuration::from_hours(24);

/// The conditions that report the result of one backup or restore.
const RUN_CONDITIONS: [&c::Type; 4] = [
    c::READY,
    c::STALLED,
    c::HOOKS_SUCCEEDED,
    c::SECURITY_CONTEXT_COMPATIBLE,
];

/// One finding for each cause, errors first.
pub fn all(inventory: &Inventory, operator_namespace: &str, now: Timestamp) -> Vec<Finding> {
    let mut findings = of_objects(inventory, operator_namespace, now);
    let all_schedules = inventory.typed::<SnapshotSchedule>();
    let policies = inventory.typed::<SnapshotPolicy>();
    let unscheduled = policies
        .iter()
        .filter(|policy| !all_schedules.iter().any(|schedule| schedules(schedule, policy)));
    findings.extend(unscheduled.map(no_schedule));
    for limit in inventory
        .limits()
        .iter()
        .filter(|limit| limit.used >= Some(limit.hard))
    {
        // Retention can keep a policy running at the limit, and the usage exceeds the limit between a backup and its
        // prune. A Snapshot that has to wait reports the error itself.
        let has_policy = policies
            .iter()
            .any(|policy| policy.metadata.namespace.as_ref() == Some(&limit.namespace));
        let severity = if has_policy || inventory.quota_enforced == Some(false) {
            Warning
        } else {
            Error
        };
        let object = format!("resourcequota/{} -n {}", limit.name, limit.namespace);
        let effect = match inventory.quota_enforced {
            Some(true) | None if has_policy => {
                "Backups still run if retention prunes an older backup in exchange, or if they fit without the recycle bin."
            }
            Some(true) => "The quota is enforced, so backups that add to the usage do not run.",
            Some(false) => "Backups still run, because the Helm value quota.enforcement is false.",
            None => "If the quota is enforced, backups that add to the usage do not run.",
        };
        let message = format!("{} is at {}. {effect}", limit.resource, limit.usage());
        findings.push(
            Finding::new(severity, &object, Reason::QuotaExceeded, &message)
                .command(
                    Command::new("quota")
                        .namespace(&limit.namespace)
                        .comment("shows how to free space"),
                )
                .command(format!("kubectl edit {object}  # or raise the limit")),
        );
    }
    for stopped in &inventory.rollbacks {
        // A stopped application is listed before the failures that caused it.
        findings.insert(0, unfinished_rollback(inventory, stopped, now));
    }
    findings.extend(super::stale::findings(inventory, operator_namespace, now));
    findings.extend(super::restore_tests::findings(inventory, now));
    findings.extend(super::losses::findings(inventory));
    findings.extend(inventory.missing_passwords.iter().map(missing_password));
    findings.extend(failed_scans(inventory));
    let missing = inventory.missing_pvcs();
    findings.extend(
        missing
            .chunk_by(|a, b| a.namespace == b.namespace)
            .map(|pvcs| recoverable(inventory, pvcs)),
    );
    findings.extend(unprotected(inventory));
    findings.sort_by_key(|finding| finding.severity);
    super::causes::merge(inventory, findings)
}

/// Like [`all`], with the problem that [`operator`] found.
pub fn all_with(
    operator: Option<Finding>,
    inventory: &Inventory,
    operator_namespace: &str,
    now: Timestamp,
) -> Vec<Finding> {
    let mut findings = all(inventory, operator_namespace, now);
    let Some(operator) = operator else {
        return findings;
    };
    findings.insert(0, operator);
    findings.sort_by_key(|finding| finding.severity);
    super::causes::merge(inventory, findings)
}

fn no_schedule(policy: &SnapshotPolicy) -> Finding {
    let name = policy.name_any();
    let namespace = policy.namespace().unwrap_or_default();
    let object = kubectl_argument("SnapshotPolicy", names::GROUP, &name, Some(&namespace));
    let mut finding = Finding::new(
        Warning,
        &object,
        Reason::NoSchedule,
        &Reason::NoSchedule.message(),
    );
    if let Ok(nightly) = Manifest::of(&schedule::nightly(&namespace, &name)) {
        finding = finding.command(format!(
            "echo '{nightly}' | kubectl create -f -  # backs up every night"
        ));
    }
    finding.command(Command::new("backup").object(&object).comment("or backs up once"))
}

/// Reports an unfinished rollback: as a warning while it appears to be in progress, and otherwise as an error.
fn unfinished_rollback(inventory: &Inventory, stopped: &Unfinished, now: Timestamp) -> Finding {
    let mut runs = inventory.objects.iter().filter(|object| {
        object.meta().namespace.as_ref() == Some(&stopped.namespace)
            && object.labels().get(names::ROLLBACK) == Some(&stopped.run.id)
    });
    let is_unfinished = |run: &AnyObject| {
        run.snapshot_phase()
            .is_some_and(|phase| phase != SnapshotPhase::Succeeded)
            || run
                .restore_phase()
                .is_some_and(|phase| phase != RestorePhase::Completed)
    };
    let is_active = now.duration_since(stopped.run.started_at) <= MAX_WAIT || runs.clone().any(is_unfinished);
    let has_failed = stopped.is_running || runs.any(AnyObject::has_failed);
    let severity = if is_active && !has_failed { Warning } else { Error };
    let reason = Reason::RollbackUnfinished;
    let finding = Finding::new(severity, &stopped.workload, reason, &reason.message());
    let finding = finding.command(stopped.run.command(&stopped.namespace));
    if !stopped.is_running {
        return finding;
    }
    finding.command(format!(
        "kubectl annotate {} {}-  # instead, if you have checked the data that it now runs on",
        stopped.workload,
        names::ROLLBACK
    ))
}

/// A repository stays ready when its scan fails, so no condition reports the failure.
fn failed_scans(inventory: &Inventory) -> Vec<Finding> {
    let findings = inventory.objects.iter().filter_map(|object| {
        let cause = object
            .repository_status()?
            .catalog
            .as_ref()?
            .last_error
            .as_ref()?;
        let repository = object.argument();
        let message = format!("The list of backups may be incomplete, because the last scan failed: {cause}");
        let finding = Finding::new(Warning, &repository, Reason::OperationFailed, &message);
        Some(finding.command(fixes::scan(&repository)))
    });
    findings.collect()
}

fn missing_password(missing: &MissingPassword) -> Finding {
    let message = format!(
        "Secret {}/{} does not exist, so no backup can be taken or restored. Create it again with the original \
         password: no other password opens the repository.",
        missing.namespace, missing.secret
    );
    let key = word(&missing.key).unwrap_or("KEY");
    Finding::new(
        Error,
        &missing.repository,
        Reason::MissingCredentialsSecret,
        &message,
    )
    .command(format!(
        "kubectl create secret generic {} -n {} --from-file={key}=FILE  # FILE has the original password",
        word(&missing.secret).unwrap_or("NAME"),
        word(&missing.namespace).unwrap_or("NAMESPACE"),
    ))
}

/// One finding for each namespace with PVCs that no policy backs up.
fn unprotected(inventory: &Inventory) -> Vec<Finding> {
    const NAMED: usize = 8;
    let all = inventory.uncovered_pvcs();
    let mut namespaces = BTreeMap::<&str, Vec<&str>>::new();
    for (namespace, name) in all.iter().filter_map(|pvc| pvc.split_once('/')) {
        namespaces.entry(namespace).or_default().push(name);
    }
    let findings = namespaces.into_iter().map(|(namespace, pvcs)| {
        let more = if pvcs.len() > NAMED { " and others" } else { "" };
        let message = format!(
            "No policy backs up PVC {}{more}.",
            pvcs[..pvcs.len().min(NAMED)].join(", ")
        );
        let object = format!("pvc/{} -n {namespace}", pvcs[0]);
        let mut finding = Finding::new(Warning, &object, Reason::PvcNotProtected, &message);
        finding.similar = pvcs.len() - 1;
        let has_repository = inventory.objects.iter().any(|object| {
            object.kind.is::<ClusterRepository>()
                || (object.kind.is::<Repository>() && object.meta().namespace.as_deref() == Some(namespace))
        });
        if !has_repository && inventory.unused_repositories.is_empty() {
            finding = finding.command(
                Command::new("init URL")
                    .namespace(namespace)
                    .comment("such as s3://BUCKET/PREFIX"),
            );
        }
        let protect = match pvcs.as_slice() {
            [only] => Command::new("protect").arg(only),
            _ => Command::new("protect --all"),
        };
        let accept = Command::new("accept")
            .object(&object)
            .comment("or, if this PVC needs no backups");
        finding.command(protect.namespace(namespace)).command(accept)
    });
    findings.collect()
}

/// The finding for the missing PVCs of one namespace.
fn recoverable(inventory: &Inventory, pvcs: &[MissingPvc]) -> Finding {
    let MissingPvc { namespace, pvc, .. } = &pvcs[0];
    let object = format!("pvc/{pvc} -n {namespace}");
    let mut finding = Finding::new(Warning, &object, Reason::PvcRecoverable, &missing::describe(pvcs));
    finding.similar = pvcs.len() - 1;
    let restore = Command::new("restore --all").namespace(namespace);
    finding = finding.command(restore.comment("shows its plan first"));
    let mut names = pvcs.iter().map(|one| one.pvc.as_str());
    if let Some(name) = names.find(|name| inventory.policy_of(namespace, name).is_none()) {
        let accept = Command::new("accept")
            .arg(format!("pvc/{name}"))
            .namespace(namespace);
        finding = finding.command(accept.comment("if you renamed or removed this PVC; keeps its backups"));
    }
    finding
}

fn is_read_only(object: &AnyObject) -> bool {
    object
        .repository_spec()
        .is_some_and(|spec| spec.mode == Mode::ReadOnly)
}

/// Checks the operator's Deployment.
pub fn operator(deployment: Option<&Deployment>, namespace: &str) -> Option<Finding> {
    let object = format!("deployment/{DEPLOYMENT} -n {namespace}");
    if deployment
        .and_then(|d| d.status.as_ref()?.available_replicas)
        .unwrap_or(0)
        == 0
    {
        let reason = Reason::OperatorUnavailable;
        return Some(
            Finding::new(Error, &object, reason, &reason.message())
                .command(format!("kubectl describe deployments,pods -n {namespace}")),
        );
    }
    deployment.is_some_and(is_paused).then(|| Finding {
        commands: fixes::resume_deletions(namespace),
        ..Finding::new(
            Warning,
            &object,
            Reason::DeletionsPaused,
            "Snapshot deletions are paused in all repositories.",
        )
    })
}

fn of_objects(inventory: &Inventory, operator_namespace: &str, now: Timestamp) -> Vec<Finding> {
    let fixes = Fixes::new(inventory, operator_namespace);
    let mut newest_first: Vec<_> = inventory.objects.iter().collect();
    newest_first.sort_by_cached_key(|object| std::cmp::Reverse(object.started()));
    let mut history = History::new(inventory.iter());
    let mut groups = BTreeMap::<_, Finding>::new();
    for object in newest_first {
        let mut conditions = super::failed_backup::conditions(object, now);
        if history.visit(object) || object.meta().deletion_timestamp.is_some() {
            conditions.retain(|x| RUN_CONDITIONS.iter().all(|kind| x.type_ != *kind));
        }
        if object.kind.is::<SnapshotSchedule>() {
            // These conditions name only one PVC. Each PVC is reported from its failed Snapshot or by the module `stale`.
            conditions.retain(|x| x.reason != Reason::BackupFailed && x.reason != Reason::BackupsOverdue);
        }
        if fixes.unverified_policies(object).is_empty() {
            conditions.retain(|x| x.type_ != c::DAMAGE_FOUND);
        }
        if is_read_only(object) {
            conditions.retain(|x| x.type_ != c::MAINTENANCE_CONFIGURED);
        }
        for mut finding in of_object(&fixes, object, &conditions, now) {
            finding.source = object.get().map(|snapshot| BackupSource::of(snapshot).describe());
            let group = finding.source.clone().unwrap_or_else(|| object.name_any());
            // Sorting by kind puts repositories, the usual root cause, before their policies.
            let key = (
                object.namespace(),
                &object.kind.name,
                group,
                finding.reason.clone(),
                finding.severity,
            );
            groups
                .entry(key)
                .and_modify(|first| first.similar += 1)
                .or_insert(finding);
        }
    }
    groups.into_values().collect()
}

fn of_object(
    fixes: &Fixes<'_>,
    object: &AnyObject,
    conditions: &[Condition],
    now: Timestamp,
) -> Vec<Finding> {
    let argument = object.argument();
    let is_old = object
        .creation_timestamp()
        .is_some_and(|created| now.duration_since(created.0) > GRACE);
    if object.lacks_status() && is_old {
        let reason = Reason::NotReconciled;
        let finding = Finding::new(Error, &argument, reason, &reason.message());
        return vec![fixes.add(finding, Some(reason), object)];
    }
    let mut findings: Vec<Finding> = Vec::new();
    if let Some(error) = object.decoding_error() {
        findings.push(
            Finding::new(Error, &argument, Reason::UndecodableObject, error)
                .command(format!("kubectl edit {argument}")),
        );
    }
    let mut problems: Vec<_> = conditions
        .iter()
        .filter_map(|condition| Some((severity(object, condition, now)?, condition)))
        .collect();
    // Of several conditions with one reason, the most severe is reported.
    problems.sort_by_key(|(severity, _)| *severity);
    for (severity, condition) in problems {
        let names_problem =
            condition.status == "True" && condition.type_ != c::STALLED && condition.type_ != c::READY;
        let reason = if names_problem {
            &condition.type_
        } else {
            &condition.reason
        };
        if findings.iter().all(|earlier| earlier.reason != *reason) {
            findings.push(fixes.add(
                Finding::new(severity, &argument, reason, &condition.message),
                Reason::parse(&condition.reason),
                object,
            ));
        }
    }
    findings
}

/// `None` if the condition reports no problem.
fn severity(object: &AnyObject, condition: &Condition, now: Timestamp) -> Option<Severity> {
    if c::is_suspended(condition) {
        // An object that is paused along with another one has nothing to resume.
        return object.is_suspended().then_some(Warning);
    }
    let kind = c::TYPES.iter().find(|kind| condition.type_ == **kind)?;
    if condition.status != if kind.problem? { "True" } else { "False" } {
        return None;
    }
    let of_reason = Reason::parse(&condition.reason).map(Reason::severity);
    let has_failed = condition.type_ == c::READY && object.has_failed();
    let waited = now.duration_since(condition.last_transition_time.0);
    let is_minor = object.get().is_some_and(|restore| is_minor_restore(restore, now));
    match kind.severity.or(of_reason) {
        Some(reasons::Severity::Normal) => None,
        Some(reasons::Severity::Transient) if !has_failed && waited <= MAX_WAIT => {
            (waited > GRACE).then_some(Warning)
        }
        Some(reasons::Severity::Warning) if !has_failed => Some(Warning),
        Some(_) | None => Some(if is_minor { Warning } else { Error }),
    }
}

/// Whether the problems of a Restore are only warnings, because no data is at risk.
fn is_minor_restore(restore: &Restore, now: Timestamp) -> bool {
    let target = &restore.spec.target;
    // The command that creates a dry run or a browse session shows its failure.
    if restore.spec.dry_run || target.browse.is_some() {
        return true;
    }
    let Some(status) = &restore.status else {
        return false;
    };
    // A user often repeats a failed restore with another target PVC. No later success then supersedes the failure, so
    // it would remain an error for ever.
    let changed_no_data = target.pvc.is_some() || (target.pvc_ref.is_some() && status.target_unchanged);
    let is_old = c::get(&status.conditions, c::STALLED)
        .is_some_and(|stalled| now.duration_since(stalled.last_transition_time.0) > HARMLESS_FAILURE);
    changed_no_data && status.phase == Some(RestorePhase::Failed) && is_old
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::inventory::tests::{condition, now};
    use crate::terminal::findings::headline;
    use crate::terminal::style::Style;
    use serde_json::{from_value, json};

    fn headlines(inventory: &Inventory) -> Vec<String> {
        let findings = of_objects(inventory, "ops", now());
        findings.iter().map(|f| headline(f, Style::PLAIN)).collect()
    }

    #[test]
    fn failures_are_grouped_until_their_pvc_is_backed_up_or_no_longer_protected() {
        let mut inventory = Inventory::default();
        inventory.insert_policy(&["db", "early", "web"]);
        for (pvc, day) in [("db", 1), ("db", 2), ("removed", 2), ("early", 2)] {
            inventory.insert_backup(pvc, day, false);
        }
        inventory.objects.last_mut().unwrap().edit(|not_started| {
            not_started["spec"]["pvc"] = json!({ "name": "early" });
            not_started["status"]["resolved"].take();
        });
        inventory.insert_backup("web", 3, true);
        assert_eq!(
            headlines(&inventory),
            [
                "ERROR snapshot/db-2 -n shop (and 1 more): SnapshotFailed",
                "ERROR snapshot/early-2 -n shop: SnapshotFailed"
            ]
        );
        inventory.insert_backup("db", 4, true);
        inventory.insert_backup("early", 4, true);
        assert!(headlines(&inventory).is_empty());
    }

    #[test]
    fn ordinary_waits_are_not_errors() {
        for (phase, kind, status, reason, minutes, expected) in [
            ("Restoring", "Ready", "False", "WaitingForVolume", 1, None),
            (
                "Restoring",
                "Ready",
                "False",
                "WaitingForVolume",
                10,
                Some(Warning),
            ),
            ("Restoring", "Ready", "False", "WaitingForVolume", 31, Some(Error)),
            ("Failed", "Ready", "False", "PodNotStarted", 0, Some(Error)),
            (
                "Pending",
                "Ready",
                "False",
                "WaitingForRestore",
                90,
                Some(Warning),
            ),
            ("Deleting", "DeletionBlocked", "True", "RepositoryBusy", 90, None),
            (
                "Deleting",
                "DeletionBlocked",
                "True",
                "DeletionsPaused",
                90,
                Some(Warning),
            ),
            ("Deleting", "DeletionBlocked", "True", "BackOff", 90, Some(Error)),
            (
                "Ready",
                "BackendReachable",
                "False",
                "BackendUnreachable",
                1,
                Some(Warning),
            ),
        ] {
            let mut inventory = Inventory::default();
            inventory.insert("Restore", "x", 1, json!({}), json!({ "phase": phase }));
            let condition: Condition = from_value(condition(kind, status, reason, "")).unwrap();
            let now = condition.last_transition_time.0 + SignedDuration::from_mins(minutes);
            assert_eq!(
                severity(&inventory.objects[0], &condition, now),
                expected,
                "{reason} {minutes}"
            );
        }
    }

    #[test]
    fn failed_restore_stays_an_error_only_if_it_changed_an_existing_pvc() {
        for (target, hours, expected) in [("pvc", 0, Error), ("pvc", 24, Warning), ("pvcRef", 24, Error)] {
            let mut inventory = Inventory::default();
            let spec = json!({ "source": { "fromPolicy": { "name": "app" } }, "target": { target: { "name": "db" } } });
            let status = json!({ "phase": "Failed", "conditions": [condition("Stalled", "True", "OperationFailed", "")] });
            inventory.insert("Restore", "back", 1, spec, status);
            let found = of_objects(&inventory, "ops", now() + SignedDuration::from_hours(hours));
            assert_eq!(found[0].severity, expected, "{found:?}");
        }
    }

    #[test]
    fn long_rollback_is_an_error_only_once_its_restore_has_ended() {
        let stopped = Unfinished {
            workload: "deployment/wiki -n shop".to_owned(),
            is_running: false,
            namespace: "shop".to_owned(),
            run: Default::default(),
        };
        for (phase, expected) in [("Restoring", Warning), ("Failed", Error), ("Completed", Error)] {
            let mut inventory = Inventory::default();
            inventory.insert("Restore", "back", 1, json!({}), json!({ "phase": phase }));
            inventory.objects[0]
                .labels_mut()
                .insert(names::ROLLBACK.to_owned(), stopped.run.id.clone());
            assert_eq!(
                unfinished_rollback(&inventory, &stopped, now()).severity,
                expected
            );
        }
    }

    #[test]
    fn failed_scan_is_reported_with_its_cause() {
        let mut inventory = Inventory::default();
        let status = json!({ "catalog": { "lastError": "port 8443 is blocked" } });
        inventory.insert("Repository", "vault", 1, json!({}), status);
        let findings = all(&inventory, "ops", now());
        assert!(findings.iter().any(|found| found.message.contains("port 8443")));
    }

    #[test]
    fn conditions_map_to_a_severity_and_a_command() {
        let policy = json!({ "repository": { "name": "vault" }, "sources": [{ "pvc": { "name": "db" } }] });
        for (kind, status, reason, message, expected) in [
            ("Ready", "True", "AsExpected", "", None),
            (
                "IdentityChangeHeld",
                "True",
                "IdentityChangeHeld",
                "Path /kubectl delete x --overwrite. Run: kubectl annotate x --overwrite",
                Some((
                    Error,
                    "kubectl edit snapshotpolicy.kopiur.home-operations.com/app -n shop",
                )),
            ),
            ("Ready", "False", "Running", "Job x is running.", None),
            ("SourceShrank", "False", "None", "", None),
            (
                "Ready",
                "False",
                "PodNotStarted",
                "",
                Some((Error, "kubectl events")),
            ),
            (
                "Ready",
                "False",
                "FromANewerRelease",
                "kubectl delete ns x --overwrite",
                Some((Error, "kubectl describe")),
            ),
            (
                "Ready",
                "True",
                "Suspended",
                "",
                Some((
                    Warning,
                    "kubectl holdfast resume snapshotpolicy.kopiur.home-operations.com/app -n shop",
                )),
            ),
            (
                "Verified",
                "False",
                "SnapshotsDamaged",
                "",
                Some((Error, "kubectl holdfast backup")),
            ),
        ] {
            let mut spec = policy.clone();
            spec["suspend"] = json!(reason == "Suspended");
            let mut inventory = Inventory::default();
            inventory.insert(
                "SnapshotPolicy",
                "app",
                1,
                spec,
                json!({ "conditions": [condition(kind, status, reason, message)] }),
            );
            match (of_objects(&inventory, "ops", now()).as_slice(), expected) {
                ([], None) => {}
                ([found], Some((severity, command)))
                    if found.severity == severity && found.commands[0].starts_with(command) => {}
                (found, _) => panic!("{kind}={status} {reason}: {found:?}"),
            }
        }
    }

    #[test]
    fn recovered_namespace_has_no_error_and_no_advice_to_delete() {
        use super::super::losses::tests::{Event, after};
        let mut inventory = after(&[Event::Foreign(900), Event::Foreign(1000), Event::Recover]);
        inventory.has_all_pvcs = true;
        let spec = json!({ "policyRef": { "name": "app" }, "schedule": { "cron": "0 2 * * *" } });
        inventory.insert(
            "SnapshotSchedule",
            "app",
            4,
            spec,
            json!({ "conditions": [condition("Ready", "True", "Scheduled", "")] }),
        );
        let reasons = |inventory: &Inventory| -> Vec<_> {
            all(inventory, "ops", now())
                .into_iter()
                .map(|found| found.reason)
                .collect()
        };
        assert_eq!(reasons(&inventory), [""; 0]);
        inventory
            .objects
            .retain(|object| object.kind.is::<holdfast_api::Snapshot>());
        assert_eq!(reasons(&inventory), ["PvcNotProtected"]);

        inventory.pvcs.clear();
        assert!(
            all(&inventory, "ops", now())[0].commands[1]
                .starts_with("kubectl holdfast accept pvc/db -n shop")
        );
        inventory.objects[1]
            .edit(|newest| newest["metadata"]["annotations"] = json!({ names::LOSS_ACCEPTED: "x" }));
        assert_eq!(reasons(&inventory), [""; 0]);
    }

    #[test]
    fn read_only_repository_needs_no_maintenance() {
        for (mode, warnings) in [("ReadWrite", 1), ("ReadOnly", 0)] {
            let mut inventory = Inventory::default();
            let disabled = condition("MaintenanceConfigured", "False", "MaintenanceDisabled", "");
            let status = json!({ "conditions": [disabled] });
            inventory.insert("Repository", "old", 1, json!({ "mode": mode }), status);
            let mut found = all(&inventory, "ops", now());
            found.retain(|finding| finding.severity == Warning);
            assert_eq!(found.len(), warnings, "{mode}: {found:?}");
        }
    }

    #[test]
    fn unprotected_pvc_is_a_warning_and_a_missing_source_is_an_error() {
        let mut inventory = Inventory::default();
        inventory.insert("PersistentVolumeClaim", "photos", 1, json!({}), json!({}));
        let found = all(&inventory, "ops", now());
        assert_eq!(
            headline(&found[0], Style::PLAIN),
            "WARNING pvc/photos -n shop: PvcNotProtected"
        );
        assert!(found[0].commands[0].contains(" init "), "{found:?}");
        assert_eq!(found[0].commands[1], "kubectl holdfast protect photos -n shop");

        let spec = json!({ "repository": { "name": "vault" }, "sources": [{ "pvc": { "name": "fotos" } }] });
        let conditions = [
            condition("Ready", "True", "AsExpected", ""),
            condition("SourcesReady", "False", "SourcePvcMissing", ""),
        ];
        inventory.insert(
            "SnapshotPolicy",
            "app",
            1,
            spec,
            json!({ "conditions": conditions }),
        );
        assert_eq!(
            headline(&all(&inventory, "ops", now())[0], Style::PLAIN),
            "ERROR snapshotpolicy/app -n shop: SourcePvcMissing"
        );
    }

    #[test]
    fn exceeded_quota_is_a_warning_if_it_is_not_enforced() {
        let mut inventory = Inventory::default();
        let spec = json!({ "hard": { "backups.cozystack.io/count": "1" } });
        let status = json!({ "used": { "backups.cozystack.io/count": "2" } });
        inventory.insert("ResourceQuota", "q", 1, spec, status);
        for (enforced, expected, text) in [
            (Some(true), Error, "The quota is enforced"),
            (Some(false), Warning, "Backups still run"),
            (None, Error, "If the quota is enforced"),
        ] {
            inventory.quota_enforced = enforced;
            let found = all(&inventory, "ops", now());
            assert_eq!(found[0].severity, expected);
            assert!(found[0].message.contains(text), "{found:?}");
        }
    }

    #[test]
    fn usage_above_the_limit_before_a_prune_is_a_warning() {
        let mut inventory = Inventory::default();
        inventory.insert("SnapshotPolicy", "app", 1, json!({ "sources": [] }), json!(null));
        let spec = json!({ "hard": { "backups.cozystack.io/count": "3" } });
        let status = json!({ "used": { "backups.cozystack.io/count": "4" } });
        inventory.insert("ResourceQuota", "q", 1, spec, status);
        for enforced in [Some(true), None] {
            inventory.quota_enforced = enforced;
            let found = all(&inventory, "ops", now());
            let quota = found.iter().find(|one| one.reason == "QuotaExceeded").unwrap();
            assert_eq!(quota.severity, Warning);
            assert!(
                quota.message.contains("4 of 3. Backups still run if"),
                "{found:?}"
            );
        }
    }

    #[test]
    fn undecodable_object_is_reported_with_its_conditions_and_hides_no_other() {
        let mut inventory = Inventory::default();
        // The API server accepts this count, which does not fit the Rust type.
        let odd = json!({ "retention": { "keepDaily": 1_u64 << 40 } });
        let status = json!({ "conditions": [condition("Verified", "False", "SnapshotsDamaged", "")] });
        inventory.insert("SnapshotPolicy", "odd", 1, odd, status);
        inventory.insert(
            "Snapshot",
            "odd",
            2,
            json!({}),
            json!({ "timing": { "startTime": "soon" } }),
        );
        inventory.insert_policy(&["db"]);
        inventory.insert_backup("db", 1, false);
        assert_eq!(
            headlines(&inventory),
            [
                "ERROR snapshot/db-1 -n shop: SnapshotFailed",
                "ERROR snapshot/odd -n shop: UndecodableObject",
                "ERROR snapshotpolicy/odd -n shop: SnapshotsDamaged",
                "ERROR snapshotpolicy/odd -n shop: UndecodableObject",
            ]
        );
        assert_eq!(inventory.iter::<SnapshotPolicy>().count(), 1);
    }

    #[test]
    fn problems_without_a_condition_are_found() {
        let mut inventory = Inventory::default();
        inventory.insert("SnapshotPolicy", "new", 1, json!({ "sources": [] }), json!(null));
        inventory.insert("SnapshotPolicy", "odd", 1, json!({ "sources": 3 }), json!({}));
        let size = json!({ "backups.cozystack.io/size": "1Gi" });
        inventory.insert(
            "ResourceQuota",
            "q",
            1,
            json!({ "hard": size }),
            json!({ "used": size }),
        );
        let reasons: Vec<_> = all(&inventory, "ops", now())
            .into_iter()
            .map(|finding| finding.reason)
            .collect();
        assert_eq!(
            reasons,
            [
                "NotReconciled",
                "UndecodableObject",
                "NoSchedule",
                "QuotaExceeded"
            ]
        );
        assert_eq!(operator(None, "x").unwrap().severity, Error);
    }
}
