//! Tests the findings for hand-written objects. The tests of `doctor` cover the health that the operator publishes.

use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::reasons::Reason;
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;
use serde_json::json;

use super::*;
use crate::client::object_name::ObjectName;
use crate::diagnosis::Severity::{Error, Warning};
use crate::diagnosis::inventory::tests::{condition, now};
use crate::rollbacks::rollback_state::Unfinished;
use crate::terminal::findings::headline;
use crate::terminal::style::Style;

fn of_objects(inventory: &Inventory, now: Timestamp) -> Vec<Finding> {
    conditions::findings(&Index::new(inventory), &[], now)
}

fn headlines(inventory: &Inventory) -> Vec<String> {
    of_objects(inventory, now())
        .iter()
        .map(|f| headline(f, Style::PLAIN))
        .collect()
}

/// The finding of a Repository whose only condition reports a problem.
fn of_condition(kind: &str, reason: Reason, message: &str) -> Finding {
    let mut inventory = Inventory::default();
    let status = json!({ "conditions": [condition(kind, "True", reason.as_str(), message)] });
    inventory.insert("Repository", "vault", 1, json!({}), status);
    of_objects(&inventory, now()).remove(0)
}

#[test]
fn wording_of_a_condition_cannot_put_its_approval_command_into_a_finding() {
    for (kind, reason) in [
        ("MassDeletionHeld", Reason::ThresholdExceeded),
        ("ExpiryHeld", Reason::ExpiryHeld),
        ("JournalIncomplete", Reason::JournalIncomplete),
        ("StorageAtRisk", Reason::ReclaimPolicyDelete),
        ("Stalled", Reason::SourceSnapshotsMissing),
        ("Stalled", Reason::PrivilegedMoverNotPermitted),
    ] {
        let [first, second] = [
            "Run oc annotate x now. Or wait.",
            "Held, so run kubectl annotate x",
        ]
        .map(|message| json!(of_condition(kind, reason, message)));
        assert_eq!(first, second);
        assert!(!first.to_string().contains("annotate x"), "{first}");
        assert_ne!(first["message"], "");
    }
}

#[test]
fn summary_of_a_condition_survives_splitting_its_sentence() {
    let message = "The storage is in use. Repository b has the same bucket.";
    let finding = of_condition("Stalled", Reason::InvalidSpec, message);
    let lines = crate::terminal::findings::summary(&[&finding], Style::PLAIN);
    assert_eq!(lines[1].trim(), message);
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
        let status = json!({ "phase": phase, "conditions": [condition(kind, status, reason, "")] });
        inventory.insert("Restore", "x", 1, json!({}), status);
        let now =
            inventory.objects[0].conditions()[0].last_transition_time.0 + SignedDuration::from_mins(minutes);
        assert_eq!(
            of_objects(&inventory, now).first().map(|found| found.severity),
            expected,
            "{reason} {minutes}"
        );
    }
}

#[test]
fn failed_restore_stays_an_error_only_if_it_changed_an_existing_pvc() {
    for (target, hours, expected) in [("pvc", 0, Error), ("pvc", 24, Warning), ("pvcRef", 24, Error)] {
        let mut inventory = Inventory::default();
        let spec =
            json!({ "source": { "fromPolicy": { "name": "app" } }, "target": { target: { "name": "db" } } });
        let status =
            json!({ "phase": "Failed", "conditions": [condition("Stalled", "True", "OperationFailed", "")] });
        inventory.insert("Restore", "back", 1, spec, status);
        let found = of_objects(&inventory, now() + SignedDuration::from_hours(hours));
        assert_eq!(found[0].severity, expected, "{found:?}");
    }
}

#[test]
fn long_rollback_is_an_error_only_once_its_restore_has_ended() {
    let stopped = || Unfinished {
        workload: ObjectName::new::<Deployment>(Some("shop"), "wiki"),
        is_running: false,
        namespace: "shop".to_owned(),
        run: Default::default(),
    };
    for (phase, expected) in [("Restoring", Warning), ("Failed", Error), ("Completed", Error)] {
        let mut inventory = Inventory::default();
        inventory.insert("Restore", "back", 1, json!({}), json!({ "phase": phase }));
        inventory.objects[0]
            .labels_mut()
            .insert(names::ROLLBACK.to_owned(), stopped().run.id);
        inventory.rollbacks.push(stopped());
        assert_eq!(all(&inventory, now())[0].severity, expected);
    }
}

#[test]
fn failed_scan_is_reported_with_its_cause() {
    let mut inventory = Inventory::default();
    let status = json!({ "catalog": { "lastError": "port 8443 is blocked" } });
    inventory.insert("Repository", "vault", 1, json!({}), status);
    let findings = all(&inventory, now());
    assert!(
        findings
            .iter()
            .any(|found| found.message.to_string().contains("port 8443"))
    );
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
            Some((Warning, "kubectl holdfast resume snapshotpolicy/app -n shop")),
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
        match (of_objects(&inventory, now()).as_slice(), expected) {
            ([], None) => {}
            ([found], Some((severity, command)))
                if found.severity == severity && found.commands[0].line.starts_with(command) => {}
            (found, _) => panic!("{kind}={status} {reason}: {found:?}"),
        }
    }
}

#[test]
fn read_only_repository_needs_no_maintenance() {
    for (mode, warnings) in [("ReadWrite", 1), ("ReadOnly", 0)] {
        let mut inventory = Inventory::default();
        let disabled = condition("MaintenanceConfigured", "False", "MaintenanceDisabled", "");
        let status = json!({ "conditions": [disabled] });
        inventory.insert("Repository", "old", 1, json!({ "mode": mode }), status);
        let mut found = all(&inventory, now());
        found.retain(|finding| finding.severity == Warning);
        assert_eq!(found.len(), warnings, "{mode}: {found:?}");
    }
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
        inventory.operator.enforces_quota = enforced;
        let found = all(&inventory, now());
        assert_eq!(found[0].severity, expected);
        assert!(found[0].message.to_string().contains(text), "{found:?}");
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
        inventory.operator.enforces_quota = enforced;
        let found = all(&inventory, now());
        let quota = found
            .iter()
            .find(|finding| finding.reason.is(Reason::QuotaExceeded))
            .unwrap();
        assert_eq!(quota.severity, Warning);
        assert!(
            quota.message.to_string().contains("4 of 3. Backups still run if"),
            "{found:?}"
        );
    }
}

#[test]
fn recycle_bin_exceeds_the_quota_only_once_it_stops_backups() {
    // Admission ignores at most one limit's worth of the bin.
    for (used, binned, is_reported) in [(5, 3, false), (6, 4, true)] {
        let mut inventory = Inventory::default();
        let spec = json!({ "hard": { names::QUOTA_COUNT: "3" } });
        let status = json!({ "used": { names::QUOTA_COUNT: used.to_string() } });
        inventory.insert("ResourceQuota", "q", 1, spec, status);
        let breakdown = json!({ "binnedCount": binned }).to_string();
        inventory.quotas[0]
            .annotations_mut()
            .insert(names::BREAKDOWN.to_owned(), breakdown);

        let found = all(&inventory, now());
        let is_exceeded = found
            .iter()
            .any(|finding| finding.reason.is(Reason::QuotaExceeded));
        assert_eq!(is_exceeded, is_reported, "{found:?}");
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
    assert_eq!(
        headlines(&inventory),
        [
            "ERROR snapshot/odd -n shop: UndecodableObject",
            "ERROR snapshotpolicy/odd -n shop: UndecodableObject",
            "ERROR snapshotpolicy/odd -n shop: SnapshotsDamaged",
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
    let reasons: Vec<_> = all(&inventory, now())
        .into_iter()
        .map(|finding| finding.reason.to_string())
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
}

#[test]
fn lock_setting_is_a_warning_until_it_is_applied_or_rejected() {
    let ready = condition("Ready", "True", "Connected", "");
    let connecting = condition("Ready", "False", "Connecting", "");
    let unreachable = condition("Ready", "False", "BackendUnreachable", "");
    let rejected = condition("ParametersRejected", "True", "InvalidSpec", "");
    let locked =
        |hours: i64| json!({ "mode": "COMPLIANCE", "periodSeconds": hours * 3600, "protectedUntil": now() });

    for (status, expected) in [
        (json!({ "conditions": [connecting] }), Some(Warning)),
        (json!({ "conditions": [ready] }), Some(Warning)),
        (
            json!({ "conditions": [ready], "blobRetention": locked(24) }),
            Some(Warning),
        ),
        (
            json!({ "conditions": [ready], "blobRetention": locked(48) }),
            None,
        ),
        (json!({ "conditions": [ready, rejected] }), None),
        (json!({ "conditions": [unreachable] }), None),
    ] {
        let mut inventory = Inventory::default();
        let spec = json!({ "parameters": { "blobRetention": { "compliance": { "period": "48h" } } } });
        inventory.insert("Repository", "vault", 1, spec, status.clone());

        let findings = repositories::findings(&inventory);
        assert_eq!(findings.first().map(|found| found.severity), expected, "{status}");
    }
}
