//! Tests which snapshot username and hostname a policy keeps after a migration from Kopiur, a repository
//! outage or a conflict with another policy.

use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, repository_path, settle, snapshot_path};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::retention;
use serde_json::{Value, json};

const ALLOW: &str = "kopiur.home-operations.com/allow-identity-change";

fn policy_in(namespace: &str, name: &str) -> String {
    snapshot_path(name)
        .replace("/snapshots/", "/snapshotpolicies/")
        .replace("/namespaces/backup/", &format!("/namespaces/{namespace}/"))
}

impl Fixture {
    async fn reconcile_policy_in(&self, namespace: &str, name: &str) -> Value {
        let key = ObjectKey::new(namespace, name);
        settle(self, async || {
            retention::reconcile(&self.ctx, &key).await.expect("reconcile")
        })
        .await;
        self.server.get(&policy_in(namespace, name)).unwrap()
    }

    /// Copies policy `p` to this namespace and name.
    fn copy_policy(&self, namespace: &str, name: &str, spec: Value) {
        let mut other = self.server.get(&policy_in("backup", "p")).unwrap();
        other["metadata"] = json!({
            "name": name, "namespace": namespace, "uid": format!("{namespace}-{name}"), "generation": 1,
        });
        other.as_object_mut().unwrap().remove("status");
        for (field, value) in spec.as_object().unwrap() {
            other["spec"][field] = value.clone();
        }
        self.server.put(&policy_in(namespace, name), other);
    }

    /// Creates a Succeeded Snapshot of `p`. Kopiur does not record `unique_id`.
    fn completed_snapshot(&self, name: &str, identity: (&str, &str), unique_id: Option<&str>, pin: Value) {
        let p = self.server.get(&policy_in("backup", "p")).unwrap();
        self.run(name);
        self.server.put(&policy_in("backup", "p"), p);
        let (username, hostname) = identity;
        self.server.edit(&snapshot_path(name), |s| {
            s["status"] = json!({
                "phase": "Succeeded", "origin": "scheduled",
                "snapshot": { "kopiaSnapshotID": name, "identity": {
                    "username": username, "hostname": hostname, "sourcePath": "/pvc/data",
                } },
                "timing": { "startTime": "2026-01-01T00:00:00Z", "endTime": "2026-01-01T00:01:00Z" },
                "resolved": { "repository": pin },
            });
            if let Some(unique_id) = unique_id {
                s["status"]["resolved"]["uniqueId"] = json!(unique_id);
            }
        });
    }
}

fn nas() -> Value {
    json!({ "kind": "Repository", "name": "nas", "namespace": "backup" })
}

#[tokio::test]
async fn identity_recorded_by_kopiur_is_kept() {
    for fails in [false, true] {
        let fixture = Fixture::new(10);
        fixture.run("old");
        fixture.completed_snapshot("old", ("ops-db", "backup"), None, nas());
        fixture.server.edit(&policy_in("backup", "p"), |p| {
            p["status"] =
                json!({ "resolved": { "identity": { "username": "ops-db", "hostname": "backup" } } });
        });
        // The specs now resolve to another identity, or fail.
        let expression = if fails { "labels.owner" } else { "'other'" };
        fixture.server.edit(&repository_path(), |r| {
            r["spec"]["identityDefaults"] = json!({ "usernameExpr": expression });
        });
        let p = fixture.reconcile_policy_in("backup", "p").await;
        assert_eq!(fixture.condition(&p, "Ready").0, "True", "{p}");
        assert_eq!(fixture.condition(&p, "IdentityChangeHeld").0, "True");
        let resolved = &p["status"]["resolved"];
        assert_eq!(resolved["identity"]["username"], "ops-db");
        assert_eq!(resolved["uniqueId"], "id", "known from now on");
    }
    // Snapshots of another repository object do not fix the identity.
    let fixture = Fixture::new(10);
    fixture.run("old");
    let elsewhere = json!({ "kind": "Repository", "name": "before", "namespace": "backup" });
    fixture.completed_snapshot("old", ("ops-db", "backup"), None, elsewhere);
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(p["status"]["resolved"]["identity"]["username"], "p");
}

#[tokio::test]
async fn status_identity_wins_among_several() {
    let fixture = Fixture::new(10);
    fixture.run("old");
    fixture.completed_snapshot("old", ("ops-db", "backup"), None, nas());
    fixture.completed_snapshot("young", ("p", "backup"), None, nas());
    fixture.server.edit(&snapshot_path("young"), |s| {
        s["status"]["timing"]["startTime"] = json!("2026-01-02T00:00:00Z");
    });
    fixture.server.edit(&policy_in("backup", "p"), |p| {
        p["status"] = json!({ "resolved": { "identity": { "username": "ops-db", "hostname": "backup" } } });
    });
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(p["status"]["resolved"]["identity"]["username"], "ops-db");
}

#[tokio::test]
async fn identity_survives_repository_disconnect() {
    let fixture = Fixture::new(10);
    fixture.run("old");
    fixture.completed_snapshot("old", ("first", "backup"), Some("id"), nas());
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(fixture.condition(&p, "IdentityChangeHeld").0, "True");
    let before = p["status"]["resolved"].clone();
    assert_eq!(before["identity"]["username"], "first");
    let nas = fixture.server.get(&repository_path()).unwrap();
    fixture.server.edit(&repository_path(), |r| {
        r["status"].as_object_mut().unwrap().remove("uniqueID");
        r["status"].as_object_mut().unwrap().remove("uniqueId");
    });
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(p["status"]["resolved"], before);
    assert_eq!(fixture.condition(&p, "IdentityChangeHeld").0, "True");
    fixture.server.put(&repository_path(), nas);
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(p["status"]["resolved"], before);
}

#[tokio::test]
async fn old_repository_approval_does_not_apply_to_new_policy() {
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |r| {
        r["metadata"]["annotations"][ALLOW] = json!("a year ago");
    });
    fixture.run("old");
    let p = fixture.reconcile_policy_in("backup", "p").await;
    let resolved = &p["status"]["resolved"];
    assert_eq!(resolved["lastRepositoryApproval"], "a year ago");
    fixture.completed_snapshot("old", ("p", "backup"), Some("id"), nas());
    fixture.server.edit(&policy_in("backup", "p"), |p| {
        p["spec"]["identity"] = json!({ "username": "other" });
    });
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(fixture.condition(&p, "IdentityChangeHeld").0, "True");
    fixture.server.edit(&repository_path(), |r| {
        r["metadata"]["annotations"][ALLOW] = json!("now");
    });
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(p["status"]["resolved"]["identity"]["username"], "other");
}

/// A bucket with the ClusterRepository `shared` and a Repository of the namespace `backup` over it.
fn shared_bucket() -> Fixture {
    let fixture = shared(10);
    let mut namespaced = fixture.server.get(SHARED).unwrap();
    namespaced["kind"] = json!("Repository");
    namespaced["metadata"] =
        json!({ "name": "nas", "namespace": "backup", "uid": "nas-uid", "annotations": {} });
    namespaced["spec"]
        .as_object_mut()
        .unwrap()
        .remove("allowedNamespaces");
    namespaced["spec"]["encryption"]["passwordSecretRef"]
        .as_object_mut()
        .unwrap()
        .remove("namespace");
    fixture.server.put(&repository_path(), namespaced);
    fixture.server.put(
        "/api/v1/namespaces/bank",
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "bank" } }),
    );
    fixture.run("a");
    fixture.server.remove(&snapshot_path("a"));
    fixture
}

#[tokio::test]
async fn shared_bucket_rejects_hostname_of_other_namespace() {
    let fixture = shared_bucket();
    fixture.server.edit(&policy_in("backup", "p"), |p| {
        p["spec"]["identity"] = json!({ "username": "db", "hostname": "bank" });
    });
    let p = fixture.reconcile_policy_in("backup", "p").await;
    let (_, reason, message) = fixture.condition(&p, "Stalled");
    assert_eq!(reason, "IdentityInvalid", "{message}");
    assert!(p["status"]["resolved"].is_null());
    // Any hostname is allowed once the bucket is not shared.
    fixture.server.remove(SHARED);
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(p["status"]["resolved"]["identity"]["hostname"], "bank");
}

#[tokio::test]
async fn owning_namespace_wins_over_earlier_use_of_hostname() {
    let fixture = shared_bucket();
    fixture.server.edit(&policy_in("backup", "p"), |p| {
        p["spec"]["identity"] = json!({ "username": "db", "hostname": "bank" });
    });
    fixture.completed_snapshot("old", ("db", "bank"), Some("id"), nas());
    fixture.server.edit(&policy_in("backup", "p"), |p| {
        p["status"] = json!({ "resolved": {
            "identity": { "username": "db", "hostname": "bank" }, "uniqueId": "id", "sourcePath": "/pvc/data",
        } });
    });
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(
        fixture.condition(&p, "Ready").0,
        "True",
        "the policy still works: {p}"
    );
    fixture.copy_policy(
        "bank",
        "db",
        json!({ "repository": { "kind": "ClusterRepository", "name": "shared" }, "identity": { "username": "db" } }),
    );
    let db = fixture.reconcile_policy_in("bank", "db").await;
    assert_eq!(fixture.condition(&db, "Ready").0, "True", "{db}");
    assert_eq!(db["status"]["resolved"]["identity"]["hostname"], "bank");
    // With both policies present, the hostname's namespace wins.
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(fixture.condition(&p, "Stalled").1, "IdentityConflict");
}

#[tokio::test]
async fn policy_with_snapshots_owns_identity() {
    let fixture = Fixture::new(10);
    fixture.run("old");
    fixture.completed_snapshot("old", ("p", "backup"), Some("id"), nas());
    // The newer policy has the identity in its status; the older one has only snapshots.
    fixture.copy_policy("backup", "q", json!({ "identity": { "username": "p" } }));
    fixture.server.edit(&policy_in("backup", "q"), |q| {
        q["metadata"]["creationTimestamp"] = json!("2999-01-01T00:00:00Z");
        q["status"] = json!({ "resolved": {
            "identity": { "username": "p", "hostname": "backup" }, "uniqueId": "id", "sourcePath": "/pvc/data",
        } });
    });
    let p = fixture.reconcile_policy_in("backup", "p").await;
    assert_eq!(fixture.condition(&p, "Ready").0, "True", "{p}");
    let q = fixture.reconcile_policy_in("backup", "q").await;
    assert_eq!(fixture.condition(&q, "Stalled").1, "IdentityConflict");
}
