//! Tests for which identities a Restore may read from a ClusterRepository.

use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, JOBS, settle, snapshot_path};
use holdfast_api::names::API_VERSION;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::reconcile_restore;
use serde_json::{Value, json};

fn policy_path() -> String {
    snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/")
}

fn restore_path() -> String {
    snapshot_path("back").replace("/snapshots/", "/restores/")
}

impl Fixture {
    /// Records a scan of each repository, for which a Restore with `fromPolicy` would wait.
    pub fn mark_scanned(&self) {
        for plural in ["namespaces/backup/repositories", "clusterrepositories"] {
            for (path, _) in self.server.under(&format!("/apis/{API_VERSION}/{plural}")) {
                self.server.edit(&path, |r| {
                    r["status"]["catalog"]["lastRefreshAt"] = json!(self.ctx.clock.now());
                });
            }
        }
    }

    pub fn add_restore(&self, repository: Value, source: Value) {
        self.mark_scanned();
        let mut spec = json!({ "source": source, "target": { "pvcRef": { "name": "data" } } });
        if !repository.is_null() {
            spec["repository"] = repository;
        }
        self.server.put(
            &restore_path(),
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Restore",
                "metadata": { "name": "back", "namespace": "backup", "uid": "r-uid", "generation": 1 },
                "spec": spec,
            }),
        );
    }

    /// Reconciles the Restore. Returns the reason and message of `Ready`, and whether a Job was created.
    pub async fn resolve_restore(&self) -> (String, String, bool) {
        let key = ObjectKey::new("backup", "back");
        settle(self, async || {
            reconcile_restore(&self.ctx, &key).await.expect("reconcile")
        })
        .await;
        let back = self.server.get(&restore_path()).unwrap();
        let (_, reason, message) = self.condition(&back, "Ready");
        (reason, message, !self.server.under(JOBS).is_empty())
    }
}

fn vault() -> Value {
    json!({ "kind": "ClusterRepository", "name": "shared" })
}

/// Returns a fixture for cluster `lab`, with a ClusterRepository that other clusters also use.
fn lab() -> Fixture {
    let fixture = shared(10);
    fixture.server.edit(SHARED, |r| {
        r["spec"]["identityDefaults"] = json!({ "cluster": "lab" })
    });
    fixture.run("a");
    fixture.server.remove(&snapshot_path("a"));
    fixture
}

#[tokio::test]
async fn policy_for_other_repository_cannot_grant_foreign_identity() {
    // A policy can use any identity if its repository is missing or belongs to the tenant.
    for repository in [json!({ "name": "nothing" }), json!({ "name": "nas" })] {
        let fixture = lab();
        fixture.server.edit(&policy_path(), |p| {
            p["spec"]["repository"] = repository.clone();
            p["spec"]["identity"] = json!({ "username": "db", "hostname": "backup.prod" });
        });
        fixture.add_restore(vault(), json!({ "fromPolicy": { "name": "p" } }));
        let (reason, message, has_job) = fixture.resolve_restore().await;
        assert_eq!(reason, "IdentityNotAllowed", "{message}");
        assert!(!has_job, "{repository}");
        // An already resolved identity is checked again before the restore starts.
        fixture.add_restore(vault(), json!({ "fromPolicy": { "name": "p" } }));
        fixture.server.edit(&restore_path(), |r| {
            r["status"] = json!({ "phase": "Restoring", "observedGeneration": 1, "resolved": {
                "resolution": "Snapshot", "kopiaSnapshotID": "k", "repository": vault(), "uniqueId": "id",
                "identity": { "username": "db", "hostname": "backup.prod", "sourcePath": "/pvc/data" },
                "pinnedAt": "2026-01-01T00:00:00Z",
            } });
        });
        let (reason, message, has_job) = fixture.resolve_restore().await;
        assert_eq!(reason, "IdentityNotAllowed", "{message}");
        assert!(!has_job, "{repository}");
        // The tenant's identity in this cluster is allowed.
        fixture.server.edit(&policy_path(), |p| {
            p["spec"]["identity"] = json!({ "username": "db", "hostname": "backup.lab" });
        });
        fixture.add_restore(vault(), json!({ "fromPolicy": { "name": "p" } }));
        let (reason, message, has_job) = fixture.resolve_restore().await;
        assert!(has_job, "{repository}: {reason}: {message}");
    }
}

/// Starts a browse session, and returns the reason of `Ready` and whether a Job was created.
async fn browse(fixture: &Fixture, repository: Value, source: Value) -> (String, bool) {
    fixture.add_restore(repository, source);
    fixture.server.edit(&restore_path(), |r| {
        r["spec"]["target"] = json!({ "browse": { "tokenHash": "0".repeat(64) } })
    });
    fixture
        .server
        .set_created(&restore_path(), fixture.ctx.clock.now());
    let (reason, _, has_job) = fixture.resolve_restore().await;
    (reason, has_job)
}

#[tokio::test]
async fn browse_session_passes_the_checks_of_a_restore() {
    let foreign = json!({ "identity": { "username": "db", "hostname": "bank.lab" } });
    let other_namespace = json!({ "fromPolicy": { "name": "p", "namespace": "bank" } });
    for (source, expected) in [(foreign, "IdentityNotAllowed"), (other_namespace, "InvalidSpec")] {
        assert_eq!(
            browse(&lab(), vault(), source).await,
            (expected.to_owned(), false)
        );
    }
}

#[tokio::test]
async fn browse_session_has_one_job_and_is_deleted_when_it_ends() {
    for cause in ["idle", "old", "revoked", "failed"] {
        let fixture = lab();
        let by_identity = json!({ "identity": { "username": "p", "hostname": "backup.lab" } });
        assert_eq!(
            browse(&fixture, vault(), by_identity).await,
            ("Running".to_owned(), true)
        );
        let (path, job) = fixture.only_job();
        let work = crate::jobs::pod_fields::work(&job);
        assert_eq!(
            work["operation"]["browse"]["session"]["tokenHash"],
            "0".repeat(64),
            "{work}"
        );
        assert_eq!(job["spec"]["activeDeadlineSeconds"], 3600);
        let hour_ago = fixture.ctx.clock.now() - jiff::SignedDuration::from_hours(1);
        match cause {
            "idle" => fixture.end(&path, r#"{"version":1,"result":"none"}"#, true),
            "old" => fixture.server.set_created(&restore_path(), hour_ago),
            "revoked" => fixture.server.edit(SHARED, |r| {
                r["spec"]["allowedNamespaces"] = json!({ "list": ["bank"] })
            }),
            _ => {
                fixture.end(&path, "", false);
                assert_eq!(fixture.resolve_restore().await.0, "OperationFailed");
                fixture.server.set_created(&restore_path(), hour_ago);
            }
        }
        reconcile_restore(&fixture.ctx, &ObjectKey::new("backup", "back"))
            .await
            .unwrap();
        assert_eq!(fixture.server.get(&restore_path()), None, "{cause}");
    }
}

#[tokio::test]
async fn missing_repository_does_not_fail_restore_permanently() {
    for source in [
        json!({ "identity": { "username": "p", "hostname": "backup.lab" } }),
        json!({ "fromPolicy": { "name": "p" } }),
    ] {
        let fixture = lab();
        fixture.server.edit(&policy_path(), |p| {
            p["spec"]["repository"] = vault();
            p["spec"]["identity"] = json!({ "hostname": "backup.lab" });
        });
        let late = fixture.server.get(SHARED).unwrap();
        fixture.server.remove(SHARED);
        fixture.add_restore(vault(), source);
        let (reason, message, has_job) = fixture.resolve_restore().await;
        assert_eq!(reason, "RepositoryNotFound", "{message}");
        assert!(!has_job);
        fixture.server.put(SHARED, late);
        fixture.mark_scanned();
        let (reason, message, has_job) = fixture.resolve_restore().await;
        assert!(has_job, "{reason}: {message}");
    }
}

#[tokio::test]
async fn own_identity_is_restored_from_another_cluster_without_annotation() {
    use holdfast_protocol::outcome::{OperationResult, Outcome};
    use holdfast_protocol::restore::{Lookup, ResolvedSnapshot, RestoreResult};
    let fixture = lab();
    fixture.add_restore(
        vault(),
        json!({ "identity": { "username": "p", "hostname": "backup.lab" } }),
    );
    fixture.resolve_restore().await;
    let source = json!({ "username": "p", "hostname": "backup.lab", "path": "/pvc/data" });
    let found = ResolvedSnapshot {
        backup_user: None,
        application_user: None,
        volume: None,
        application_access: None,
        omitted: None,
        changed_database: None,
        owners: Vec::new(),
        provenance: None,
        earlier_data_time: None,
        snapshot_id: "s".into(),
        source: serde_json::from_value(source).unwrap(),
        start_time: jiff::Timestamp::UNIX_EPOCH,
        data_time: None,
        size_bytes: None,
    };
    let outcome = Outcome {
        version: holdfast_protocol::VERSION,
        unique_id: None,
        error: None,
        result: OperationResult::Restore(RestoreResult::Resolved(Lookup {
            found: Some(found.into()),
            of_identity: 1,
            oldest: None,
            paths: Vec::new(),
            others: Vec::new(),
            passed_over: None,
        })),
    };
    fixture.end(&format!("{JOBS}/back-restore-find"), &outcome.encode(), true);
    assert_eq!(fixture.resolve_restore().await.0, "Running");
}

#[tokio::test]
async fn username_determines_the_namespace_under_a_constant_hostname() {
    let of = |user: &str| json!({ "identity": { "username": user, "hostname": "main" } });
    for (source, allowed) in [
        (json!({ "fromPolicy": { "name": "p" } }), true),
        (of("backup-db"), true),
        (of("bank-db"), false),
    ] {
        let fixture = lab();
        fixture.server.edit(SHARED, |r| {
            r["spec"]["identityDefaults"] =
                json!({ "hostnameExpr": "'main'", "usernameExpr": "namespace + '-' + policyName" });
        });
        fixture
            .server
            .edit(&policy_path(), |p| p["spec"]["repository"] = vault());
        fixture.add_restore(vault(), source);
        let (reason, message, has_job) = fixture.resolve_restore().await;
        assert_eq!(has_job, allowed, "{reason}: {message}");
    }
}

#[tokio::test]
async fn other_namespaces_backup_is_restored_only_while_that_namespace_consents() {
    const SOURCE: &str = "/api/v1/namespaces/prod";
    let consent = |fixture: &Fixture, to: &str| {
        let annotations = json!({ holdfast_api::names::ALLOW_RESTORES_TO: to });
        fixture.server.put(
            SOURCE,
            json!({ "metadata": { "name": "prod", "annotations": annotations } }),
        );
    };
    for (repository, expected) in [
        (vault(), "Running"),
        (json!({ "name": "nas" }), "RepositoryNotFound"),
    ] {
        let fixture = lab();
        let mut policy = fixture.server.get(&policy_path()).unwrap();
        policy["metadata"] = json!({ "name": "p", "namespace": "prod", "uid": "prod-p" });
        policy["spec"]["repository"] = repository;
        fixture
            .server
            .put(&policy_path().replace("/backup/", "/prod/"), policy);
        fixture.server.edit(SHARED, |r| {
            r["spec"]["allowedNamespaces"] = json!({ "all": true })
        });
        consent(&fixture, "backup-2");
        fixture.add_restore(
            Value::Null,
            json!({ "fromPolicy": { "name": "p", "namespace": "prod" } }),
        );
        let (reason, message, has_job) = fixture.resolve_restore().await;
        assert_eq!((reason.as_str(), has_job), ("RestoreNotAllowed", false));
        assert!(message.contains("Delete this Restore"), "{message}");

        consent(&fixture, "test, backup");
        let (reason, message, has_job) = fixture.resolve_restore().await;
        assert_eq!(reason, expected, "{message}");
        if !has_job {
            continue;
        }
        let (path, job) = fixture.only_job();
        let hostname = &crate::jobs::pod_fields::work(&job)["operation"]["resolve"]["wanted"]["hostname"];
        assert_eq!(hostname, "prod.lab");
        let result = json!({ "version": 1, "result": { "restore": { "resolved": { "of_identity": 1, "found": {
            "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z",
            "source": { "username": "p", "hostname": hostname, "path": "/pvc/data" },
        } } } } });
        fixture.end(&path, &result.to_string(), true);
        reconcile_restore(&fixture.ctx, &ObjectKey::new("backup", "back"))
            .await
            .unwrap();
        consent(&fixture, "");
        assert_eq!(fixture.resolve_restore().await.0, "RestoreNotAllowed");
        consent(&fixture, "backup");
        let (_, message, _) = fixture.resolve_restore().await;
        assert_eq!(fixture.server.under(JOBS).len(), 2, "{message}");
    }
}

#[tokio::test]
async fn repository_beside_a_snapshot_ref_must_agree() {
    for (repository, phase) in [("nas", "Resolving"), ("other", "Failed")] {
        let fixture = Fixture::new(10);
        fixture.backup_job(json!({}), json!({})).await;
        fixture.complete_backup("a").await;
        fixture.restore_of(json!({ "repository": { "name": repository } }));
        let path = crate::jobs::pod_fields::restore_path();
        fixture.server.edit(&path, |r| {
            r["spec"]["source"] = json!({ "snapshotRef": { "name": "a" } })
        });
        fixture.reconcile_restore().await;
        let status = fixture.server.get(&path).unwrap()["status"].take();
        assert_eq!(status["phase"], phase, "{status}");
    }
}
