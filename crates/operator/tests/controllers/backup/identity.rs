//! Tests the username and hostname under which backups are stored, and the effect of changing them.

use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use crate::fixture::{job_spec, settle};
use axum::http::Method;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::{reconcile_restore, reconcile_snapshot};
use holdfast_operator::retention;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const ALLOW: &str = "kopiur.home-operations.com/allow-identity-change";

fn policy_path(name: &str) -> String {
    snapshot_path(name).replace("/snapshots/", "/snapshotpolicies/")
}

impl Fixture {
    async fn reconcile_policy(&self, name: &str) -> Value {
        let key = ObjectKey::new("backup", name);
        retention::reconcile(&self.ctx, &key).await.expect("reconcile");
        // The first reconcile may only add the finalizer.
        retention::reconcile(&self.ctx, &key).await.expect("reconcile");
        self.server.get(&policy_path(name)).unwrap()
    }

    /// Starts the backup and returns the username and hostname in its job spec.
    async fn begun(&self, name: &str) -> (String, String) {
        let key = ObjectKey::new("backup", name);
        settle(self, async || {
            reconcile_snapshot(&self.ctx, &key).await.expect("reconcile")
        })
        .await;
        let job = self.server.get(&format!("{JOBS}/{name}")).expect("a Job");
        let source = &job_spec(&job)["operation"]["backup"]["items"][0]["source"];
        let text = |field: &str| source[field].as_str().unwrap().to_owned();
        (text("username"), text("hostname"))
    }

    async fn ended(&self, name: &str) -> Value {
        let uid = self.server.get(&snapshot_path(name)).unwrap()["metadata"]["uid"].clone();
        let message = json!({
            "version": 1, "uniqueId": "id",
            "result": { "backedUp": { "taken": 1, "first": {
                "uid": uid, "snapshotId": format!("id-{name}"),
                "startTime": "2026-01-01T00:00:00Z", "endTime": "2026-01-01T00:01:00Z",
                "sizeBytes": 1, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0,
            } } },
        });
        self.end(&format!("{JOBS}/{name}"), &message.to_string(), true);
        self.reconcile_snapshot(name).await;
        self.server.get(&snapshot_path(name)).unwrap()
    }

    /// Creates another Snapshot without resetting the policy.
    fn runs_again(&self, name: &str) {
        let policy = self.server.get(&policy_path("p")).unwrap();
        self.run(name);
        self.server.put(&policy_path("p"), policy);
    }

    fn defaults(&self, defaults: Value) {
        self.server
            .edit(&repository_path(), |r| r["spec"]["identityDefaults"] = defaults);
    }
}

fn user_host(username: &str, hostname: &str) -> (String, String) {
    (username.to_owned(), hostname.to_owned())
}

#[tokio::test]
async fn recorded_identity_survives_edits_and_is_used_for_deletion() {
    let fixture = Fixture::new(10);
    fixture.defaults(json!({ "usernameExpr": "namespace + '-' + policyName", "cluster": "lab" }));
    fixture.run("a");
    assert_eq!(fixture.begun("a").await, user_host("backup-p", "backup.lab"));
    let running = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(running["status"]["resolved"]["identity"]["username"], "backup-p");

    // An edit during the backup does not affect the recorded identity.
    fixture.defaults(Value::Null);
    let done = fixture.ended("a").await;
    assert_eq!(
        done["status"]["snapshot"]["identity"],
        json!({ "username": "backup-p", "hostname": "backup.lab", "sourcePath": "/pvc/data" })
    );
    assert!(
        done["status"]["resolved"]["identity"].is_null(),
        "the identity is not duplicated"
    );

    // The policy keeps the existing identity and reports that once.
    let p = fixture.reconcile_policy("p").await;
    let (status, reason, message) = fixture.condition(&p, "IdentityChangeHeld");
    assert_eq!((status.as_str(), reason.as_str()), ("True", "IdentityChangeHeld"));
    assert!(
        message.contains("p@backup") && message.contains(ALLOW),
        "{message}"
    );
    assert_eq!(p["status"]["resolved"]["identity"]["hostname"], "backup.lab");
    assert_eq!(fixture.condition(&p, "Ready").0, "True");
    fixture.reconcile_policy("p").await;
    let events = fixture.server.writes(&Method::POST, "/events");
    let events = events.iter().filter(|e| e.body["reason"] == "IdentityChangeHeld");
    assert_eq!(events.count(), 1);
    fixture.runs_again("b");
    assert_eq!(fixture.begun("b").await, user_host("backup-p", "backup.lab"));
    fixture.ended("b").await;

    // Each annotation value approves one change.
    let allow = |value: &'static str| {
        fixture.server.edit(&policy_path("p"), |p| {
            p["metadata"]["annotations"] = json!({ ALLOW: value })
        });
    };
    allow("yes");
    let p = fixture.reconcile_policy("p").await;
    assert_eq!(fixture.condition(&p, "IdentityChangeHeld").0, "False");
    assert_eq!(
        p["status"]["resolved"]["identity"],
        json!({ "username": "p", "hostname": "backup" })
    );
    assert_eq!(p["status"]["resolved"]["lastPolicyApproval"], "yes");
    fixture.server.edit(&policy_path("p"), |p| {
        p["spec"]["identity"] = json!({ "username": "other" });
    });
    let p = fixture.reconcile_policy("p").await;
    assert_eq!(
        fixture.condition(&p, "IdentityChangeHeld").0,
        "True",
        "the same value allows no second one"
    );
    allow("yes, again");
    let p = fixture.reconcile_policy("p").await;
    assert_eq!(p["status"]["resolved"]["identity"]["username"], "other");

    // The old snapshot is deleted under its recorded identity.
    let deleted = (Timestamp::now() - SignedDuration::from_secs(60)).strftime("%Y-%m-%dT%H:%M:%SZ");
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["deletionTimestamp"] = json!(deleted.to_string());
    });
    fixture.reconcile().await;
    let (_, job) = fixture.job().expect("a batch");
    let member = &job_spec(&job)["operation"]["deleteBatch"]["members"][0];
    assert_eq!(member["source"]["username"], "backup-p");
    assert_eq!(member["source"]["hostname"], "backup.lab");
}

#[tokio::test]
async fn failing_identity_expression_stalls_policy() {
    let fixture = Fixture::new(10);
    fixture.defaults(json!({ "usernameExpr": "labels.owner" }));
    fixture.run("a");
    let p = fixture.reconcile_policy("p").await;
    let (status, reason, message) = fixture.condition(&p, "Stalled");
    assert_eq!((status.as_str(), reason.as_str()), ("True", "IdentityInvalid"));
    assert!(
        message.starts_with("spec.identityDefaults.usernameExpr cannot be evaluated"),
        "{message}"
    );
    fixture.reconcile_snapshot("a").await;
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(fixture.condition(&a, "Ready").1, "IdentityInvalid");
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
    // With the label it runs.
    fixture.server.edit(&policy_path("p"), |p| {
        p["metadata"]["labels"] = json!({ "owner": "ops" });
    });
    assert_eq!(fixture.begun("a").await, user_host("ops", "backup"));
    let p = fixture.reconcile_policy("p").await;
    assert_eq!(fixture.condition(&p, "Ready").0, "True");
}

#[tokio::test]
async fn first_policy_owns_contested_identity() {
    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture.reconcile_policy("p").await;
    let mut second = fixture.server.get(&policy_path("p")).unwrap();
    second["metadata"] = json!({ "name": "q", "namespace": "backup", "uid": "q-uid", "generation": 1 });
    second["spec"]["identity"] = json!({ "username": "p" });
    second.as_object_mut().unwrap().remove("status");
    fixture.server.put(&policy_path("q"), second);
    let q = fixture.reconcile_policy("q").await;
    let (_, reason, message) = fixture.condition(&q, "Stalled");
    assert_eq!(reason, "IdentityConflict");
    assert!(message.contains("SnapshotPolicy backup/p"), "{message}");
    assert!(q["status"]["resolved"].is_null());
    fixture.runs_again("b");
    fixture.server.edit(&snapshot_path("b"), |s| {
        s["spec"]["policyRef"]["name"] = json!("q")
    });
    fixture.reconcile_snapshot("b").await;
    let b = fixture.server.get(&snapshot_path("b")).unwrap();
    assert_eq!(fixture.condition(&b, "Ready").1, "IdentityConflict");
    // The first policy still runs, and so does the second with another PVC.
    assert_eq!(fixture.begun("a").await, user_host("p", "backup"));
    fixture.server.edit(&policy_path("q"), |q| {
        q["spec"]["sources"] = json!([{ "pvc": { "name": "store" } }]);
    });
    assert_eq!(fixture.begun("b").await, user_host("p", "backup"));
}

#[tokio::test]
async fn cluster_repository_rejects_hostname_of_other_namespace() {
    let fixture = shared(10);
    fixture.run("a");
    fixture.server.edit(&policy_path("p"), |p| {
        p["spec"]["repository"] = json!({ "kind": "ClusterRepository", "name": "shared" });
        p["spec"]["identity"] = json!({ "hostname": "bank" });
    });
    fixture.reconcile_snapshot("a").await;
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    let (_, reason, message) = fixture.condition(&a, "Ready");
    assert_eq!(reason, "IdentityInvalid");
    assert!(
        message.contains("spec.identity.hostname resolves to bank"),
        "{message}"
    );
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
    fixture.server.edit(SHARED, |r| {
        r["spec"]["identityDefaults"] = json!({ "cluster": "lab" })
    });
    fixture
        .server
        .edit(&policy_path("p"), |p| p["spec"]["identity"] = Value::Null);
    assert_eq!(fixture.begun("a").await, user_host("p", "backup.lab"));
}

#[tokio::test]
async fn identity_is_not_kept_across_repositories_or_namespaces() {
    // Existing snapshots in the previous repository, or in the shared one with a foreign hostname.
    for (unique_id, kept) in [("before", "bank"), ("id", "bank"), ("id", "bank.lab")] {
        let fixture = shared(10);
        fixture.run("old");
        let identity = json!({ "username": "p", "hostname": kept, "sourcePath": "/pvc/data" });
        fixture.server.edit(&snapshot_path("old"), |s| {
            s["status"] = json!({
                "phase": "Succeeded", "origin": "manual",
                "snapshot": { "kopiaSnapshotID": "old", "identity": identity },
                "timing": { "startTime": "2026-01-01T00:00:00Z", "endTime": "2026-01-01T00:01:00Z" },
                "resolved": { "uniqueId": unique_id, "repository": { "name": "nas", "namespace": "backup" } },
            });
        });
        fixture.runs_again("a");
        fixture.server.edit(&policy_path("p"), |p| {
            p["spec"]["repository"] = json!({ "kind": "ClusterRepository", "name": "shared" });
            p["status"]["resolved"] = json!({
                "identity": { "username": "p", "hostname": kept },
                "uniqueId": unique_id, "sourcePath": "/pvc/data",
            });
        });
        assert_eq!(
            fixture.begun("a").await,
            user_host("p", "backup"),
            "{unique_id} {kept}"
        );
        let p = fixture.reconcile_policy("p").await;
        let resolved = &p["status"]["resolved"];
        assert_eq!(resolved["identity"]["hostname"], "backup");
        assert_eq!(
            (&resolved["uniqueId"], &resolved["sourcePath"]),
            (&json!("id"), &json!("/pvc/data"))
        );
    }
}

#[tokio::test]
async fn failing_expression_keeps_existing_identity() {
    let fixture = Fixture::new(10);
    fixture.run("a");
    assert_eq!(fixture.begun("a").await, user_host("p", "backup"));
    fixture.ended("a").await;
    fixture.defaults(json!({ "usernameExpr": "labels.owner" }));
    let p = fixture.reconcile_policy("p").await;
    assert_eq!(fixture.condition(&p, "Ready").0, "True");
    let (status, _, message) = fixture.condition(&p, "IdentityChangeHeld");
    assert_eq!(status, "True");
    assert!(
        message.contains("cannot be evaluated") && message.contains("p@backup"),
        "{message}"
    );
    fixture.runs_again("b");
    assert_eq!(fixture.begun("b").await, user_host("p", "backup"));
}

#[tokio::test]
async fn running_first_backup_fixes_identity() {
    let fixture = Fixture::new(10);
    fixture.run("a");
    assert_eq!(fixture.begun("a").await, user_host("p", "backup"));
    fixture.server.edit(&policy_path("p"), |p| {
        p["spec"]["identity"] = json!({ "username": "other" });
    });
    let p = fixture.reconcile_policy("p").await;
    assert_eq!(fixture.condition(&p, "IdentityChangeHeld").0, "True");
    assert_eq!(p["status"]["resolved"]["identity"]["username"], "p");
    fixture.runs_again("b");
    assert_eq!(fixture.begun("b").await, user_host("p", "backup"));
}

#[tokio::test]
async fn identity_ownership_includes_source_path() {
    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture.reconcile_policy("p").await;
    let mut second = fixture.server.get(&policy_path("p")).unwrap();
    second["metadata"] = json!({
        "name": "q", "namespace": "backup", "uid": "q-uid", "generation": 1,
        "creationTimestamp": "2999-01-01T00:00:00Z",
    });
    second["spec"]["identity"] = json!({ "username": "p" });
    second["spec"]["sources"] = json!([{ "pvc": { "name": "store" } }]);
    second.as_object_mut().unwrap().remove("status");
    fixture.server.put(&policy_path("q"), second);
    let q = fixture.reconcile_policy("q").await;
    assert_eq!(fixture.condition(&q, "Ready").0, "True");
    // The older policy is edited to use the newer policy's path, which the newer one keeps.
    fixture.server.edit(&policy_path("p"), |p| {
        p["spec"]["sources"] = json!([{ "pvc": { "name": "store" } }]);
    });
    let p = fixture.reconcile_policy("p").await;
    let (_, reason, message) = fixture.condition(&p, "Stalled");
    assert_eq!(reason, "IdentityConflict");
    assert!(message.contains("backup/q"), "{message}");
    let q = fixture.reconcile_policy("q").await;
    assert_eq!(fixture.condition(&q, "Ready").0, "True");
}

#[tokio::test]
async fn policy_and_repository_approvals_are_each_used_once() {
    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture.begun("a").await;
    fixture.ended("a").await;
    fixture.reconcile_policy("p").await;
    fixture.server.edit(&policy_path("p"), |p| {
        p["metadata"]["annotations"] = json!({ ALLOW: "one" })
    });
    fixture.server.edit(&repository_path(), |r| {
        r["metadata"]["annotations"][ALLOW] = json!("two")
    });
    for (name, held) in [("second", "False"), ("third", "True"), ("fourth", "True")] {
        fixture.server.edit(&policy_path("p"), |p| {
            p["spec"]["identity"] = json!({ "username": name });
        });
        let p = fixture.reconcile_policy("p").await;
        let list = p["status"]["conditions"].to_string();
        let is_held = if list.contains("IdentityChangeHeld") {
            fixture.condition(&p, "IdentityChangeHeld").0
        } else {
            "False".to_owned()
        };
        assert_eq!(is_held, held, "{name}");
        assert_eq!(p["status"]["resolved"]["identity"]["username"], "second");
    }
}

#[tokio::test]
async fn restore_works_after_cluster_suffix_is_removed() {
    let fixture = shared(10);
    fixture.run("a");
    fixture.server.edit(SHARED, |r| {
        r["spec"]["identityDefaults"] = json!({ "cluster": "lab" })
    });
    fixture.server.edit(&policy_path("p"), |p| {
        p["spec"]["repository"] = json!({ "kind": "ClusterRepository", "name": "shared" });
    });
    assert_eq!(fixture.begun("a").await, user_host("p", "backup.lab"));
    fixture.ended("a").await;
    fixture
        .server
        .edit(SHARED, |r| r["spec"]["identityDefaults"] = Value::Null);
    let restores = snapshot_path("back").replace("/snapshots/", "/restores/");
    fixture.mark_scanned();
    let typed = json!({ "identity": { "username": "p", "hostname": "backup.lab" } });
    for (source, typed) in [
        (json!({ "snapshotRef": { "name": "a" } }), false),
        (json!({ "fromPolicy": { "name": "p" } }), false),
        (typed, true),
    ] {
        let mut spec = json!({ "source": source, "target": { "pvcRef": { "name": "data" } } });
        if typed {
            spec["repository"] = json!({ "kind": "ClusterRepository", "name": "shared" });
        }
        fixture.server.put(
            &restores,
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Restore",
                "metadata": { "name": "back", "namespace": "backup", "uid": "r-uid", "generation": 1 },
                "spec": spec,
            }),
        );
        let key = ObjectKey::new("backup", "back");
        settle(&fixture, async || {
            reconcile_restore(&fixture.ctx, &key).await.expect("reconcile")
        })
        .await;
        let back = fixture.server.get(&restores).unwrap();
        let (_, reason, message) = fixture.condition(&back, "Ready");
        assert_eq!(reason == "IdentityNotAllowed", typed, "{reason}: {message}");
        if typed {
            assert!(message.contains("spec.identityDefaults.cluster"), "{message}");
            assert!(
                !message.contains("Create the Restore in that namespace"),
                "{message}"
            );
        } else {
            assert!(back["status"]["job"]["name"].is_string(), "{back}");
        }
        for (path, _) in fixture.server.under(JOBS) {
            fixture.server.remove(&path);
        }
    }
}
