//! Tests the plans of `protect --all`.

use clap::Parser as _;
use serde_json::{Value, json};

use super::*;
use crate::commands::protect::tests::{Line, state};
use crate::diagnosis::inventory::tests::condition;
use crate::workloads::pvc_group::Group;

fn args(flags: &str) -> Args {
    Line::parse_from(format!("protect --all {flags}").split_whitespace()).args
}

fn workload(name: &str, pvcs: &[&str]) -> Group {
    Group {
        name: name.to_owned(),
        pvcs: pvcs.iter().map(|pvc| (*pvc).to_owned()).collect(),
        is_workload: true,
        ..Group::default()
    }
}

fn add_pvc(state: &mut NamespaceState, name: &str, mut metadata: Value) {
    metadata["name"] = json!(name);
    metadata["namespace"] = json!("shop");
    let pvc = json!({ "metadata": metadata, "spec": { "volumeName": name } });
    state.inventory.pvcs.push(serde_json::from_value(pvc).unwrap());
}

/// Each planned policy as `NAME=PVC,PVC`.
fn policies(plan: &NamespacePlan) -> Vec<String> {
    let all = plan.policies.iter();
    all.map(|policy| format!("{}={}", policy.name(), policy.pvcs.join(",")))
        .collect()
}

/// The namespace, with a ClusterRepository instead of its Repository.
fn with_cluster_repository(spec: Value) -> NamespaceState {
    let mut state = state();
    state.inventory.objects.clear();
    state.inventory.pvcs.retain(|pvc| pvc.name_any() == "photos");
    state
        .inventory
        .insert("ClusterRepository", "shared", 1, spec, json!({}));
    state
}

#[test]
fn pvcs_are_grouped_by_their_only_workload_under_unused_names() {
    let mut state = state();
    for name in ["media", "config", "db"] {
        add_pvc(&mut state, name, json!({}));
    }
    let workloads = vec![
        workload("db", &["db-0", "db-1"]),
        workload("gallery", &["photos", "media", "config", "config"]),
        workload("player", &["media"]),
    ];
    let plan = NamespacePlan::new(state, workloads, &args(""));
    assert_eq!(
        policies(&plan),
        ["db=db-0,db-1", "gallery=photos,config", "db-2=db", "media=media"]
    );
    let text = plan::describe(&[plan]);
    assert_eq!(text.matches("need no set-up").count(), 1, "{text}");
}

#[test]
fn temporary_cache_repository_and_labelled_pvcs_are_skipped() {
    let mut state = state();
    let owner = |kind: &str| json!([{ "apiVersion": "v1", "kind": kind, "name": "x", "uid": "1" }]);
    let ours = json!({ names::MANAGED_BY_LABEL: names::MANAGED_BY });
    for (name, metadata) in [
        ("scratch", json!({ "ownerReferences": owner("Pod") })),
        (
            "volsync-cache",
            json!({ "ownerReferences": owner("ReplicationSource") }),
        ),
        (
            "holdfast-cache-x",
            json!({ "labels": ours, "ownerReferences": owner("SnapshotPolicy") }),
        ),
        (
            "thumbnails",
            json!({ "labels": { names::UNPROTECTED_LABEL: "true" } }),
        ),
        (
            "wanted",
            json!({ "labels": { names::UNPROTECTED_LABEL: "false" } }),
        ),
    ] {
        add_pvc(&mut state, name, metadata);
    }
    assert_eq!(
        state.inventory.uncovered_pvcs(),
        ["shop/db-0", "shop/db-1", "shop/photos", "shop/wanted"]
    );
    let workloads = vec![workload(
        "app",
        &["db-0", "db-1", "photos", "thumbnails", "vault"],
    )];
    let plan = NamespacePlan::new(state, workloads, &args(""));
    assert_eq!(policies(&plan), ["app=db-0,db-1,photos", "wanted=wanted"]);
}

#[test]
fn repeated_command_completes_an_interrupted_one_and_changes_no_policy() {
    let interrupted = || {
        let mut state = state();
        state.inventory.insert_policy(&["photos"]);
        let selector = json!({ "pvcSelector": { "labelSelector": { "matchLabels": { "app": "db" } } } });
        let spec = json!({ "repository": { "name": "backups" }, "sources": [selector] });
        state.inventory.insert("SnapshotPolicy", "db", 1, spec, json!({}));
        state
    };
    let plan = NamespacePlan::new(interrupted(), Vec::new(), &args("--keep daily=1"));
    assert_eq!(policies(&plan), ["app=photos"]);
    assert!(!plan.policies[0].policy.changes() && plan.policies[0].schedule.is_some());

    let mut running = interrupted();
    let spec = json!({ "policyRef": { "name": "app" } });
    running.inventory.insert("Snapshot", "first", 1, spec, json!({}));
    let plan = NamespacePlan::new(running, Vec::new(), &args(""));
    assert!(plan.policies.is_empty() && plan.notes[0].contains("has not finished"));

    let mut recovering = interrupted();
    recovering.inventory.insert_discovered("photos", 2);
    assert!(
        NamespacePlan::new(recovering, Vec::new(), &args(""))
            .policies
            .is_empty()
    );

    let mut done = interrupted();
    done.inventory.insert_backup("photos", 2, true);
    assert!(
        NamespacePlan::new(done, Vec::new(), &args(""))
            .policies
            .is_empty()
    );
}

#[test]
fn cluster_repository_is_used_without_a_flag() {
    let state = with_cluster_repository(json!({ "credentialProjection": { "allowed": true } }));
    let plan = NamespacePlan::new(state, Vec::new(), &args("-A"));
    let spec = json!(plan.policies[0].policy.object.spec);
    assert_eq!(
        spec["repository"],
        json!({ "kind": "ClusterRepository", "name": "shared" })
    );

    // Of several, the one that the namespace already uses.
    let mut state = with_cluster_repository(json!({}));
    state
        .inventory
        .insert("ClusterRepository", "other", 1, json!({}), json!({}));
    state
        .inventory
        .insert("SnapshotPolicy", "app", 1, spec.clone(), json!({}));
    state.inventory.insert_backup("photos", 2, true);
    add_pvc(&mut state, "new", json!({}));
    let plan = NamespacePlan::new(state, Vec::new(), &args(""));
    let next = json!(plan.policies[0].policy.object.spec);
    assert_eq!(next["repository"], spec["repository"]);
}

#[test]
fn backups_of_a_re_created_namespace_are_not_adopted_unasked() {
    let mut state = with_cluster_repository(json!({}));
    let backup = json!({ "namespace": "shop", "pvc": "photos", "startTime": "2026-03-01T00:00:00Z" });
    state.inventory.objects[0]
        .edit(|repository| repository["status"]["catalog"] = json!({ "unplaced": [backup] }));
    let text = plan::describe(&[NamespacePlan::new(state, Vec::new(), &args("-A"))]);
    assert!(text.contains("restore first"), "{text}");
}

#[test]
fn plan_shows_the_total_size_of_the_caches() {
    let mut state = with_cluster_repository(json!({
        "engine": "Kopia",
        "backend": { "s3": { "bucket": "b", "auth": { "secretRef": { "name": "keys" } } } },
        "moverDefaults": { "cache": { "capacity": "2Gi" } },
    }));
    for name in ["db-0", "db-1"] {
        add_pvc(&mut state, name, json!({}));
    }

    let plan = NamespacePlan::new(state, vec![workload("db", &["db-0", "db-1"])], &args("-A"));
    let text = plan::describe(&[plan]);
    assert_eq!(text.matches(" 2Gi").count(), 3, "{text}");
    assert!(text.contains("The cache PVCs request 6Gi in all."), "{text}");
}

#[test]
fn backup_that_could_only_wait_is_refused() {
    let central = with_cluster_repository(json!({ "execution": { "mode": "Central" } }));
    let mut without_repository = with_cluster_repository(json!({}));
    without_repository.inventory.objects.clear();
    let mut broken = with_cluster_repository(json!({}));
    broken.inventory.objects[0].edit(|repository| {
        repository["status"]["conditions"] = json!([condition("Ready", "False", "InvalidPassword", "No.")]);
    });
    for (state, expected) in [
        (central, "central movers"),
        (without_repository, "--cluster"),
        (broken, "repository shared is not ready"),
    ] {
        let plan = NamespacePlan::new(state, Vec::new(), &args("-A"));
        assert!(
            plan.policies.is_empty() && plan.problems[0].contains(expected),
            "{:?}",
            plan.problems
        );
    }
}

#[test]
fn unreadable_pvc_does_not_keep_the_others_unprotected() {
    let mut state = state();
    state.inventory.pvcs[2].spec.as_mut().unwrap().access_modes = Some(vec!["ReadWriteOncePod".to_owned()]);
    let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "photos" } });
    let pod = json!({ "metadata": {}, "spec": { "restartPolicy": "Always", "containers": [], "volumes": [volume] } });
    state.pods.push(serde_json::from_value(pod).unwrap());
    let plan = NamespacePlan::new(state, Vec::new(), &args(""));
    assert_eq!(policies(&plan), ["db-0=db-0", "db-1=db-1"]);
    assert!(plan.problems[0].contains("ReadWriteOncePod"));
}

#[test]
fn named_repository_confines_the_command_to_its_namespaces() {
    let plan = NamespacePlan::new(
        state(),
        Vec::new(),
        &args("-A --repository clusterrepository/other"),
    );
    assert!(plan.policies.is_empty() && plan.problems.is_empty());
}

#[test]
fn yes_leaves_out_only_the_policies_that_need_root() {
    for (flags, expected, allowed) in [("-A --yes", 2, 0), ("-A --yes --allow-root shop", 3, 1)] {
        let mut state = state();
        state.inventory.insert_backup("photos", 2, true);
        let backup = state.inventory.objects.last_mut().unwrap();
        backup.edit(|snapshot| snapshot["status"]["stats"] = json!({ "restoreNeedsRoot": true }));
        let args = args(flags);
        let mut plans = [NamespacePlan::new(state, Vec::new(), &args)];
        assert_eq!(decide_root_access(&args, &mut plans).unwrap().len(), allowed);
        assert_eq!(count_policies(&plans), expected);
        assert_eq!(
            plans[0].problems.concat().contains("--allow-root=shop"),
            allowed == 0
        );
    }
}

#[test]
fn problem_of_several_namespaces_is_reported_once() {
    let problems = vec!["no repository".to_owned(); 2];
    let text = by_message([("shop", &problems), ("blog", &problems)].into_iter());
    assert_eq!(text, "Namespace blog, shop: no repository");
}
