//! Tests the plans of `protect`.

use super::plan::PlannedObject;
use super::*;
use crate::client::manifest::Manifest;
use crate::client::objects::Object;
use clap::Parser;
use serde::Serialize;
use serde_json::{Value, json};

#[derive(Parser)]
pub struct Line {
    #[command(flatten)]
    pub args: Args,
}

/// Namespace `shop` with a repository on the PVC `vault`. The PVCs `db-*` have the label `app=db`.
pub fn state() -> NamespaceState {
    let mut state = NamespaceState {
        namespace: "shop".to_owned(),
        classes: Some(Vec::new()),
        ..NamespaceState::default()
    };
    let backend = json!({ "backend": { "filesystem": { "volume": { "pvc": { "name": "vault" } } } } });
    state
        .inventory
        .insert("Repository", "backups", 1, backend, json!({}));
    for name in ["db-0", "db-1", "photos", "vault"] {
        let labels = json!({ "app": name.split('-').next() });
        let metadata = json!({ "name": name, "namespace": "shop", "labels": labels });
        let pvc = json!({ "metadata": metadata, "spec": { "volumeName": name } });
        state.inventory.pvcs.push(serde_json::from_value(pvc).unwrap());
    }
    state
}

fn plan(state: &NamespaceState, line: &str, group: Group) -> Result<(Vec<PolicyPlan>, Vec<String>)> {
    plan::for_groups(state, &Line::parse_from(line.split(' ')).args, &[group])
}

/// The spec that `--dry-run` prints for a new object.
fn spec<K: Object + Serialize>(planned: &PlannedObject<K>) -> Value {
    json!(Manifest::of(&planned.object).unwrap())["spec"].take()
}

#[test]
fn pvc_without_csi_gets_a_policy_that_can_run() {
    let (plans, _) = plan(
        &state(),
        "protect photos --schedule @daily",
        Group::of_pvc("photos"),
    )
    .unwrap();
    assert_eq!(
        spec(&plans[0].policy),
        json!({
            "repository": { "kind": "Repository", "name": "backups" },
            "sources": [{ "pvc": { "name": "photos" }, "readOnly": true }],
            "copyMethod": "Direct",
            "retention": { "keepLatest": 3, "keepDaily": 14, "keepWeekly": 8, "keepMonthly": 6 },
            "compression": { "compressor": "zstd" },
            "files": { "ignoreCacheDirs": false },
            "verification": { "quick": { "schedule": { "cron": "H 5 * * 0" } } },
        })
    );
    assert_eq!(
        spec(plans[0].schedule.as_ref().unwrap())["schedule"],
        json!({ "cron": "@daily" })
    );
}

#[test]
fn stateful_set_is_selected_by_label_unless_a_replica_has_a_policy() {
    let set = || Group {
        name: "db".to_owned(),
        pvcs: vec!["db-0".to_owned(), "db-1".to_owned()],
        labels: Some([("app".to_owned(), "db".to_owned())].into()),
    };
    let mut state = state();
    let (plans, _) = plan(&state, "protect sts/db", set()).unwrap();
    let selector =
        json!([{ "pvcSelector": { "labelSelector": { "matchLabels": { "app": "db" } } }, "readOnly": true }]);
    assert_eq!(spec(&plans[0].policy)["sources"], selector);
    assert!(plans[0].summary.contains("not captured at one instant"));

    let old = json!({ "repository": { "name": "backups" }, "sources": [{ "pvc": { "name": "db-0" } }] });
    state.inventory.insert("SnapshotPolicy", "old", 1, old, json!({}));
    let (plans, notes) = plan(&state, "protect sts/db", set()).unwrap();
    assert_eq!(
        spec(&plans[0].policy)["sources"],
        json!([{ "pvc": { "name": "db-1" }, "readOnly": true }])
    );
    assert!(!plans[0].summary.contains("one instant"));
    assert!(
        notes[0].starts_with("Policy old already backs up PVC db-0"),
        "{notes:?}"
    );
}

#[test]
fn several_arguments_share_a_named_policy() {
    let both = Group::of_pvc("photos").merge(Group::of_pvc("db-0"));
    let (plans, _) = plan(&state(), "protect photos db-0 --name app", both).unwrap();
    assert_eq!(plans[0].name(), "app");
    assert_eq!(plans[0].pvcs, ["photos", "db-0"]);
}

fn plan_photos(state: &NamespaceState, flags: &str) -> Result<PolicyPlan> {
    let line = format!("protect photos {flags}");
    Ok(plan(state, &line, Group::of_pvc("photos"))?.0.remove(0))
}

/// The state after `protect photos --name app --schedule @daily`, before any backup.
fn protected() -> NamespaceState {
    let mut state = state();
    let first = plan_photos(&state, "--name app --schedule @daily").unwrap();
    for (kind, spec) in [
        ("SnapshotPolicy", spec(&first.policy)),
        ("SnapshotSchedule", spec(&first.schedule.unwrap())),
    ] {
        state.inventory.insert(kind, "app", 1, spec, json!({}));
    }
    state
}

#[test]
fn repeated_command_changes_only_what_its_flags_name() {
    let state = protected();
    let same = plan_photos(
        &state,
        "--repository backups --copy-method direct --privileged=false",
    )
    .unwrap();
    assert!(!same.policy.changes() && !same.schedule.unwrap().changes());

    let other = plan_photos(&state, "--privileged --timezone Europe/Berlin").unwrap();
    assert!(other.requests_root);
    assert_eq!(
        json!(other.policy.patch),
        json!({ "spec": { "mover": { "privilegedMode": true } } })
    );
    assert_eq!(
        spec(&other.schedule.unwrap())["schedule"],
        json!({ "cron": "@daily", "timezone": "Europe/Berlin" })
    );
}

#[test]
fn existing_backups_are_neither_left_behind_nor_pruned_unasked() {
    let mut state = protected();
    let corrected = plan_photos(&state, "--repository other --keep daily=30").unwrap();
    assert_eq!(spec(&corrected.policy)["repository"]["name"], "other");
    assert_eq!(
        spec(&corrected.policy)["retention"],
        json!({ "keepLatest": 3, "keepDaily": 30 })
    );
    assert_eq!(corrected.pruning_warning, None);

    state.inventory.insert_backup("photos", 2, true);
    assert!(
        plan_photos(&state, "--keep daily=30")
            .unwrap()
            .pruning_warning
            .is_some()
    );
    let error = plan_photos(&state, "--repository other").err().unwrap();
    assert!(error.to_string().contains("To back up there too"), "{error}");
}

#[test]
fn backups_of_a_deleted_policy_are_not_adopted_unasked() {
    let mut state = state();
    state.inventory.insert_backup("photos", 2, true);
    state.inventory.objects.last_mut().unwrap().edit(|snapshot| {
        snapshot["metadata"]["deletionTimestamp"] = json!("2026-03-20T00:00:00Z");
        snapshot["status"]["snapshot"]["identity"] =
            json!({ "username": "app", "hostname": "shop", "sourcePath": "/pvc/photos" });
    });
    assert!(
        plan_photos(&state, "--name app")
            .unwrap()
            .pruning_warning
            .is_some()
    );
}

#[test]
fn application_that_is_not_deployed_yet_may_run_as_root() {
    let mut state = state();
    let unknown = plan_photos(&state, "--yes").unwrap();
    assert!(!unknown.requests_root && unknown.summary.contains("with --privileged"));

    state.allows_root = true;
    assert!(plan_photos(&state, "--yes").unwrap().requests_root);
    assert!(!plan_photos(&state, "--privileged=false").unwrap().requests_root);

    state.allows_root = false;
    state.inventory.insert_backup("photos", 2, true);
    let backup = state.inventory.objects.last_mut().unwrap();
    backup.edit(|snapshot| snapshot["status"]["stats"] = json!({ "restoreNeedsRoot": true }));
    assert!(plan_photos(&state, "--yes").unwrap().requests_root);
}

#[test]
fn latest_backups_are_kept_unless_the_user_says_otherwise() {
    for (keep, latest) in [("daily=30,monthly=12", 3), ("daily=30,latest=0", 0)] {
        let plan = plan_photos(&state(), &format!("--keep {keep}")).unwrap();
        assert_eq!(spec(&plan.policy)["retention"]["keepLatest"], latest);
    }
}

#[test]
fn more_frequent_schedule_gets_hourly_retention_or_a_note() {
    let mut state = protected();
    state.inventory.insert_backup("photos", 2, true);
    let default = plan_photos(&state, "--schedule @hourly").unwrap();
    assert_eq!(
        json!(default.policy.patch),
        json!({ "spec": { "retention": { "keepHourly": 24 } } })
    );
    assert!(default.pruning_warning.is_none() && default.summary.contains("24 hourly"));

    state.inventory.objects[1].edit(|policy| policy["spec"]["retention"] = json!({ "keepDaily": 30 }));
    let custom = plan_photos(&state, "--schedule @hourly").unwrap();
    assert!(!custom.policy.changes() && custom.summary.contains("keeps no hourly backups"));
}

#[test]
fn mistakes_are_reported_before_anything_is_created() {
    let mut state = state();
    for (line, pvc, text) in [
        ("protect fotos", "fotos", "there is no PVC fotos"),
        ("protect photos --schedule nightly", "photos", "--schedule"),
        ("protect photos --keep latest=0", "photos", "keeps nothing"),
    ] {
        let error = plan(&state, line, Group::of_pvc(pvc)).err().unwrap().to_string();
        assert!(error.contains(text), "{line}: {error}");
    }
    assert!(
        plan(&state, "protect vault", Group::of_pvc("vault"))
            .unwrap()
            .0
            .is_empty()
    );
    state.inventory.insert_discovered("photos", 2);
    let (plans, _) = plan(&state, "protect photos", Group::of_pvc("photos")).unwrap();
    assert!(plans[0].pruning_warning.is_some());
}
