//! Tests behaviour that users of Kopiur rely on (`docs/reference/kopiur-differences.md`).

use crate::backup::targets::{backups, two_by_two};
use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, repository_path, snapshot_path};
use crate::jobs::pod_fields::{merge, policy_path};
use crate::jobs::projection::projection_fixture;
use holdfast_api::names;
use holdfast_operator::cache::keys::{ObjectKey, RepositoryKey};
use holdfast_operator::cache::views::RepositoryView;
use holdfast_operator::catalog::apply_listing;
use holdfast_operator::controllers::reconcile_restore;
use holdfast_operator::repository;
use holdfast_operator::repository_state::scan::ScanRequest;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

fn edit(fixture: &Fixture, path: &str, patch: Value) {
    fixture.server.edit(path, |object| merge(object, &patch));
}

#[track_caller]
fn assert_exported(fixture: &Fixture, series: &str) {
    let text = fixture.ctx.metrics.runtime.text();
    assert!(
        text.lines().any(|line| line == series),
        "{series} is missing from\n{text}"
    );
}

#[tokio::test]
async fn manual_snapshot_gets_the_config_label_with_its_finalizer() {
    for (policy, label) in [("p", json!("p")), ("not a name", Value::Null)] {
        let fixture = Fixture::new(10);
        fixture.run("a");
        let manual = json!({ "metadata": { "finalizers": [] }, "spec": { "policyRef": { "name": policy } }, "status": null });
        edit(&fixture, &snapshot_path("a"), manual);
        fixture.reconcile_snapshot("a").await;
        let metadata = fixture.server.get(&snapshot_path("a")).unwrap()["metadata"].take();
        assert_eq!(metadata["finalizers"], json!([names::FINALIZER]));
        assert_eq!(metadata["labels"][names::CONFIG_LABEL], label);
    }
}

#[tokio::test]
async fn backup_runs_despite_ignore_identical_snapshots() {
    let files = json!({ "files": { "ignoreIdenticalSnapshots": true } });
    let fixture = Fixture::new(10);
    assert!(fixture.maybe_backup_job(files, json!({})).await.is_some());
}

#[tokio::test]
async fn restore_treats_a_persistent_cache_as_ephemeral() {
    let fixture = Fixture::new(10);
    edit(
        &fixture,
        &repository_path(),
        json!({ "spec": { "engine": "Kopia" } }),
    );
    fixture.restore_of(json!({ "mover": { "cache": { "mode": "Persistent" } } }));
    let job = fixture.writing_job().await;
    let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    assert!(
        volumes
            .iter()
            .any(|v| v["name"] == "cache" && v["emptyDir"].is_object()),
        "{job}"
    );
}

#[tokio::test]
async fn ca_bundle_of_a_cluster_repository_is_read_from_the_operators_namespace() {
    let fixture = projection_fixture();
    fixture.server.edit(SHARED, |r| {
        r["spec"]["backend"] = json!({ "s3": {
            "bucket": "b", "auth": { "secretRef": { "name": "keys" } },
            "tls": { "caBundleRef": { "configMapName": "ca" } },
        } });
    });
    let keys = json!({ "AWS_ACCESS_KEY_ID": "YQ==", "AWS_SECRET_ACCESS_KEY": "Yg==" });
    let put = |plural: &str, name: &str, data: Value| {
        let path = format!("/api/v1/namespaces/holdfast-system/{plural}/{name}");
        fixture
            .server
            .put(&path, json!({ "metadata": { "name": name }, "data": data }));
    };
    put("secrets", "keys", keys);
    fixture.projecting("a");
    fixture.runs("a").await;
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(&snapshot, "Ready", "MissingCaBundle", "holdfast-system/ca");
    put("configmaps", "ca", json!({ "ca.crt": "PEM" }));
    fixture.runs("a").await;
    let pod = fixture.job_of("a").expect("a backup Job")["spec"]["template"].take();
    assert_eq!(pod["metadata"]["annotations"][names::CA_BUNDLE], "PEM");
    let volumes = pod["spec"]["volumes"].to_string();
    assert!(
        volumes.contains(names::CA_BUNDLE) && !volumes.contains("configMap"),
        "{volumes}"
    );
}

#[tokio::test]
async fn ignored_foreign_snapshots_get_no_objects_and_no_warning() {
    for (mode, expected) in [("Ignore", 1), ("Fallback", 2)] {
        let fixture = shared(10);
        let spec = json!({
            "identityDefaults": { "cluster": "east" },
            "catalog": { "foreignSnapshots": mode, "fallbackNamespace": "backup" },
        });
        edit(&fixture, SHARED, json!({ "spec": spec }));
        let listing = ["east", "west"].map(|cluster| {
            let mut listed = crate::catalog::reappeared::listed(cluster);
            (listed.source.hostname, listed.cluster) = (format!("backup.{cluster}"), None);
            listed
        });
        let view =
            RepositoryView::cluster(serde_json::from_value(fixture.server.get(SHARED).unwrap()).unwrap());
        let started = Timestamp::now() + SignedDuration::from_secs(1);
        apply_listing(&fixture.ctx, &view, started, &ScanRequest::default(), &listing)
            .await
            .unwrap();
        assert_eq!(fixture.children().len(), expected, "{mode}");
        assert!(
            fixture
                .events_with_reason("DiscoveredSnapshotUnplaced")
                .is_empty()
        );
    }
}

#[tokio::test]
async fn policy_gauges_add_up_sizes_and_report_the_worst_target() {
    let fixture = two_by_two();
    for (pvc, failures) in [("data", 0), ("logs", 2)] {
        backups(&fixture, "nas", pvc, 1 + failures);
        for n in 0..=failures {
            let start = Timestamp::now() - SignedDuration::from_mins(10 - n);
            let status = json!({
                "phase": if n == 0 { "Succeeded" } else { "Failed" },
                "timing": { "startTime": start, "durationSeconds": 7 }, "stats": { "sizeBytes": 100 },
            });
            edit(
                &fixture,
                &snapshot_path(&format!("nas-{pvc}-{n}")),
                json!({ "status": status }),
            );
        }
    }
    fixture.retention().await;
    for (name, value) in [
        ("snapshot_consecutive_failures", 2),
        ("snapshot_gated", 1),
        ("snapshot_size_bytes", 200),
        ("policy_last_backup_duration_seconds", 7),
    ] {
        assert_exported(
            &fixture,
            &format!(r#"kopiur_{name}{{namespace="backup",name="p",policy="p"}} {value}"#),
        );
    }
    fixture.server.remove(&policy_path());
    fixture.retention().await;
    assert!(!fixture.ctx.metrics.runtime.text().contains(r#"policy="p""#));
}

#[tokio::test]
async fn phases_and_repository_size_are_exported_while_the_objects_exist() {
    let fixture = Fixture::new(10);
    let back = snapshot_path("back").replace("/snapshots/", "/restores/");
    fixture.restore_of(json!({}));
    edit(&fixture, &back, json!({ "status": { "phase": "Failed" } }));
    edit(
        &fixture,
        &repository_path(),
        json!({ "status": { "storageStats": { "totalSizeBytes": 5 } } }),
    );
    let nas = RepositoryKey::Repository {
        namespace: "backup".to_owned(),
        name: "nas".to_owned(),
    };
    let key = ObjectKey::new("backup", "back");
    repository::reconcile(&fixture.ctx, &nas).await.unwrap();
    reconcile_restore(&fixture.ctx, &key).await.unwrap();
    for series in [
        r#"kopiur_resource_phase{kind="Restore",namespace="backup",name="back",phase="Failed"} 1"#,
        r#"kopiur_resource_phase{kind="Repository",namespace="backup",name="nas",phase="Ready"} 1"#,
        r#"kopiur_repo_size_bytes{namespace="backup",name="nas"} 5"#,
    ] {
        assert_exported(&fixture, series);
    }
    fixture.server.remove(&back);
    fixture.server.remove(&repository_path());
    repository::reconcile(&fixture.ctx, &nas).await.unwrap();
    reconcile_restore(&fixture.ctx, &key).await.unwrap();
    let text = fixture.ctx.metrics.runtime.text();
    assert!(
        !text.contains("kopiur_resource_phase{") && !text.contains("kopiur_repo_size_bytes{"),
        "{text}"
    );
}
