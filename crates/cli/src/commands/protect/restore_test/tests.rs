//! Tests the objects that `protect --test` plans, and what `status` and `doctor` report about them.

use clap::Parser as _;
use holdfast_api::names;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use serde_json::{Value, from_value, json};

use super::*;
use crate::commands::protect::{plan, tests as fixture};
use crate::diagnosis::checks;
use crate::diagnosis::inventory::tests::now;
use crate::protection::restore_test::RestoreTest;
use crate::protection::restore_test::subject::Subject;
use crate::workloads::pvc_group::Group;

fn deploy(state: &mut NamespaceState, pod: &Value) {
    let template = json!({ "metadata": { "labels": { "app": "wiki" } }, "spec": pod });
    let deployment =
        json!({ "metadata": { "name": "wiki", "namespace": "shop" }, "spec": { "template": template } });
    state.inventory.applications = vec![from_value::<Deployment>(deployment).unwrap().into()];
}

fn claim(name: &str) -> Value {
    json!({ "name": name, "persistentVolumeClaim": { "claimName": name } })
}

fn mount(name: &str) -> Value {
    json!({ "name": name, "mountPath": format!("/{name}") })
}

fn simple_pod(image: &str) -> Value {
    json!({
        "containers": [
            { "name": "proxy", "image": "proxy" },
            { "name": "wiki", "image": image, "volumeMounts": [mount("photos")] },
        ],
        "volumes": [claim("photos")],
    })
}

fn planned(state: &NamespaceState, pvcs: &[&str], flags: &str) -> Result<TestPlan> {
    let args = fixture::Line::parse_from(format!("protect x --name app {flags}").split(' ')).args;
    let group = pvcs
        .iter()
        .map(|pvc| Group::of_pvc(pvc))
        .reduce(Group::merge)
        .unwrap();
    let account = json!({ "metadata": { "name": "admin" }, "imagePullSecrets": [{ "name": "registry" }] });
    let mut tests = TestPlan::default();
    tests.add(
        state,
        &args,
        &plan::for_groups(state, &args, &[group])?.policies[0],
        &[from_value(account)?],
        &BTreeMap::new(),
    )?;
    Ok(tests)
}

fn pod_of(test: &PlannedTest) -> Value {
    json!(test.cron_job)["spec"]["jobTemplate"]["spec"]["template"]["spec"].take()
}

fn stored(test: &PlannedTest) -> RestoreTest {
    RestoreTest {
        restore: test.restore.clone(),
        cron_job: Some(test.cron_job.clone()),
    }
}

/// The state after `protect photos --test check`.
fn tested() -> NamespaceState {
    let mut state = fixture::state();
    deploy(&mut state, &simple_pod("wiki:1"));
    let test = stored(&planned(&state, &["photos"], "--test check").unwrap().tests[0]);
    state.inventory.restore_tests.push(test);
    state
}

#[test]
fn pod_has_the_user_and_config_maps_but_no_secrets_host_access_or_live_data() {
    let mut state = fixture::state();
    let config = json!({ "name": "config" });
    let secret = json!({ "name": "private", "key": "k" });
    let container = json!({
        "name": "wiki", "image": "wiki:1", "args": ["private"], "ports": [{ "containerPort": 80, "hostPort": 80 }],
        "env": [{ "name": "A", "value": "a" }, { "name": "B", "valueFrom": { "secretKeyRef": secret } }],
        "envFrom": [{ "secretRef": secret }, { "configMapRef": config }],
        "resources": { "limits": { "memory": "1Gi", "example.org/gpu": "1" } },
        "securityContext": { "runAsUser": 7, "privileged": true, "capabilities": { "add": ["SYS_ADMIN", "CHOWN"] } },
        "volumeMounts": [
            { "name": "photos", "mountPath": "/photos", "subPath": "a" }, mount("db-1"), mount("node"), mount("mixed"),
            mount("tls"), { "name": "tls", "mountPath": "/etc/key", "subPath": "k" },
            { "name": "node", "mountPath": "/etc/localtime" },
        ],
    });
    let sources =
        json!([{ "secret": secret }, { "configMap": config }, { "serviceAccountToken": { "path": "t" } }]);
    let pod = json!({
        "hostNetwork": true, "hostPID": true, "serviceAccountName": "admin", "securityContext": { "fsGroup": 8 },
        "containers": [container, { "name": "indexer", "volumeMounts": [mount("db-0")] }],
        "initContainers": [{ "name": "private" }],
        "volumes": [
            claim("photos"), claim("db-0"), claim("db-1"), { "name": "node", "hostPath": { "path": "/private" } },
            { "name": "mixed", "projected": { "sources": sources } }, { "name": "tls", "secret": { "secretName": "private" } },
        ],
    });
    deploy(&mut state, &pod);
    let plan = planned(&state, &["photos", "db-0"], "--test check").unwrap();
    let [test] = plan.tests.as_slice() else {
        panic!("one pod needs one test")
    };
    let text = json!(test.cron_job).to_string();
    for absent in [
        "private",
        "host",
        "privileged",
        "SYS_ADMIN",
        "gpu",
        "serviceAccount",
        "claimName",
        "\"app\"",
        "/etc/",
    ] {
        assert!(!text.contains(absent), "{absent}: {text}");
    }
    for (pointer, expected) in [
        ("/automountServiceAccountToken", json!(false)),
        ("/imagePullSecrets/0/name", json!("registry")),
        ("/securityContext/fsGroup", json!(8)),
        ("/containers/0/securityContext/runAsUser", json!(7)),
        ("/containers/0/env", json!([{ "name": "A", "value": "a" }])),
        ("/containers/0/envFrom", json!([{ "configMapRef": config }])),
        ("/containers/0/volumeMounts/0/subPath", json!("a")),
        ("/volumes/4/projected/sources", json!([{ "configMap": config }])),
    ] {
        assert_eq!(pod_of(test).pointer(pointer), Some(&expected), "{pointer}");
    }
    assert!(
        test.summary
            .contains("/photos, /db-0\n  Empty volumes: /db-1, /node, /tls\n"),
        "{}",
        test.summary
    );
    assert!(
        json!(test.cron_job)["spec"]["schedule"]
            .as_str()
            .unwrap()
            .contains(" 6 * * ")
    );
    let selector = json!({ "matchLabels": { names::RESTORE_TEST_LABEL: "app-restore-test" } });
    assert_eq!(
        json!(test.network_policy.spec),
        json!({ "podSelector": selector, "policyTypes": ["Ingress", "Egress"] })
    );
}

#[test]
fn each_replica_gets_a_test_with_its_own_block_volume_and_the_shared_pvc() {
    let mut state = fixture::state();
    for name in ["disk-db-0", "disk-db-1"] {
        let spec = json!({ "volumeName": name, "volumeMode": "Block" });
        let pvc = json!({ "metadata": { "name": name, "namespace": "shop" }, "spec": spec });
        state.inventory.pvcs.push(from_value(pvc).unwrap());
    }
    let mut pod = simple_pod("db");
    pod["containers"][1]["volumeDevices"] = json!([{ "name": "disk", "devicePath": "/dev/disk" }]);
    let spec =
        json!({ "template": { "spec": pod }, "volumeClaimTemplates": [{ "metadata": { "name": "disk" } }] });
    let set: StatefulSet = from_value(json!({ "metadata": { "name": "db" }, "spec": spec })).unwrap();
    state.inventory.applications.push(set.into());
    let plan = planned(
        &state,
        &["photos", "disk-db-1", "disk-db-0"],
        "--copy-method snapshot --test check",
    )
    .unwrap();
    assert_eq!(plan.tests.len(), 2);
    for (ordinal, test) in plan.tests.iter().enumerate() {
        assert!(test.summary.contains("/photos, /dev/disk\n"), "{}", test.summary);
        let pvc_name = format!("disk-db-{ordinal}");
        assert_eq!(
            stored(test).copies()[pvc_name.as_str()]
                .spec
                .volume_mode
                .as_deref(),
            Some("Block")
        );
    }
    assert_eq!(manifests::name(&"x".repeat(63), 999).len(), 52);
}

#[test]
fn repeated_command_keeps_updates_or_removes_the_test() {
    let mut state = tested();
    deploy(&mut state, &simple_pod("wiki:2"));
    let plan = |flags| planned(&state, &["photos"], flags).unwrap();
    assert_eq!(plan("--schedule @daily").summaries().count(), 0);
    assert_eq!(plan("--no-test").obsolete, ["app-restore-test"]);
    for (flags, image, script) in [
        ("--test", "wiki:2", "check"),
        ("--dry-run -o yaml", "wiki:2", "check"),
        ("--test other --test-container proxy", "proxy", "other"),
    ] {
        let plan = plan(flags);
        let container = &pod_of(&plan.tests[0])["containers"][0];
        assert!(
            container["image"] == image && container["command"][2] == script,
            "{flags}: {container}"
        );
        assert!(plan.obsolete.is_empty());
    }
}

#[test]
fn impossible_tests_are_refused() {
    let mut managed = tested();
    let labels = managed.inventory.restore_tests[0].restore.labels_mut();
    labels.insert("kustomize.toolkit.fluxcd.io/name".into(), "apps".into());
    for (state, flags, text) in [
        (fixture::state(), "--test check", "Deploy the application first"),
        (fixture::state(), "--test", "give --test a command"),
        (
            tested(),
            "--test check --test-container typo",
            "one of: proxy, wiki",
        ),
        (managed, "--no-test", "Flux manages"),
    ] {
        let error = planned(&state, &["photos"], flags).err().unwrap().to_string();
        assert!(error.contains(text), "{flags}: {error}");
    }
}

#[test]
fn doctor_reports_overdue_and_outdated_tests() {
    // The last scheduled time was on Sunday, March 15.
    for (day, image, expected) in [
        (15, "wiki:1", ""),
        (14, "wiki:1", "Error RestoreTestOverdue"),
        (15, "wiki:2", "Warning RestoreTestOutdated"),
    ] {
        let mut state = tested();
        deploy(&mut state, &simple_pod(image));
        let cron_job = state.inventory.restore_tests[0].cron_job.as_mut().unwrap();
        cron_job.spec.as_mut().unwrap().schedule = "0 6 * * 0".into();
        let end = format!("2026-03-{day}T08:00:00Z");
        let run = json!({ "jobUid": "j", "endTime": end, "durationSeconds": 9 });
        state.inventory.restore_tests[0].restore.status =
            from_value(json!({ "test": { "lastRun": run } })).unwrap();
        let mut found = checks::all(&state.inventory, now());
        found.retain(|finding| finding.object.kind == "SnapshotPolicy");
        let found = found
            .iter()
            .map(|finding| format!("{:?} {}", finding.severity, finding.reason));
        assert_eq!(found.collect::<String>(), expected);
    }
}

#[test]
fn test_of_a_renamed_container_is_outdated_once_its_image_changes() {
    for (image, is_outdated) in [("wiki:1", false), ("wiki:2", true)] {
        let mut state = tested();
        let mut pod = simple_pod(image);
        pod["containers"][1]["name"] = json!("server");
        deploy(&mut state, &pod);

        let found = checks::all(&state.inventory, now());

        let mut reasons = found.iter().map(|finding| finding.reason.to_string());
        assert_eq!(
            reasons.any(|reason| reason == "RestoreTestOutdated"),
            is_outdated,
            "{image}"
        );
    }
}

#[test]
fn copy_never_takes_a_static_volume() {
    for (is_provisioned, class) in [(true, json!("disks")), (false, Value::Null)] {
        let mut state = fixture::state();
        deploy(&mut state, &simple_pod("wiki:1"));
        for pvc in &mut state.inventory.pvcs {
            pvc.spec.get_or_insert_default().storage_class_name = Some("disks".into());
            let provisioner = (names::STORAGE_PROVISIONER.to_owned(), "driver".to_owned());
            pvc.annotations_mut()
                .extend(is_provisioned.then_some(provisioner));
        }
        let plan = planned(&state, &["photos"], "--test check").unwrap();
        let spec = &pod_of(&plan.tests[0])["volumes"][0]["ephemeral"]["volumeClaimTemplate"]["spec"];
        assert!(
            spec["storageClassName"] == class && spec["selector"].is_object(),
            "{spec}"
        );
    }
}

#[test]
fn doctor_reports_a_new_pvc_that_no_test_restores() {
    let mut state = tested();
    let mut pod = simple_pod("wiki:1");
    pod["volumes"] = json!([claim("photos"), claim("db-1")]);
    deploy(&mut state, &pod);
    state.inventory.insert_policy(&["photos", "db-0", "db-1"]);
    let found = checks::all(&state.inventory, now());
    assert!(
        found
            .iter()
            .any(|finding| finding.message.summary == "No restore test covers PVC db-1."),
        "{found:?}"
    );
}

#[test]
fn noted_test_yields_the_same_pod_without_the_application() {
    let mut state = fixture::state();
    deploy(&mut state, &simple_pod("wiki:1"));
    let plan = planned(&state, &["photos"], "--test check$$").unwrap();
    let note = plan.records["app"].as_ref().unwrap();
    assert_eq!(
        (note.script.as_str(), note.container.as_str()),
        ("check$$", "wiki")
    );
    let subject = Subject::new(note.pods[0].clone(), None, |name| state.pvc(name)).unwrap();
    let rebuilt = pod::build(
        &subject,
        "app-restore-test",
        &pod::shell_command(&note.script),
        None,
    );
    let rebuilt = PlannedTest::new(
        &crate::fixtures::policy(),
        "app-restore-test",
        &rebuilt,
        &BTreeMap::new(),
        None,
    )
    .unwrap();
    assert_eq!(pod_of(&rebuilt), pod_of(&plan.tests[0]));
}
