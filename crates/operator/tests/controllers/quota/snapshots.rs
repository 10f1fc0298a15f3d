//! Tests the backup controllers together with running quota controllers, on a cluster without Cozystack's CRDs.

use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::runtime::logs::Log;
use axum::http::StatusCode;
use holdfast_api::names::{self, QUOTA_COUNT, QUOTA_SIZE};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::cache::views::RepositoryView;
use holdfast_operator::catalog::apply_listing;
use holdfast_operator::controllers::reconcile_restore;
use holdfast_operator::repository_state::scan::ScanRequest;
use holdfast_operator::repository_state::{binned, usage};
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_quota::QuotaContext;
use holdfast_quota::admission::QuotaSource;
use holdfast_quota::settings::QuotaSettings;
use holdfast_quota::snapshot_quota::SnapshotQuota;
use holdfast_runtime::supervisor::Tasks;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tracing::Level;

struct Cluster {
    fixture: Fixture,
    quota: Arc<QuotaContext>,
    keep: u32,
    _tasks: Tasks,
}

fn ago(minutes: i64) -> Timestamp {
    Timestamp::now() - SignedDuration::from_mins(minutes)
}

pub fn install_crd(fixture: &Fixture, group: &str, kind: &str) {
    let plural = format!("{}s", kind.to_lowercase());
    let name = format!("{plural}.{group}");
    fixture.server.put(
        &format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}"),
        json!({
            "metadata": { "name": name },
            "spec": {
                "group": group, "names": { "kind": kind, "plural": plural },
                "versions": [{ "name": "v1alpha1", "served": true }],
            },
            "status": { "conditions": [{ "type": "Established", "status": "True" }] },
        }),
    );
}

impl Cluster {
    /// Threshold 3, and a policy that keeps exactly its `count` backups `s0`, `s1`, ... of 100 bytes each.
    async fn new(count: u32, hard: Value) -> Self {
        let fixture = Fixture::new(3);
        install_crd(&fixture, names::LEDGER_GROUP, "Artifact");
        for n in 0..count {
            fixture.kept(&format!("s{n}"));
            fixture.server.edit(&snapshot_path(&format!("s{n}")), |s| {
                s["status"]["timing"] = json!({ "endTime": ago(60 - i64::from(n)) });
                s["status"]["stats"] = json!({ "sizeBytes": 100 });
                s["status"]["resolved"]["uniqueId"] = json!("id");
            });
        }
        fixture.policy(count, 1);
        fixture.retention().await;
        let cluster = Self::start(fixture, count);
        cluster.limit(hard).await;
        cluster
    }

    fn start(mut fixture: Fixture, keep: u32) -> Self {
        fixture.ctx.settings.quota.enforcement = true;
        let ctx = &fixture.ctx;
        let settings = QuotaSettings {
            streaming_lists: false,
            ..QuotaSettings::from(&ctx.settings)
        };
        let quota = QuotaContext::new(
            ctx.client.clone(),
            settings,
            ctx.clock.clone(),
            ctx.leadership.clone(),
            ctx.events.clone(),
            Arc::default(),
        );
        usage::connect(ctx, quota.clone());
        Self {
            _tasks: holdfast_quota::start(&quota, &CancellationToken::new()),
            fixture,
            quota,
            keep,
        }
    }

    fn restarted(self) -> Self {
        Self::start(self.fixture.restarted(), self.keep)
    }

    async fn limit(&self, hard: Value) {
        let quota = json!({ "metadata": { "name": "cap", "namespace": "backup", "uid": "cap" }, "spec": { "hard": hard } });
        self.fixture
            .server
            .put("/api/v1/namespaces/backup/resourcequotas/cap", quota);
        self.used().await;
    }

    /// Bytes and count once the quota controllers are idle. The tokio clock is paused, so this takes no time.
    async fn used(&self) -> (i64, i64) {
        self.quota.relisted();
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert!(
            self.quota.backlog.is_synced("backup"),
            "{:?}",
            self.quota.cache.unsynced_kinds()
        );
        let usage = self.quota.usage("backup");
        (usage.used_size(), usage.used_count())
    }

    async fn request(&self, name: &str) -> String {
        let server = &self.fixture.server;
        let policy = snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/");
        let status = server.get(&policy).unwrap()["status"].clone();
        self.fixture.run(name);
        // Retention would keep an extra backup of a PVC that is younger than its backups.
        server.set_created("/api/v1/namespaces/backup/persistentvolumeclaims/data", ago(120));
        self.fixture.policy(self.keep, 1);
        // The status has the rules that make a prune routine.
        server.edit(&policy, |p| p["status"] = status.clone());
        self.reconcile(name).await
    }

    /// Returns the Snapshot's Ready reason.
    async fn reconcile(&self, name: &str) -> String {
        settle(&self.fixture, async || {
            self.fixture.reconcile_snapshot(name).await
        })
        .await;
        let snapshot = self.fixture.server.get(&snapshot_path(name)).unwrap();
        let reason = self.fixture.condition(&snapshot, "Ready").1;
        assert_eq!(
            self.fixture.server.get(&format!("{JOBS}/{name}")).is_some(),
            reason == "Running",
            "{snapshot}"
        );
        reason
    }

    fn message(&self, name: &str) -> String {
        let snapshot = self.fixture.server.get(&snapshot_path(name)).unwrap();
        let mut conditions = snapshot["status"]["conditions"].as_array().unwrap().iter();
        let ready = conditions.find(|condition| condition["type"] == "Ready").unwrap();
        ready["message"].as_str().unwrap().to_owned()
    }

    async fn succeed(&self, name: &str) {
        let result = json!({ "version": 1, "uniqueId": "id", "result": { "backedUp": { "taken": 1, "first": {
            "uid": format!("u-{name}"), "snapshotId": format!("id-{name}"), "startTime": ago(0), "endTime": ago(0),
            "sizeBytes": 100, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0,
        } } } });
        self.fixture
            .end(&format!("{JOBS}/{name}"), &result.to_string(), true);
        self.fixture.reconcile_snapshot(name).await;
    }

    fn delete(&self, name: &str) {
        let at = ago(1).strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        self.fixture.server.edit(&snapshot_path(name), |s| {
            s["metadata"]["deletionTimestamp"] = json!(at)
        });
    }

    async fn run_delete_job(&self, codes: &str) {
        self.fixture.reconcile().await;
        let failure = codes.contains('F').then_some("OperationFailed");
        self.fixture
            .finish(&self.fixture.job().unwrap().0, Some(codes), failure);
        self.fixture.reconcile().await;
    }

    /// Applies a scan that starts ten minutes from now and finds these snapshot numbers and sizes.
    async fn scan(&self, found: &[(i64, u64)]) {
        let listed = |(n, bytes): &(i64, u64)| {
            json!({
                "snapshotId": format!("id-s{n}"), "startTime": ago(60 - n), "sizeBytes": 900, "storedBytes": bytes, "cluster": "cluster",
                "snapshotUid": format!("u-s{n}"),
                "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
            })
        };
        let listing: Vec<ListedSnapshot> =
            serde_json::from_value(found.iter().map(listed).collect()).unwrap();
        let view = RepositoryView::namespaced(
            serde_json::from_value(self.fixture.server.get(&repository_path()).unwrap()).unwrap(),
        );
        Box::pin(apply_listing(
            &self.fixture.ctx,
            &view,
            ago(-10),
            &ScanRequest::default(),
            &listing,
        ))
        .await
        .unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn renamed_repository_keeps_the_charges_and_its_deletions_end_them() {
    let cluster = Cluster::new(2, json!({ QUOTA_COUNT: "5" })).await;
    let server = &cluster.fixture.server;
    let mut repository = server.get(&repository_path()).unwrap();
    let view = RepositoryView::namespaced(serde_json::from_value(repository.clone()).unwrap());
    let storage = json!(binned::storage_id(&view));
    repository["metadata"] =
        json!({ "name": "renamed", "namespace": "backup", "uid": "renamed", "generation": 1 });
    repository["status"]["storage"] = storage.clone();
    server.put(
        &snapshot_path("renamed").replace("/snapshots/", "/repositories/"),
        repository,
    );
    server.remove(&repository_path());
    for name in ["s0", "s1"] {
        server.edit(&snapshot_path(name), |s| {
            s["status"]["resolved"]["storage"] = storage.clone()
        });
        cluster.fixture.reconcile_snapshot(name).await;
    }
    assert_eq!(cluster.used().await, (200, 2));
    cluster.delete("s0");
    cluster.run_delete_job("D").await;
    assert_eq!(cluster.used().await, (100, 1));
}

#[tokio::test(start_paused = true)]
async fn snapshots_are_charged_once_a_quota_has_a_backup_key() {
    let mut cluster = Cluster::new(2, json!({ "pods": "5" })).await;
    cluster.scan(&[(0, 100), (1, 100)]).await;
    assert_eq!(cluster.used().await, (0, 0));
    cluster
        .limit(json!({ format!("limits.{QUOTA_COUNT}"): "0" }))
        .await;
    assert_eq!(cluster.used().await, (200, 2));
    assert_eq!(cluster.request("a").await, "QuotaExceeded");
    cluster.fixture.retention().await;
    let policy = cluster
        .fixture
        .server
        .get(&snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/"))
        .unwrap();
    let problems = policy["status"]["health"]["pvcs"][0]["problems"]
        .as_array()
        .unwrap();
    assert!(
        problems
            .iter()
            .any(|problem| problem["reason"] == "BackupBlocked" && problem["cause"] == "QuotaExceeded")
    );
    cluster.fixture.ctx.settings.quota.enforcement = false;
    assert_eq!(cluster.reconcile("a").await, "Running");
}

#[tokio::test(start_paused = true)]
async fn policy_that_exactly_fits_keeps_running() {
    let cluster = Cluster::new(2, json!({ QUOTA_SIZE: "200", QUOTA_COUNT: "2" })).await;
    for name in ["a", "b", "c", "d", "e"] {
        assert_eq!(cluster.request(name).await, "Running");
        cluster.succeed(name).await;
        cluster.fixture.retention().await;
        assert_eq!(cluster.used().await, (300, 3), "the prune is not confirmed yet");
        cluster.run_delete_job("D").await;
        assert_eq!(cluster.used().await, (200, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn backup_that_waits_for_a_due_prune_reports_no_error() {
    let cluster = Cluster::new(2, json!({ QUOTA_COUNT: "2" })).await;
    assert_eq!(cluster.request("a").await, "Running");
    cluster.succeed("a").await;
    assert_eq!(cluster.used().await, (300, 3));
    assert_eq!(cluster.request("b").await, "QuotaUnknown");

    cluster.fixture.retention().await;
    cluster.run_delete_job("D").await;
    cluster.used().await;
    assert_eq!(cluster.reconcile("b").await, "Running");
}

#[tokio::test(start_paused = true)]
async fn size_limit_binds_with_keep_latest_one_and_the_waiting_backup_requests_a_measurement() {
    let cluster = Cluster::new(1, json!({ QUOTA_SIZE: "99" })).await;
    let server = &cluster.fixture.server;
    server.edit(&repository_path(), |r| {
        r["status"]["catalog"] = json!({ "lastRefreshAt": ago(60) })
    });
    assert_eq!(cluster.request("a").await, "QuotaExceeded");
    server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["creationTimestamp"] = json!(ago(1))
    });
    cluster.reconcile("a").await;
    assert!(server.get(&repository_path()).unwrap()["status"]["catalog"]["scanDue"].is_object());
    cluster.scan(&[(0, 40)]).await;
    assert_eq!(cluster.used().await, (40, 1));
    assert_eq!(cluster.reconcile("a").await, "Running");
}

#[tokio::test(start_paused = true)]
async fn prunes_that_delete_nothing_make_no_room() {
    for case in ["retained", "skipped", "pinned", "paused"] {
        let mut cluster = Cluster::new(5, json!({ QUOTA_COUNT: "5" })).await;
        let server = cluster.fixture.server.clone();
        let oldest = snapshot_path("s0");
        match case {
            "retained" => server.edit(&oldest, |s| s["spec"]["deletionPolicy"] = json!("Retain")),
            "skipped" => server.edit(&oldest, |s| {
                s["metadata"]["annotations"][names::SKIP_SNAPSHOT_CLEANUP] = json!("")
            }),
            "pinned" => server.edit(&oldest, |s| s["spec"]["pin"] = json!(true)),
            _ => cluster.fixture.ctx.settings.deletions_paused = true,
        }
        assert_eq!(cluster.request("a").await, "QuotaExceeded", "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_size_limit_keeps_routine_prunes_from_sharing_their_expiry() {
    for (hard, is_shared) in [
        (json!({ QUOTA_COUNT: "2" }), true),
        (json!({ QUOTA_SIZE: "1Gi" }), false),
    ] {
        let cluster = Cluster::new(2, hard).await;
        cluster.fixture.set_window("48h");
        assert_eq!(cluster.request("s2").await, "Running");
        cluster.succeed("s2").await;
        cluster.fixture.retention().await;
        cluster.fixture.reconcile().await;

        let entry: holdfast_api::DeletedSnapshot =
            serde_json::from_value(cluster.fixture.entries().remove(0).1).unwrap();
        let expires_at = entry.spec.expires_at;
        if is_shared {
            assert!(expires_at.to_string().ends_with("T06:00:00Z"), "{expires_at}");
        } else {
            assert_eq!(
                expires_at,
                entry.spec.snapshot.deleted_at + SignedDuration::from_hours(24)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn binned_snapshots_stay_charged_but_do_not_block_the_next_backup() {
    let cluster = Cluster::new(2, json!({ QUOTA_COUNT: "2" })).await;
    cluster.fixture.set_window("48h");
    assert_eq!(cluster.request("s2").await, "Running");
    cluster.succeed("s2").await;
    cluster.fixture.retention().await;
    cluster.fixture.reconcile().await;
    assert_eq!(cluster.fixture.causes(), ["Routine"]);
    assert_eq!(cluster.used().await, (300, 2));

    cluster.delete("s1");
    cluster.fixture.reconcile().await;
    assert_eq!(cluster.fixture.causes(), ["Routine", "External"]);
    cluster.scan(&[(0, 100), (1, 100), (2, 100)]).await;
    let cluster = cluster.restarted();
    assert_eq!(cluster.used().await, (300, 2));
    cluster
        .limit(json!({ QUOTA_SIZE: "150", QUOTA_COUNT: "2" }))
        .await;
    assert_eq!(
        cluster.request("b").await,
        "QuotaExceeded",
        "twice the limit is stored"
    );
    cluster
        .limit(json!({ QUOTA_SIZE: "151", QUOTA_COUNT: "2" }))
        .await;
    assert_eq!(cluster.reconcile("b").await, "Running");
}

#[tokio::test(start_paused = true)]
async fn backup_that_waits_for_the_recycle_bin_names_it_with_the_date_and_who_can_purge() {
    let cluster = Cluster::new(1, json!({ QUOTA_SIZE: "45" })).await;
    cluster.scan(&[(0, 100)]).await;
    cluster.fixture.set_window("48h");
    assert_eq!(cluster.request("a").await, "QuotaExceeded");
    let message = cluster.message("a");
    assert!(
        message.contains("No deletion is certain to make room")
            && message.contains("raise the limit to 101, plus"),
        "{message}"
    );

    cluster.delete("s0");
    cluster.fixture.reconcile().await;
    cluster.fixture.reconcile().await;
    assert_eq!(cluster.used().await, (100, 1));
    assert_eq!(cluster.reconcile("a").await, "QuotaExceeded");
    let message = cluster.message("a");
    for part in [
        "The recycle bin and recent safety backups take the room",
        "the usage is 100, with 100 in the recycle bin",
        "One waiting backup starts at 20",
        "holdfast-approver",
        "kubectl holdfast purge s0-",
    ] {
        assert!(message.contains(part), "{part}: {message}");
    }
    assert!(!message.contains("kubectl delete"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn backup_at_a_size_limit_has_the_charges_measured_and_then_gets_a_command_and_a_limit() {
    let mut cluster = Cluster::new(2, json!({ QUOTA_SIZE: "250" })).await;
    cluster.keep = 9;
    cluster.scan(&[(0, 10), (1, 10)]).await;
    for name in ["s2", "s3"] {
        assert_eq!(cluster.request(name).await, "Running");
        cluster.succeed(name).await;
        let server = &cluster.fixture.server;
        server.edit(&snapshot_path(name), |s| {
            s["status"]["stats"]["bytesNew"] = json!(100)
        });
        cluster.used().await;
    }
    assert_eq!(cluster.used().await, (220, 4));

    // The last scan is newer than the waiting Snapshot, but older than the unmeasured backups.
    let server = &cluster.fixture.server;
    server.edit(&repository_path(), |r| {
        r["status"]["catalog"] = json!({ "lastRefreshAt": ago(30) })
    });
    cluster.limit(json!({ QUOTA_SIZE: "150" })).await;
    cluster.fixture.run("a");
    server.set_created(&snapshot_path("a"), ago(40));
    server.set_created("/api/v1/namespaces/backup/persistentvolumeclaims/data", ago(120));
    cluster.fixture.policy(cluster.keep, 1);
    assert_eq!(cluster.reconcile("a").await, "QuotaExceeded");
    let message = cluster.message("a");
    assert!(message.contains("Holdfast is measuring the backups"), "{message}");
    assert!(message.contains("raise the limit to 221, plus"), "{message}");
    assert!(server.get(&repository_path()).unwrap()["status"]["catalog"]["scanDue"].is_object());

    cluster.scan(&[(0, 10), (1, 10), (2, 100), (3, 100)]).await;
    assert_eq!(cluster.used().await, (220, 4));
    assert_eq!(cluster.reconcile("a").await, "QuotaExceeded");
    let message = cluster.message("a");
    for part in ["protect --keep latest=1", "That prunes 3 backups", "to 221, plus"] {
        assert!(message.contains(part), "{part}: {message}");
    }

    cluster.limit(json!({ QUOTA_SIZE: "220" })).await;
    assert_eq!(cluster.reconcile("a").await, "QuotaExceeded");
    cluster.limit(json!({ QUOTA_SIZE: "221" })).await;
    assert_eq!(cluster.reconcile("a").await, "Running");
}

#[tokio::test(start_paused = true)]
async fn backup_that_waits_because_of_a_pin_says_so_and_starts_after_unpinning() {
    let mut cluster = Cluster::new(4, json!({ QUOTA_COUNT: "3" })).await;
    cluster.keep = 3;
    let server = &cluster.fixture.server;
    let pin = |pin: bool| server.edit(&snapshot_path("s0"), |s| s["spec"]["pin"] = json!(pin));
    pin(true);
    assert_eq!(cluster.request("a").await, "QuotaExceeded");
    let message = cluster.message("a");
    for part in [
        "allows 3 backups, and the usage is 4",
        "limit to 4 backups",
        "1 pinned Snapshot",
    ] {
        assert!(message.contains(part), "{part}: {message}");
    }
    pin(false);
    cluster.fixture.retention().await;
    cluster.run_delete_job("D").await;
    cluster.used().await;
    assert_eq!(cluster.reconcile("a").await, "Running");
}

#[tokio::test(start_paused = true)]
async fn backup_that_waits_because_of_an_estimate_advises_neither_unpinning_nor_purging() {
    for is_pinned in [true, false] {
        let cluster = Cluster::new(1, json!({ QUOTA_SIZE: "45" })).await;
        cluster.fixture.set_window("48h");
        assert_eq!(cluster.request("a").await, "QuotaExceeded");
        if is_pinned {
            let server = &cluster.fixture.server;
            server.edit(&snapshot_path("s0"), |s| s["spec"]["pin"] = json!(true));
        } else {
            cluster.delete("s0");
            cluster.fixture.reconcile().await;
            cluster.fixture.reconcile().await;
        }
        assert_eq!(cluster.used().await, (100, 1));

        assert_eq!(cluster.reconcile("a").await, "QuotaExceeded");
        let message = cluster.message("a");
        assert!(message.contains("The usage is an estimate"), "{message}");
        assert!(
            !message.contains("unpin") && !message.contains("purge"),
            "{message}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn write_off_and_approval_are_logged() {
    let cluster = Cluster::new(1, json!({ QUOTA_COUNT: "9" })).await;
    let server = &cluster.fixture.server;
    let log = Log::capture(Level::INFO);
    let artifacts = format!("/apis/{}/v1alpha1/artifacts", names::LEDGER_GROUP);
    server.remove(&snapshot_path("s0"));
    cluster.used().await;
    let name = server.under(&artifacts)[0].1["metadata"]["name"].clone();
    server.edit(&format!("{artifacts}/{}", name.as_str().unwrap()), |artifact| {
        for (field, value) in [
            ("state", "WrittenOff"),
            ("reason", "WrittenOff"),
            ("writtenOffBy", "ana"),
        ] {
            artifact["status"][field] = json!(value);
        }
    });
    assert_eq!(cluster.used().await, (0, 0));
    log.assert_has(&["quota written off"]);
    log.assert_has(&[r#"namespace=backup bytes=100 user="ana""#]);

    server.edit(&repository_path(), |repository| {
        repository["metadata"]["annotations"][names::ALLOW_MASS_DELETION] = json!("2020-01-02T03:04:05Z")
    });
    cluster.fixture.reconcile().await;
    log.assert_has(&["deletions approved"]);
    log.assert_has(&["up_to=2020-01-02T03:04:05Z"]);
}

#[tokio::test(start_paused = true)]
async fn backup_that_waits_for_quota_gets_one_warning_event_and_can_be_followed_in_the_log() {
    let log = Log::capture(Level::INFO);
    let cluster = Cluster::new(1, json!({ QUOTA_COUNT: "0" })).await;
    assert_eq!(cluster.request("a").await, "QuotaExceeded");
    let events = cluster.fixture.events_with_reason("QuotaExceeded");
    assert_eq!(events.len(), 1, "{events:?}");
    assert_eq!(events[0]["type"], "Warning");
    log.assert_has(&[
        "created resource=artifacts",
        "object=backup/a condition=Ready status=False reason=QuotaExceeded",
    ]);
    log.assert_has(&["ResourceQuota cap allows 0 backups"]);

    let log = Log::capture(Level::INFO);
    assert_eq!(cluster.reconcile("a").await, "QuotaExceeded");
    assert_eq!(log.text(), "", "waiting is logged once");
    cluster.limit(json!({ QUOTA_COUNT: "5" })).await;
    assert_eq!(cluster.reconcile("a").await, "Running");
    log.assert_has(&["object=backup/a phase=Running", "created Job job=backup/a"]);
}

#[tokio::test(start_paused = true)]
async fn running_backup_reserves_quota_across_a_restart() {
    let cluster = Cluster::new(2, json!({ QUOTA_COUNT: "2" })).await;
    assert_eq!(cluster.request("a").await, "Running");
    assert_eq!(cluster.request("b").await, "QuotaUnknown");
    cluster.fixture.server.set_created(&snapshot_path("b"), ago(31));
    let cluster = cluster.restarted();
    assert_eq!(cluster.used().await, (200, 2));
    assert_eq!(cluster.reconcile("b").await, "QuotaExceeded");
    let for_backup_jobs = cluster.quota.namespace_state("backup", &Default::default());
    assert_eq!(for_backup_jobs.in_flight.len(), 1);
    let alerts = || {
        cluster
            .quota
            .metrics
            .runtime
            .text()
            .contains(r#"waiting_snapshots{namespace="backup"} 1"#)
    };
    cluster.used().await;
    assert!(alerts());
    cluster.limit(json!({ QUOTA_COUNT: "3" })).await;
    assert_eq!(cluster.reconcile("b").await, "Running");
    cluster.used().await;
    assert!(!alerts());
}

#[tokio::test(start_paused = true)]
async fn held_failed_and_orphaned_deletions_stay_charged() {
    let cluster = Cluster::new(5, json!({ QUOTA_COUNT: "0" })).await;
    let fixture = &cluster.fixture;
    ["s0", "s1"].into_iter().for_each(|name| cluster.delete(name));
    cluster.run_delete_job("DF").await;
    assert_eq!(cluster.used().await, (400, 4));
    ["s2", "s3", "s4"]
        .into_iter()
        .for_each(|name| cluster.delete(name));
    fixture.reconcile().await;
    assert_eq!(
        fixture
            .condition(&fixture.server.get(&snapshot_path("s2")).unwrap(), "DeletionHeld")
            .0,
        "True"
    );
    fixture.server.edit(&snapshot_path("s3"), |s| {
        s["spec"]["deletionPolicy"] = json!("Orphan")
    });
    fixture.server.remove(&snapshot_path("s4"));
    fixture.reconcile().await;
    assert_eq!(cluster.used().await, (400, 4));
    assert_eq!(cluster.quota.usage("backup").retained(), 200);
}

#[tokio::test(start_paused = true)]
async fn scan_corrects_sizes_and_charges_rediscovered_data_once() {
    let cluster = Cluster::new(3, json!({ QUOTA_COUNT: "9" })).await;
    let server = &cluster.fixture.server;
    ["s0", "s2"]
        .into_iter()
        .for_each(|name| server.remove(&snapshot_path(name)));
    assert_eq!(cluster.used().await, (300, 3));
    cluster.fixture.policy(2, 2);
    cluster.scan(&[(0, 100), (1, 5000), (2, 10)]).await;
    let objects = server.under(snapshot_path("").trim_end_matches('/'));
    for origin in ["adopted", "discovered"] {
        assert!(
            objects.iter().any(|(_, s)| s["status"]["origin"] == origin),
            "{origin}: {objects:?}"
        );
    }
    assert_eq!(cluster.used().await, (5110, 3));
    assert_eq!(cluster.quota.usage("backup").retained(), 100);
}

#[tokio::test(start_paused = true)]
async fn complete_snapshot_of_a_failed_job_is_discovered_and_charged() {
    let cluster = Cluster::new(1, json!({ QUOTA_SIZE: "1000" })).await;
    let fixture = &cluster.fixture;
    assert_eq!(cluster.request("s1").await, "Running");
    fixture.server.edit(&repository_path(), |r| {
        r["status"]["catalog"]["scanDue"] = Value::Null
    });
    // The mover was killed after it had saved the snapshot.
    fixture.end(&format!("{JOBS}/s1"), "", false);
    fixture.reconcile_snapshot("s1").await;
    assert_eq!(
        fixture.server.get(&snapshot_path("s1")).unwrap()["status"]["phase"],
        "Failed"
    );
    assert!(fixture.server.get(&repository_path()).unwrap()["status"]["catalog"]["scanDue"].is_object());

    cluster.scan(&[(0, 100), (1, 5000)]).await;
    let objects = fixture.server.under(snapshot_path("").trim_end_matches('/'));
    assert!(
        objects
            .iter()
            .any(|(_, s)| s["status"]["snapshot"]["kopiaSnapshotID"] == "id-s1"),
        "{objects:?}"
    );
    assert_eq!(cluster.used().await, (5100, 2));
    assert_eq!(cluster.request("next").await, "QuotaExceeded");
}

#[tokio::test(start_paused = true)]
async fn deletion_does_not_wait_for_the_ledger_and_a_scan_catches_up() {
    let cluster = Cluster::new(2, json!({ QUOTA_COUNT: "0" })).await;
    let server = cluster.fixture.server.clone();
    server.on_write(|write, _| write.path.contains("/artifacts").then_some(StatusCode::FORBIDDEN));
    cluster.delete("s0");
    cluster.run_delete_job("D").await;
    assert!(server.get(&snapshot_path("s0")).is_none());
    let cluster = cluster.restarted();
    server.on_write(|_, _| None);
    assert_eq!(cluster.used().await, (200, 2));
    assert!(server.get(&repository_path()).unwrap()["status"]["catalog"]["scanDue"]["at"].is_string());
    cluster.scan(&[(1, 100)]).await;
    assert_eq!(cluster.used().await, (100, 1));
}

#[tokio::test(start_paused = true)]
async fn restore_starts_above_the_limit_unless_it_checks_safety_backups_that_do_not_fit() {
    // The one stored backup has 100 bytes.
    for (hard, safety_backups, starts) in [
        (json!({ QUOTA_COUNT: "0" }), None, true),
        (json!({ QUOTA_COUNT: "1" }), Some("p"), true),
        (json!({ QUOTA_COUNT: "1" }), Some("p,p"), false),
        (json!({ QUOTA_SIZE: "10" }), Some("p"), true),
        (json!({ QUOTA_SIZE: "10" }), Some("p,p"), false),
    ] {
        let cluster = Cluster::new(1, hard.clone()).await;
        let Fixture { server, ctx } = &cluster.fixture;
        cluster.fixture.run("a");
        cluster.fixture.mark_scanned();
        let path = snapshot_path("back").replace("/snapshots/", "/restores/");
        let mut restore = json!({
            "apiVersion": names::API_VERSION, "kind": "Restore",
            "metadata": { "name": "back", "namespace": "backup", "generation": 1 },
            "spec": { "source": { "fromPolicy": { "name": "p" } }, "target": { "pvcRef": { "name": "data" } } },
        });
        if let Some(policies) = safety_backups {
            restore["metadata"]["annotations"] = json!({ names::SAFETY_BACKUP: policies });
            restore["spec"]["dryRun"] = json!(true);
        }
        server.put(&path, restore);
        settle(&cluster.fixture, async || {
            reconcile_restore(ctx, &ObjectKey::new("backup", "back"))
                .await
                .unwrap()
        })
        .await;
        let restore = server.get(&path).unwrap().to_string();
        assert_eq!(server.under(JOBS).len(), usize::from(starts), "{hard} {restore}");
        assert_eq!(
            restore.contains("--no-safety-backup"),
            !starts,
            "{hard} {restore}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn backup_requests_a_daily_scan_and_records_its_bucket() {
    let cluster = Cluster::new(1, json!({ QUOTA_COUNT: "9" })).await;
    let server = &cluster.fixture.server;
    for (name, hours, due) in [("a", 23, false), ("b", 25, true)] {
        server.edit(&repository_path(), |r| {
            r["status"]["catalog"] = json!({ "lastRefreshAt": ago(hours * 60) })
        });
        cluster.request(name).await;
        assert_eq!(
            server.get(&repository_path()).unwrap()["status"]["catalog"]["scanDue"].is_object(),
            due
        );
    }
    let s3 = json!({ "bucket": "b", "prefix": "nas/", "auth": { "secretRef": { "name": "key" } } });
    server.edit(&repository_path(), |r| r["spec"]["backend"] = json!({ "s3": s3 }));
    cluster.succeed("a").await;
    assert_eq!(cluster.used().await, (200, 2));
    let artifacts = server.under(&format!("/apis/{}/v1alpha1/artifacts", names::LEDGER_GROUP));
    assert!(
        artifacts
            .iter()
            .any(|(_, a)| a["spec"]["storage"] == "s3://b/nas/"),
        "{artifacts:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn each_source_of_a_policy_replaces_only_its_own_snapshots() {
    let cluster = Cluster::new(2, json!({ QUOTA_COUNT: "2" })).await;
    let Fixture { server, .. } = &cluster.fixture;
    server.edit(&snapshot_path("s1"), |s| {
        s["status"]["snapshot"]["identity"]["sourcePath"] = json!("/pvc/logs")
    });
    let sources = ["new", "data", "logs"];
    for name in sources {
        cluster.fixture.run(name);
        server.edit(&snapshot_path(name), |s| {
            s["spec"]["pvc"] = json!({ "name": name })
        });
        server.put(
            &format!("/api/v1/namespaces/backup/persistentvolumeclaims/{name}"),
            json!({ "metadata": { "name": name } }),
        );
    }
    cluster.fixture.policy(1, 2);
    server.edit(
        &snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/"),
        |p| {
            p["spec"]["sources"] = sources
                .iter()
                .map(|name| json!({ "pvc": { "name": name } }))
                .collect();
            p["spec"]["groupBy"] = json!("None");
        },
    );
    for (name, reason) in sources.into_iter().zip(["QuotaExceeded", "Running", "Running"]) {
        assert_eq!(cluster.reconcile(name).await, reason, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn admitted_backup_starts_despite_later_usage_or_a_restart() {
    for restart in [false, true] {
        let mut cluster = Cluster::new(1, json!({ QUOTA_SIZE: "150" })).await;
        let server = cluster.fixture.server.clone();
        cluster.fixture.run("a");
        cluster.fixture.reconcile_snapshot("a").await;
        assert_eq!(
            server.get(&snapshot_path("a")).unwrap()["status"]["phase"],
            "Running"
        );
        assert!(server.under(JOBS).is_empty());
        if restart {
            cluster = cluster.restarted();
        } else {
            cluster.scan(&[(0, 200)]).await;
            assert_eq!(cluster.used().await, (200, 1));
        }
        assert_eq!(cluster.reconcile("a").await, "Running", "restart: {restart}");
    }
}

/// Follows the advice of `kubectl holdfast quota` and `docs/runbooks/storage-near-limit.md`.
#[tokio::test(start_paused = true)]
async fn each_advised_action_frees_quota_for_a_waiting_backup() {
    for action in ["shorten retention", "delete Snapshots", "delete retained data"] {
        let cluster = Cluster::new(3, json!({ QUOTA_COUNT: "2" })).await;
        assert_eq!(cluster.request("a").await, "QuotaExceeded");
        match action {
            "shorten retention" => {
                cluster.fixture.policy(2, 2);
                cluster.fixture.retention().await;
                cluster.run_delete_job("D").await;
            }
            "delete Snapshots" => {
                cluster.delete("s0");
                cluster.delete("s1");
                cluster.run_delete_job("DD").await;
            }
            _ => {
                cluster.fixture.server.remove(&snapshot_path("s0"));
                cluster.fixture.server.remove(&snapshot_path("s1"));
                assert_eq!(cluster.used().await, (300, 3));
                cluster.scan(&[(2, 100)]).await;
            }
        }
        assert!(cluster.used().await.1 < 3, "{action}");
        assert_eq!(cluster.reconcile("a").await, "Running", "{action}");
    }
}

#[tokio::test(start_paused = true)]
async fn finished_backup_counts_before_its_artifact_is_written() {
    let mut cluster = Cluster::new(1, json!({ QUOTA_COUNT: "2" })).await;
    cluster.keep = 9;
    assert_eq!(cluster.request("a").await, "Running");
    cluster.succeed("a").await;
    assert_eq!(cluster.request("b").await, "QuotaUnknown");
    assert!(cluster.message("b").contains("the usage is 2"));
    assert_eq!(cluster.quota.usage("backup").used_count(), 1);
}
