//! Tests for credential projection, which copies a ClusterRepository's Secrets into the namespace of a mover
//! Job.

use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, JOBS, settle, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::{reconcile_restore, reconcile_snapshot};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

pub const SECRETS: &str = "/api/v1/namespaces/backup/secrets";
pub const SOURCE: &str = "/api/v1/namespaces/holdfast-system/secrets/key";

pub fn policy_path() -> String {
    snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/")
}

/// Returns a fixture in which ClusterRepository `shared` allows projection and namespace `backup` has no
/// Secrets.
pub fn projection_fixture() -> Fixture {
    let mut fixture = shared(10);
    fixture.ctx.settings.credential_projection = true;
    fixture.server.remove(&format!("{SECRETS}/key"));
    fixture.server.edit(SHARED, |r| {
        r["metadata"]["uid"] = json!("shared-uid");
        r["spec"]["credentialProjection"] = json!({ "allowed": true });
    });
    fixture
}

impl Fixture {
    /// Creates a pending Snapshot whose policy enables projection.
    pub fn projecting(&self, name: &str) {
        self.run(name);
        self.server.edit(&policy_path(), |p| {
            p["spec"]["repository"] = json!({ "kind": "ClusterRepository", "name": "shared" });
            p["spec"]["credentialProjection"] = json!({ "enabled": true });
        });
    }

    /// Returns all Secrets in namespace `backup`.
    pub fn projected_secrets(&self) -> Vec<Value> {
        self.server.under(SECRETS).into_iter().map(|(_, s)| s).collect()
    }

    pub async fn runs(&self, name: &str) {
        let key = ObjectKey::new("backup", name);
        settle(self, async || {
            reconcile_snapshot(&self.ctx, &key).await.expect("reconcile")
        })
        .await;
    }

    pub fn job_of(&self, name: &str) -> Option<Value> {
        self.server.get(&format!("{JOBS}/{name}"))
    }

    pub async fn complete_backup(&self, name: &str) {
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
    }

    pub fn credentials_condition(&self, name: &str) -> (String, String, String) {
        let snapshot = self.server.get(&snapshot_path(name)).unwrap();
        self.condition(&snapshot, "CredentialsAvailable")
    }
}

#[tokio::test]
async fn projected_secret_has_only_required_keys_and_lives_as_long_as_job() {
    let fixture = projection_fixture();
    fixture
        .server
        .edit(SOURCE, |s| s["data"]["OTHER"] = json!("c2VjcmV0"));
    fixture.projecting("a");
    // Stop at the reconcile that creates the Job, to see the status that precedes the Secret.
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile_snapshot("a").await;
    let job = fixture.job_of("a").expect("backup Job");
    let copies = fixture.projected_secrets();
    assert_eq!(copies.len(), 1);
    let copy = &copies[0];
    assert_eq!(
        copy["data"],
        json!({ "KOPIA_PASSWORD": "eA==" }),
        "only required keys are copied"
    );
    let name = &copy["metadata"]["name"];
    let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    let mounted = volumes.iter().find(|v| v["name"] == "secret").unwrap();
    assert_eq!(&mounted["secret"]["secretName"], name);
    assert_eq!(mounted["secret"]["items"][0]["key"], "KOPIA_PASSWORD");
    // The metadata identifies the manager, the source and the owning Job.
    let meta = &copy["metadata"];
    assert_eq!(meta["labels"]["app.kubernetes.io/managed-by"], "holdfast");
    assert_eq!(
        meta["labels"]["kopiur.home-operations.com/cluster-repository-uid"],
        "shared-uid"
    );
    assert_eq!(
        meta["annotations"]["kopiur.home-operations.com/projected-from"],
        "holdfast-system/key"
    );
    let owner = &meta["ownerReferences"][0];
    assert_eq!(
        (&owner["kind"], &owner["uid"]),
        (&json!("Job"), &job["metadata"]["uid"])
    );
    let begun = fixture.server.get(&snapshot_path("a")).unwrap();
    let early = begun["status"]["conditions"].to_string();
    assert!(
        !early.contains("CredentialsAvailable"),
        "condition set too early: {early}"
    );
    fixture.reconcile_snapshot("a").await;
    assert_eq!(fixture.credentials_condition("a").1, "Projected");
    // The Job must not contain the secret value.
    assert!(!job.to_string().contains("eA=="));

    fixture.complete_backup("a").await;
    assert!(
        fixture.projected_secrets().is_empty(),
        "the Secret is deleted once the result is recorded"
    );
    let done = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(done["status"]["phase"], "Succeeded");
}

#[tokio::test]
async fn disallowed_namespace_gets_no_job_or_secret() {
    let tier = |operator| json!({ "matchExpressions": [{ "key": "tier", "operator": operator, "values": ["one"] }] });
    for (allowed, runs) in [
        (json!({ "all": true }), true),
        (json!({ "list": ["backup"] }), true),
        (json!({ "list": ["other"] }), false),
        (json!({ "selector": { "matchLabels": { "tier": "one" } } }), true),
        (json!({ "selector": { "matchLabels": { "tier": "two" } } }), false),
        (json!({ "selector": tier("In") }), true),
        (json!({ "selector": tier("NotIn") }), false),
    ] {
        let fixture = projection_fixture();
        fixture.server.edit("/api/v1/namespaces/backup", |n| {
            n["metadata"]["labels"]["tier"] = json!("one")
        });
        fixture
            .server
            .edit(SHARED, |r| r["spec"]["allowedNamespaces"] = allowed.clone());
        fixture.projecting("a");
        fixture.runs("a").await;
        assert_eq!(fixture.job_of("a").is_some(), runs, "{allowed}");
        assert_eq!(fixture.projected_secrets().len(), usize::from(runs), "{allowed}");
        let (_, reason, _) = fixture.condition(&fixture.server.get(&snapshot_path("a")).unwrap(), "Ready");
        assert_eq!(reason, if runs { "Running" } else { "NamespaceNotAllowed" });
    }
}

#[tokio::test]
async fn projection_requires_both_opt_ins_and_no_opt_out() {
    for (missing, expected) in [
        (0, "Set spec.credentialProjection.allowed: true"),
        (1, "features.credentialProjection.enabled: true"),
        (2, "Secret backup/key"),
    ] {
        let mut fixture = projection_fixture();
        fixture.projecting("a");
        match missing {
            0 => fixture.server.edit(SHARED, |r| {
                r["spec"]["credentialProjection"] = json!({ "allowed": false });
            }),
            1 => fixture.ctx.settings.credential_projection = false,
            _ => fixture.server.edit(&policy_path(), |p| {
                p["spec"]["credentialProjection"] = json!({ "enabled": false });
            }),
        }
        fixture.runs("a").await;
        assert!(fixture.job_of("a").is_none() && fixture.projected_secrets().is_empty());
        let (status, _, message) = fixture.credentials_condition("a");
        assert_eq!(status, "False");
        assert!(message.contains(expected), "{message}");
        assert!(fixture.server.writes(&Method::POST, "/secrets").is_empty());
    }
}

#[tokio::test]
async fn policy_without_a_setting_gets_a_copy_only_where_that_is_allowed() {
    for (chart, repository, expected) in [
        (true, true, "Projected"),
        (false, true, "CredentialProjectionNotAllowed"),
        (true, false, "MissingCredentialsSecret"),
    ] {
        let mut fixture = projection_fixture();
        fixture.ctx.settings.credential_projection = chart;
        fixture.server.edit(SHARED, |r| {
            r["spec"]["credentialProjection"]["allowed"] = json!(repository)
        });
        fixture.projecting("a");
        fixture.server.edit(&policy_path(), |p| {
            p["spec"]["credentialProjection"] = Value::Null
        });
        fixture.runs("a").await;
        assert_eq!(fixture.credentials_condition("a").1, expected);
        assert_eq!(
            fixture.projected_secrets().len(),
            usize::from(chart && repository)
        );
    }
}

#[tokio::test]
async fn policy_without_a_setting_gets_no_copy_if_the_namespace_has_its_own_secret() {
    // The current password, an outdated one and an empty one.
    for (password, has_job) in [("eA==", true), ("eXk=", true), ("", false)] {
        let fixture = projection_fixture();
        fixture.projecting("a");
        fixture.server.edit(&policy_path(), |p| {
            p["spec"]["credentialProjection"] = Value::Null
        });
        let tenant_secret = json!({ "metadata": { "name": "key" }, "data": { "KOPIA_PASSWORD": password } });
        fixture.server.put(&format!("{SECRETS}/key"), tenant_secret);
        fixture.runs("a").await;
        assert_eq!(fixture.job_of("a").is_some(), has_job);
        assert_eq!(fixture.server.under(SECRETS).len(), 1);
    }
}

#[tokio::test]
async fn projected_secret_tracks_source_while_job_runs() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    fixture.server.edit(&format!("{JOBS}/a"), |j| {
        j["status"] = json!({ "active": 1, "ready": 1 })
    });
    fixture.reconcile_snapshot("a").await;
    let before = fixture.server.writes(&Method::PATCH, "/secrets/").len();
    fixture
        .server
        .edit(SOURCE, |s| s["data"]["KOPIA_PASSWORD"] = json!("eXk="));
    fixture.reconcile_snapshot("a").await;
    assert_eq!(fixture.projected_secrets()[0]["data"]["KOPIA_PASSWORD"], "eXk=");
    fixture.reconcile_snapshot("a").await;
    let patches = fixture.server.writes(&Method::PATCH, "/secrets/").len();
    assert_eq!(patches, before + 1, "expected exactly one patch");
    // A running Job keeps its Secret if the source is deleted.
    fixture.server.remove(SOURCE);
    fixture.reconcile_snapshot("a").await;
    assert_eq!(fixture.projected_secrets().len(), 1);
}

#[tokio::test]
async fn backend_keys_are_projected_and_removed_keys_are_dropped() {
    let fixture = projection_fixture();
    let keys = "/api/v1/namespaces/holdfast-system/secrets/keys";
    fixture.server.put(
        keys,
        json!({ "metadata": { "name": "keys" }, "data": {
            "AWS_ACCESS_KEY_ID": "YQ==", "AWS_SECRET_ACCESS_KEY": "Yg==", "AWS_SESSION_TOKEN": "Yw==",
        } }),
    );
    fixture.server.edit(SHARED, |r| {
        let secret = json!({ "name": "keys", "namespace": "holdfast-system" });
        r["spec"]["backend"] = json!({ "s3": { "bucket": "b", "auth": { "secretRef": secret } } });
    });
    fixture.projecting("a");
    fixture.runs("a").await;
    let copy = fixture.projected_secrets().remove(0);
    assert_eq!(copy["data"].as_object().unwrap().len(), 4);
    assert_eq!(
        copy["metadata"]["annotations"]["kopiur.home-operations.com/projected-from"],
        "holdfast-system/key,holdfast-system/keys"
    );
    let job = fixture.job_of("a").unwrap().to_string();
    assert!(
        !job.contains("\"keys\""),
        "the Job must reference only the projected Secret: {job}"
    );
    fixture.server.edit(keys, |s| {
        s["data"].as_object_mut().unwrap().remove("AWS_SESSION_TOKEN");
    });
    fixture.server.edit(&format!("{JOBS}/a"), |j| {
        j["status"] = json!({ "active": 1, "ready": 1 })
    });
    fixture.reconcile_snapshot("a").await;
    assert_eq!(
        fixture.projected_secrets()[0]["data"].as_object().unwrap().len(),
        3
    );
}

#[tokio::test]
async fn unmanaged_secret_with_same_name_is_reported_and_untouched() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    let name = fixture.projected_secrets()[0]["metadata"]["name"]
        .as_str()
        .unwrap()
        .to_owned();
    let path = format!("{SECRETS}/{name}");
    fixture.server.remove(&format!("{JOBS}/a"));
    fixture.server.remove(&path);
    let theirs =
        json!({ "metadata": { "name": name, "uid": "theirs" }, "data": { "KOPIA_PASSWORD": "bm8=" } });
    fixture.server.put(&path, theirs);
    fixture.runs("a").await;
    assert!(
        fixture.job_of("a").is_none(),
        "no Job may use the unmanaged Secret"
    );
    assert_eq!(
        fixture.server.get(&path).unwrap()["data"]["KOPIA_PASSWORD"],
        "bm8="
    );
    let waiting = fixture.server.get(&snapshot_path("a")).unwrap();
    let (status, reason, message) = fixture.condition(&waiting, "Ready");
    assert_eq!((status.as_str(), reason.as_str()), ("False", "NameConflict"));
    assert!(message.contains(&format!("backup/{name}")), "{message}");
    fixture.server.remove(&path);
    fixture.runs("a").await;
    assert!(
        fixture.job_of("a").is_some(),
        "the backup should resume automatically"
    );
}

#[tokio::test]
async fn rejected_secret_is_reported_with_server_message() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.server.on_write(|write, _| {
        (write.method == Method::POST && write.path.ends_with("/secrets")).then_some(StatusCode::FORBIDDEN)
    });
    fixture.runs("a").await;
    assert!(fixture.job_of("a").is_none());
    let (_, reason, message) = fixture.credentials_condition("a");
    assert_eq!(reason, "CredentialProjectionNotAllowed");
    // The feature is already enabled, so the message must not suggest enabling it. A ResourceQuota also
    // returns 403.
    assert!(!message.contains("features."), "{message}");
    assert!(
        message.contains(": injected error. Check the operator"),
        "{message}"
    );
}

#[tokio::test]
async fn job_annotations_cannot_obtain_secret_of_other_repository() {
    let fixture = projection_fixture();
    let other = SHARED.replace("shared", "bank");
    let mut bank = fixture.server.get(SHARED).unwrap();
    bank["metadata"] = json!({ "name": "bank", "uid": "bank-uid", "generation": 1 });
    bank["spec"]["encryption"]["passwordSecretRef"]["name"] = json!("bank-key");
    fixture.server.put(&other, bank);
    fixture.server.put(
        "/api/v1/namespaces/holdfast-system/secrets/bank-key",
        json!({ "metadata": { "name": "bank-key" }, "data": { "KOPIA_PASSWORD": "YmFuaw==" } }),
    );
    let annotate = |fixture: &Fixture| {
        fixture.server.edit(&format!("{JOBS}/a"), |j| {
            j["metadata"]["annotations"]["kopiur.home-operations.com/backup-repository-id"] = json!("bank");
            j["metadata"]["annotations"]["kopiur.home-operations.com/projected-credentials"] = json!("mine");
            j["status"] = json!({ "active": 1, "ready": 1 });
        });
    };
    // With projection enabled, the tenant gets only its own repository's Secret.
    fixture.projecting("a");
    fixture.runs("a").await;
    annotate(&fixture);
    fixture.reconcile_snapshot("a").await;
    let copies = fixture.projected_secrets();
    assert_eq!(copies.len(), 1);
    assert_eq!(copies[0]["data"], json!({ "KOPIA_PASSWORD": "eA==" }));
    // With projection disabled, it gets none.
    fixture.server.edit(&policy_path(), |p| {
        p["spec"]["credentialProjection"] = json!({ "enabled": false });
    });
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile_snapshot("a").await;
    assert!(fixture.projected_secrets().is_empty());
    // A Job without the owner reference is ignored, regardless of its labels.
    fixture.projecting("b");
    fixture.runs("b").await;
    let copy = fixture.projected_secrets()[0]["metadata"]["name"]
        .as_str()
        .unwrap()
        .to_owned();
    fixture.server.remove(&format!("{SECRETS}/{copy}"));
    fixture.server.edit(&format!("{JOBS}/b"), |j| {
        j["metadata"]["ownerReferences"] = Value::Null;
        j["status"] = json!({ "active": 1, "ready": 1 });
    });
    fixture.reconcile_snapshot("b").await;
    assert!(fixture.projected_secrets().is_empty());
}

#[tokio::test]
async fn revoking_any_opt_in_removes_secret_until_restored() {
    for case in 0..3 {
        let fixture = projection_fixture();
        fixture.projecting("a");
        fixture.runs("a").await;
        fixture.server.edit(&format!("{JOBS}/a"), |j| {
            j["status"] = json!({ "active": 1, "ready": 1 })
        });
        fixture.reconcile_snapshot("a").await;
        assert_eq!(
            (
                fixture.projected_secrets().len(),
                fixture.credentials_condition("a").1.as_str()
            ),
            (1, "Projected")
        );
        let before = fixture.server.get(SHARED).unwrap();
        let (expected, policy) = match case {
            0 => ("spec.credentialProjection.allowed", false),
            1 => ("spec.allowedNamespaces", false),
            _ => ("spec.credentialProjection.enabled", true),
        };
        fixture.server.edit(SHARED, |r| match case {
            0 => r["spec"]["credentialProjection"] = json!({ "allowed": false }),
            1 => r["spec"]["allowedNamespaces"] = json!({ "list": ["other"] }),
            _ => {}
        });
        if policy {
            fixture.server.edit(&policy_path(), |p| {
                p["spec"]["credentialProjection"] = json!({ "enabled": false });
            });
        }
        fixture.reconcile_snapshot("a").await;
        assert!(fixture.projected_secrets().is_empty(), "{expected}");
        let (status, reason, message) = fixture.credentials_condition("a");
        assert_eq!(status, "False", "{expected}");
        assert_eq!(reason, "CredentialProjectionNotAllowed");
        assert!(message.contains(expected), "{message}");
        let running = fixture.server.get(&snapshot_path("a")).unwrap();
        assert_eq!(running["status"]["phase"], "Running");
        if policy {
            continue;
        }
        fixture.server.edit(SHARED, |r| *r = before.clone());
        fixture.reconcile_snapshot("a").await;
        assert_eq!(
            (
                fixture.projected_secrets().len(),
                fixture.credentials_condition("a").0.as_str()
            ),
            (1, "True")
        );
    }
}

#[tokio::test]
async fn revoking_opt_in_removes_secret_without_job() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    // Simulate a crash between creating the Secret and creating the Job.
    fixture.server.remove(&format!("{JOBS}/a"));
    assert_eq!(fixture.projected_secrets().len(), 1);
    fixture.server.edit(SHARED, |r| {
        r["spec"]["credentialProjection"] = json!({ "allowed": false });
    });
    fixture.runs("a").await;
    assert!(fixture.job_of("a").is_none() && fixture.projected_secrets().is_empty());
    assert_eq!(
        fixture.credentials_condition("a").1,
        "CredentialProjectionNotAllowed"
    );
}

#[tokio::test]
async fn immutable_projected_secret_is_replaced() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    let name = fixture.projected_secrets()[0]["metadata"]["name"]
        .as_str()
        .unwrap()
        .to_owned();
    fixture
        .server
        .edit(&format!("{SECRETS}/{name}"), |s| s["immutable"] = json!(true));
    fixture
        .server
        .edit(SOURCE, |s| s["data"]["KOPIA_PASSWORD"] = json!("eXk="));
    fixture.server.edit(&format!("{JOBS}/a"), |j| {
        j["status"] = json!({ "active": 1, "ready": 1 })
    });
    fixture.reconcile_snapshot("a").await;
    let copies = fixture.projected_secrets();
    assert_eq!(copies[0]["data"]["KOPIA_PASSWORD"], "eXk=");
    assert!(copies[0]["immutable"].is_null(), "the Secret should be recreated");
}

#[tokio::test]
#[ignore = "slow"]
async fn many_backups_leak_no_secrets() {
    let fixture = projection_fixture();
    let mut peak = 0;
    for day in 0..20 {
        let names: Vec<String> = (0..35).map(|n| format!("d{day}-{n}")).collect();
        for name in &names {
            fixture.projecting(name);
            fixture.runs(name).await;
        }
        peak = peak.max(fixture.projected_secrets().len());
        for (n, name) in names.iter().enumerate() {
            // Reject some Secret deletions. Those Secrets are garbage collected with their Jobs.
            let rejected = n % 7 == 0;
            fixture.server.on_write(move |write, _| {
                (rejected && write.method == Method::DELETE && write.path.contains("/secrets/"))
                    .then_some(StatusCode::FORBIDDEN)
            });
            fixture.complete_backup(name).await;
            let done = fixture.server.get(&snapshot_path(name)).unwrap();
            assert_eq!(done["status"]["phase"], "Succeeded");
        }
        fixture.server.on_write(|_, _| None);
        assert_eq!(
            fixture.projected_secrets().len(),
            5,
            "day {day}: only rejected deletions remain"
        );
        // Simulate Job TTL expiry and garbage collection.
        for name in &names {
            let uid = fixture.job_of(name).unwrap()["metadata"]["uid"].clone();
            for copy in fixture.projected_secrets() {
                if copy["metadata"]["ownerReferences"][0]["uid"] == uid {
                    let of = copy["metadata"]["name"].as_str().unwrap();
                    fixture.server.remove(&format!("{SECRETS}/{of}"));
                }
            }
            fixture.server.remove(&format!("{JOBS}/{name}"));
        }
        assert_eq!(fixture.projected_secrets().len(), 0, "day {day}");
    }
    assert_eq!(peak, 35, "one Secret per running backup");
    assert_eq!(fixture.server.writes(&Method::POST, "/secrets").len(), 700);
}

#[tokio::test]
async fn snapshot_can_be_deleted_after_projecting_policy_is_gone() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    fixture.complete_backup("a").await;
    fixture.server.remove(&policy_path());
    let deleted = (Timestamp::now() - SignedDuration::from_secs(60)).strftime("%Y-%m-%dT%H:%M:%SZ");
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["deletionTimestamp"] = json!(deleted.to_string());
    });
    fixture.reconcile().await;
    let jobs = fixture
        .server
        .under("/apis/batch/v1/namespaces/holdfast-system/jobs");
    assert_eq!(
        jobs.len(),
        1,
        "the Job runs in the namespace of the source Secret"
    );
    let (path, job) = &jobs[0];
    assert!(job.to_string().contains("\"secretName\":\"key\""));
    assert!(fixture.projected_secrets().is_empty());
    fixture.finish(path, Some("D"), None);
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none(), "released");
}

/// Creates a Restore from the ClusterRepository and returns its path.
pub fn restoring(fixture: &Fixture) -> String {
    let path = snapshot_path("back").replace("/snapshots/", "/restores/");
    fixture.server.put(
        "/api/v1/namespaces/backup/persistentvolumeclaims/data",
        json!({ "metadata": { "name": "data", "uid": "data-uid" }, "spec": {} }),
    );
    fixture.server.put(
        &path,
        json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Restore",
            "metadata": { "name": "back", "namespace": "backup", "uid": "r-uid", "generation": 1 },
            "spec": {
                "repository": { "kind": "ClusterRepository", "name": "shared" },
                "source": { "identity": { "username": "p", "hostname": "backup" } },
                "target": { "pvcRef": { "name": "data" } },
            },
        }),
    );
    path
}

pub async fn restores(fixture: &Fixture) {
    let key = ObjectKey::new("backup", "back");
    settle(fixture, async || {
        reconcile_restore(&fixture.ctx, &key).await.expect("reconcile")
    })
    .await;
}

#[tokio::test]
async fn restore_projects_secret_and_removes_it() {
    let fixture = projection_fixture();
    let path = restoring(&fixture);
    restores(&fixture).await;
    let jobs = fixture.server.under(JOBS);
    assert_eq!(jobs.len(), 1, "{:?}", fixture.server.get(&path));
    let copies = fixture.projected_secrets();
    assert_eq!(copies.len(), 1);
    assert_eq!(copies[0]["metadata"]["ownerReferences"][0]["kind"], "Job");
    // No snapshot is found, so the Restore ends and no longer needs the Secret.
    let nothing = json!({
        "version": 1, "uniqueId": "id",
        "result": { "restore": { "resolved": { "found": null, "of_identity": 0, "paths": [] } } },
    });
    fixture.end(&jobs[0].0, &nothing.to_string(), true);
    restores(&fixture).await;
    assert!(
        fixture.projected_secrets().is_empty(),
        "{:?}",
        fixture.server.get(&path)
    );
}

#[tokio::test]
async fn revoking_opt_in_removes_restore_secret_with_or_without_job() {
    for job_exists in [true, false] {
        let fixture = projection_fixture();
        let path = restoring(&fixture);
        restores(&fixture).await;
        let (job, _) = fixture.server.under(JOBS).remove(0);
        assert_eq!(fixture.projected_secrets().len(), 1);
        if job_exists {
            fixture.server.edit(&job, |j| {
                j["status"] = json!({ "active": 1, "ready": 1 });
                j["metadata"]["annotations"]["kopiur.home-operations.com/projected-credentials"] =
                    json!("mine");
            });
        } else {
            fixture.server.remove(&job);
        }
        fixture.server.edit(SHARED, |r| {
            r["spec"]["allowedNamespaces"] = json!({ "list": ["other"] })
        });
        restores(&fixture).await;
        assert!(fixture.projected_secrets().is_empty(), "{job_exists}");
        let condition = fixture.condition(&fixture.server.get(&path).unwrap(), "Ready");
        let expected = if job_exists { "was removed" } else { "may not use" };
        assert!(condition.2.contains(expected), "{condition:?}");
    }
}
