//! Tests the plans of `protect`.

use super::plan::PlannedObject;
use super::*;
use crate::client::manifest::Manifest;
use crate::client::objects::Object;
use crate::testing::TestEnv;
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
        classes: crate::protection::classes::Classes {
            storage: None,
            snapshot: Some(Vec::new()),
        },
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

fn plan(state: &NamespaceState, line: &str, group: Group) -> Result<Plan> {
    plan::for_groups(state, &Line::parse_from(line.split(' ')).args, &[group])
}

/// The spec that `--dry-run` prints for a new object.
fn spec<K: Object + Serialize>(planned: &PlannedObject<K>) -> Value {
    json!(Manifest::of(&planned.object).unwrap())["spec"].take()
}

#[test]
fn live_read_of_a_mounted_read_write_once_pod_pvc_is_refused() {
    let mut state = state();
    state.inventory.pvcs[2].spec.as_mut().unwrap().access_modes = Some(vec!["ReadWriteOncePod".to_owned()]);
    let protect = |state: &NamespaceState, line| plan(state, line, Group::of_pvc("photos"));
    protect(&state, "protect photos").unwrap();

    let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "photos" } });
    let template = json!({ "spec": { "containers": [], "volumes": [volume] } });
    let gallery =
        json!({ "metadata": { "name": "gallery" }, "spec": { "selector": {}, "template": template } });
    let gallery: k8s_openapi::api::apps::v1::Deployment = serde_json::from_value(gallery).unwrap();
    state.inventory.applications.push(gallery.into());
    for line in ["protect photos", "protect photos --copy-method direct"] {
        let error = protect(&state, line).err().unwrap().to_string();
        assert!(
            error.contains("gallery") && error.contains("--copy-method snapshot"),
            "{error}"
        );
    }
    protect(&state, "protect photos --copy-method snapshot").unwrap();
}

#[test]
fn pvc_without_csi_gets_a_policy_that_can_run() {
    let plans = plan(
        &state(),
        "protect photos --schedule @daily",
        Group::of_pvc("photos"),
    )
    .unwrap()
    .policies;
    assert_eq!(
        spec(&plans[0].policy),
        json!({
            "repository": { "kind": "Repository", "name": "backups" },
            "sources": [{ "pvc": { "name": "photos" }, "readOnly": true }],
            "copyMethod": "Direct",
            "retention": { "keepLatest": 3, "keepDaily": 14, "keepWeekly": 8, "keepMonthly": 6 },
            "compression": { "compressor": "zstd" },
            "files": { "ignoreCacheDirs": false },
            "verification": { "quick": { "schedule": { "cron": "H 5 * * H" } } },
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
        is_workload: true,
        name: "db".to_owned(),
        pvcs: vec!["db-0".to_owned(), "db-1".to_owned()],
        labels: vec![[("app".to_owned(), "db".to_owned())].into()],
        ..Group::default()
    };
    let mut state = state();
    let plans = plan(&state, "protect sts/db", set()).unwrap().policies;
    let selector =
        json!([{ "pvcSelector": { "labelSelector": { "matchLabels": { "app": "db" } } }, "readOnly": true }]);
    assert_eq!(spec(&plans[0].policy)["sources"], selector);
    assert!(plans[0].summary.contains("not captured at one instant"));

    let old = json!({ "repository": { "name": "backups" }, "sources": [{ "pvc": { "name": "db-0" } }] });
    state.inventory.insert("SnapshotPolicy", "old", 1, old, json!({}));
    let Plan {
        policies: plans,
        notes,
    } = plan(&state, "protect sts/db", set()).unwrap();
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
    let plans = plan(&state(), "protect photos db-0 --name app", both)
        .unwrap()
        .policies;
    assert_eq!(plans[0].name(), "app");
    assert_eq!(plans[0].pvcs, ["photos", "db-0"]);
}

fn plan_photos(state: &NamespaceState, flags: &str) -> Result<PolicyPlan> {
    let line = format!("protect photos {flags}");
    Ok(plan(state, &line, Group::of_pvc("photos"))?.policies.remove(0))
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

/// Moves the repository to S3, and merges `settings` into its spec.
fn use_bucket(state: &mut NamespaceState, settings: &Value) {
    state.inventory.objects[0].edit(|repository| {
        let spec = &mut repository["spec"];
        spec["engine"] = json!("Kopia");
        spec["backend"] = json!({ "s3": { "bucket": "b", "auth": { "secretRef": { "name": "keys" } } } });
        for (field, value) in settings.as_object().unwrap() {
            spec[field] = value.clone();
        }
    });
}

#[test]
fn frequent_kopia_backups_to_remote_storage_get_a_persistent_cache() {
    let has_cache = |state: &NamespaceState, flags: &str| {
        let plan = plan_photos(state, flags).unwrap();
        let is_set = spec(&plan.policy)["mover"] == json!({ "cache": { "mode": "Persistent" } });
        assert_eq!(
            plan.summary.contains("Cache: persistent, on a PVC of 3.4Gi"),
            is_set,
            "{}",
            plan.summary
        );
        is_set
    };
    for mut state in [state(), protected()] {
        assert!(!has_cache(&state, "--schedule @hourly"));
        use_bucket(&mut state, &json!({ "engine": "Restic" }));
        assert!(!has_cache(&state, "--schedule @hourly"));
        use_bucket(&mut state, &json!({}));
        for (size, expected) in [("100Mi", false), ("10Gi", true)] {
            for pvc in &mut state.inventory.pvcs {
                pvc.spec.get_or_insert_default().resources =
                    serde_json::from_value(json!({ "requests": { "storage": size } })).unwrap();
            }
            assert_eq!(has_cache(&state, "--schedule @hourly"), expected, "{size}");
        }
        assert!(!has_cache(&state, "--schedule @daily"));

        for (limit, expected) in [
            ("pods", true),
            ("requests.ephemeral-storage", true),
            ("requests.storage", false),
            ("count/persistentvolumeclaims", false),
            ("fast.storageclass.storage.k8s.io/requests.storage", false),
        ] {
            let hard = json!({ "hard": { limit: "9" } });
            state.inventory.insert("ResourceQuota", "q", 1, hard, json!({}));
            assert_eq!(has_cache(&state, "--schedule @hourly"), expected, "{limit}");
            state.inventory.quotas.clear();
        }

        let central = json!({
            "engine": "Kopia", "execution": { "mode": "Central" }, "allowedNamespaces": { "all": true },
            "backend": { "s3": { "bucket": "b", "auth": { "secretRef": { "name": "keys" } } } },
        });
        state
            .inventory
            .insert("ClusterRepository", "all", 1, central, json!({}));
        let plan = plan_photos(
            &state,
            "--schedule @hourly --copy-method snapshot --repository clusterrepository/all",
        )
        .unwrap();
        assert!(plan.policy.object.spec.mover.is_none());
        assert!(plan.summary.contains("uses central movers"), "{}", plan.summary);

        use_bucket(
            &mut state,
            &json!({ "moverDefaults": { "cache": { "mode": "Ephemeral" } } }),
        );
        assert!(!has_cache(&state, "--schedule @hourly"));
    }
}

#[test]
fn nightly_backups_to_a_shared_repository_get_a_persistent_cache_with_the_same_exceptions() {
    let bucket = json!({ "s3": { "bucket": "b", "auth": { "secretRef": { "name": "keys" } } } });
    let volume = json!({ "filesystem": { "volume": { "pvc": { "name": "vault" } } } });
    let chosen = "Cache: persistent, on a PVC of 3.4Gi for each volume (6.8Gi in all)";

    for (field, value, expected) in [
        ("engine", json!("Kopia"), chosen),
        ("engine", json!("Restic"), "Verifies: weekly\nMost"),
        ("backend", volume, "Verifies: weekly\nMost"),
        (
            "moverDefaults",
            json!({ "cache": { "mode": "Ephemeral" } }),
            "Verifies: weekly\nMost",
        ),
    ] {
        let mut shared =
            json!({ "engine": "Kopia", "backend": bucket, "allowedNamespaces": { "all": true } });
        shared[field] = value;
        let mut state = state();
        state
            .inventory
            .insert("ClusterRepository", "all", 1, shared, json!({}));

        let group = Group {
            pvcs: vec!["db-0".to_owned(), "db-1".to_owned()],
            ..Group::of_pvc("db")
        };
        let line = "protect db --repository clusterrepository/all";
        let plan = plan(&state, line, group).unwrap().policies.remove(0);
        assert!(plan.summary.contains(expected), "{}", plan.summary);
        assert_eq!(plan.policy.object.spec.mover.is_some(), expected == chosen);
    }
}

#[test]
fn update_names_the_new_schedule_and_what_is_suspended() {
    let mut state = protected();
    let summary = plan_photos(&state, "--schedule @weekly").unwrap().summary;
    assert!(
        summary.contains("Schedule: @weekly") && !summary.contains("suspended"),
        "{summary}"
    );

    state.inventory.objects[1].edit(|policy| policy["spec"]["suspend"] = json!(true));
    state.inventory.objects[2].edit(|schedule| schedule["spec"]["schedule"]["suspend"] = json!(true));
    let summary = plan_photos(&state, "--yes").unwrap().summary;
    for command in ["resume policy/app -n shop", "resume schedule/app -n shop"] {
        assert!(summary.contains(command), "{summary}");
    }
}

#[test]
fn pvc_is_told_to_wait_for_the_populator_unless_it_does() {
    let source = json!({ "apiGroup": holdfast_api::names::GROUP, "kind": "Restore", "name": "photos" });
    for (provisioner, source, selector, needs_edit) in [
        ("ebs.csi.aws.com", &Value::Null, Value::Null, true),
        ("ebs.csi.aws.com", &source, Value::Null, false),
        ("rancher.io/local-path", &source, Value::Null, true),
        ("rancher.io/local-path", &source, json!({}), false),
    ] {
        let mut state = state();
        let annotations = json!({ holdfast_api::names::STORAGE_PROVISIONER: provisioner });
        state.inventory.pvcs[2] = serde_json::from_value(json!({
            "metadata": { "name": "photos", "namespace": "shop", "annotations": annotations },
            "spec": { "volumeName": "v", "dataSourceRef": source, "selector": selector },
        }))
        .unwrap();
        let edit = manifests::pvc_instructions(&state, &plan_photos(&state, "--yes").unwrap());
        assert_eq!(edit.is_some_and(|text| text.contains("selector:")), needs_edit);
    }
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
            .policies
            .is_empty()
    );
    state.inventory.insert_discovered("photos", 2);
    let plans = plan(&state, "protect photos", Group::of_pvc("photos"))
        .unwrap()
        .policies;
    assert!(plans[0].pruning_warning.is_some());
}

#[tokio::test(start_paused = true)]
async fn schedule_of_pvcs_that_were_not_named_changes_only_after_a_question() {
    let env = crate::testing::TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "wiki", &["data", "index"]).await;
    env.ok("protect deployment/wiki").await;
    let cron = || env.get("snapshotschedules/wiki")["spec"]["schedule"]["cron"].take();
    let refused = env.run("protect data --schedule @monthly").await;
    refused.assert_has("also backs up PVC index");
    assert_eq!((refused.code, cron()), (4, json!(NIGHTLY)));
    env.ok("protect deployment/wiki --schedule @monthly").await;
    assert_ne!(cron(), NIGHTLY);
}

#[tokio::test(start_paused = true)]
async fn invalid_flag_is_reported_without_waiting_for_a_scan() {
    let env = crate::testing::TestEnv::unprotected(&["shop"], &["data"]).await;
    env.advance("5m").await;
    env.stop_operator().await;
    let due = json!({ "since": env.now(), "at": env.now() });
    env.put(
        "clusterrepositories/nas",
        json!({ "status": { "catalog": { "scanDue": due } } }),
    );

    for (flag, error) in [
        ("--schedule @daily", "timed out waiting for the list of backups"),
        ("--schedule nightly", "--schedule is invalid"),
        ("--timezone Berlin", "is not a time zone"),
        ("--keep latest=0", "keeps nothing"),
    ] {
        let output = env.run(&format!("protect data --timeout 10s {flag}")).await;
        output.assert_has(error);
    }
}

#[tokio::test(start_paused = true)]
async fn interval_and_fractional_size_are_accepted() {
    let env = TestEnv::protected().await;
    env.ok("protect deployment/wiki --schedule '@every 6h' --timezone europe/berlin")
        .await
        .assert_has("24 hourly");
    assert_eq!(
        env.get("snapshotschedules/wiki")["spec"]["schedule"]["timezone"],
        "Europe/Berlin"
    );

    let last_run = || env.get("snapshotschedules/wiki")["status"]["lastSchedule"]["at"].take();
    env.advance("6h5m").await;
    let first: jiff::Timestamp = serde_json::from_value(last_run()).unwrap();
    env.advance("6h").await;
    assert_eq!(
        last_run(),
        (first + jiff::SignedDuration::from_hours(6)).to_string()
    );

    env.ok("restore data --to copy --size 10.5Gi").await;
    assert_eq!(
        env.get("persistentvolumeclaims/copy")["spec"]["resources"]["requests"]["storage"],
        "10.5Gi"
    );
}
