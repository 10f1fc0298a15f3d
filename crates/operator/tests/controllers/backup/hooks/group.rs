//! Tests that the Snapshots of one run share their hooks, and that each replica runs only its own.

use super::{PODS, Test, hooks, pod};
use crate::backup::csi::{SNAPSHOT, SOURCE, put};
use crate::fake_api::Handling;
use crate::fixture::JOBS;
use crate::jobs::pod_fields::policy_path;
use holdfast_api::names;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::reconcile_snapshot;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

const PVCS: &str = "/api/v1/namespaces/backup/persistentvolumeclaims";
const VOLUME_SNAPSHOTS: &str = "/apis/snapshot.storage.k8s.io/v1/namespaces/backup/volumesnapshots";
const BOTH: [&str; 2] = ["data", "logs"];

impl Test {
    fn with_sources(self, pvcs: [&str; 2]) -> Self {
        pvcs.iter().for_each(|pvc| self.create_pvc(pvc));
        self.fixture.server.edit(&policy_path(), |policy| {
            policy["spec"]["sources"] = json!(pvcs.map(|name| json!({ "pvc": { "name": name } })));
        });
        self
    }

    fn create_pvc(&self, name: &str) {
        put(
            &self.fixture,
            PVCS,
            name,
            self.fixture.server.get(SOURCE).unwrap(),
        );
    }

    fn snapshot_of(&self, pvc: &str) -> Option<Value> {
        let mut all = self.fixture.children().into_iter();
        all.find(|snapshot| snapshot["spec"]["pvc"]["name"] == pvc)
    }

    /// Plays the CSI driver. Returns whether a VolumeSnapshot of the PVC was waiting for it.
    fn capture(&self, pvc: &str) -> bool {
        let owner = self.snapshot_of(pvc).unwrap_or_default();
        let path = SNAPSHOT.replace("u-a", owner["metadata"]["uid"].as_str().unwrap_or_default());
        let server = &self.fixture.server;
        let Some(requested) = server
            .get(&path)
            .filter(|found| found["status"]["readyToUse"] != true)
        else {
            return false;
        };
        assert_eq!(requested["spec"]["source"]["persistentVolumeClaimName"], pvc);
        server.edit(&path, |found| found["status"] = json!({ "readyToUse": true }));
        true
    }

    /// The PVCs of the Snapshot that runs the hooks, and of the other one.
    fn leader_and_member(&self) -> [&'static str; 2] {
        let mut pvcs = BOTH;
        pvcs.sort_by_key(|pvc| self.snapshot_of(pvc).unwrap()["status"]["hooks"]["members"].is_null());
        pvcs
    }

    fn hooks_reason(&self, pvc: &str) -> String {
        self.fixture
            .condition(&self.snapshot_of(pvc).unwrap(), "HooksSucceeded")
            .1
    }

    /// The number of backup Jobs.
    fn jobs(&self) -> usize {
        let jobs = self.fixture.server.under(JOBS);
        jobs.iter()
            .filter(|(_, job)| job["metadata"]["labels"][names::OP_LABEL] == names::OP_BACKUP)
            .count()
    }
}

#[tokio::test(start_paused = true)]
async fn hooks_run_once_around_all_volume_snapshots_of_a_run() {
    for [first, second] in [BOTH, ["logs", "data"]] {
        let test = Test::freezing("Snapshot").with_sources(BOTH);
        assert_eq!(test.settle().await, "freeze");
        assert!(test.capture(first));
        assert_eq!(test.settle().await, "freeze");
        assert!(test.capture(second));
        assert_eq!(test.settle().await, "freeze thaw");
        assert_eq!(test.jobs(), 2);
        assert_eq!(BOTH.map(|pvc| test.hooks_reason(pvc)), ["Succeeded"; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn volume_snapshot_of_a_database_comes_first_unless_the_volumes_share_hooks() {
    for has_hooks in [false, true] {
        let test = Test::freezing("Snapshot").with_sources(BOTH);
        let server = &test.fixture.server;
        pod(&test.fixture, "db", json!({}), "logs", "Running");
        let owner = json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "set" });
        server.edit(&format!("{PODS}/db"), |pod| {
            pod["metadata"]["ownerReferences"] = json!([owner])
        });
        if !has_hooks {
            server.edit(&policy_path(), |policy| policy["spec"]["hooks"] = Value::Null);
        }

        test.settle().await;
        assert_eq!(test.capture("data"), has_hooks);
        assert!(test.capture("logs"));
        test.settle().await;
        assert_eq!(test.capture("data"), !has_hooks);
        assert_eq!(test.settle().await, if has_hooks { "freeze thaw" } else { "" });
        assert_eq!(test.jobs(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_member_is_awaited_before_the_pause_and_reports_its_later_capture() {
    let mut test = Test::freezing("Snapshot").with_sources(BOTH);
    test.fixture.server.remove(&format!("{PVCS}/logs"));
    assert_eq!(test.settle().await, "");
    test.advance_clock(61);
    assert_eq!(test.settle().await, "freeze");
    assert!(test.capture("data"));
    assert_eq!(test.settle().await, "freeze thaw");
    test.create_pvc("logs");
    assert_eq!(test.settle().await, "freeze thaw freeze");
    assert!(test.capture("logs"));
    assert_eq!(test.settle().await, "freeze thaw freeze thaw");
    assert_eq!(test.hooks_reason("logs"), "ConsistencyNotGuaranteed");
}

#[tokio::test(start_paused = true)]
async fn stuck_volume_snapshot_of_a_member_ends_the_pause_and_is_discarded() {
    let mut test = Test::freezing("Snapshot").with_sources(BOTH);
    test.settle().await;
    let [leader, member] = test.leader_and_member();
    assert!(test.capture(leader));
    test.advance_clock(121);
    assert_eq!(test.settle().await, "freeze thaw");
    assert!(!test.capture(member));
    assert_eq!(test.jobs(), 1);
}

#[tokio::test(start_paused = true)]
async fn restart_between_the_hooks_repeats_them_for_the_whole_group() {
    let mut test = Test::freezing("Snapshot").with_sources(BOTH);
    test.settle().await;
    let server = &test.fixture.server;
    server.edit(&format!("{PODS}/db"), |pod| {
        pod["metadata"]["uid"] = json!("replacement")
    });
    assert!(BOTH.iter().all(|pvc| test.capture(pvc)));
    assert_eq!(test.settle().await, "freeze thaw");
    assert!(server.under(VOLUME_SNAPSHOTS).is_empty());
    test.advance_clock(31);
    assert_eq!(test.settle().await, "freeze thaw freeze");
    assert!(BOTH.iter().all(|pvc| test.capture(pvc)));
}

#[tokio::test(start_paused = true)]
async fn failed_hook_fails_the_whole_group() {
    let test = Test::new("Snapshot", hooks(&["fail"]), hooks(&["thaw"])).with_sources(BOTH);
    test.settle().await;
    assert_eq!(test.settle().await, "fail thaw");
    for pvc in BOTH {
        assert_eq!(test.snapshot_of(pvc).unwrap()["status"]["phase"], "Failed");
    }
}

#[tokio::test(start_paused = true)]
async fn hook_runs_only_in_the_replica_that_mounts_the_pvc() {
    let pvcs = ["data-db-0", "data-db-1"];
    for (replicas, reason) in [
        (&["db-0", "db-1"][..], "Succeeded"),
        (&["db-0"], "ConsistencyNotGuaranteed"),
    ] {
        let test = Test::new("Snapshot", hooks(&["dump"]), json!([])).with_sources(pvcs);
        test.fixture.server.remove(&format!("{PODS}/db"));
        for name in replicas {
            pod(&test.fixture, name, json!({}), &format!("data-{name}"), "Running");
        }
        for pvc in pvcs {
            test.settle().await;
            assert!(test.capture(pvc));
        }
        test.settle().await;
        assert_eq!(test.jobs(), 2);
        assert_eq!(pvcs.map(|pvc| test.hooks_reason(pvc)), ["Succeeded", reason]);
        let commands = test.commands.lock().unwrap();
        assert_eq!(
            commands
                .iter()
                .map(|command| command.pod.as_str())
                .collect::<Vec<_>>(),
            replicas
        );
    }
}

/// Starts the Jobs of a run whose operator crashes at write number `at`. Returns the number of writes.
async fn capture_with_crash(at: usize, fault: Handling) -> usize {
    let mut test = Test::freezing("Snapshot").with_sources(BOTH);
    let writes = test.fail_write(at, fault);
    let mut log_at_capture = BTreeMap::new();
    for _ in 0..40 {
        for child in test.fixture.children() {
            let key = ObjectKey::new("backup", child["metadata"]["name"].as_str().unwrap());
            let reconcile = Box::pin(reconcile_snapshot(&test.fixture.ctx, &key));
            let result = tokio::time::timeout(Duration::from_secs(5), reconcile).await;
            if !matches!(result, Ok(Ok(_))) {
                test = test.restarted();
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        test.advance_clock(5);
        if let Some(pvc) = BOTH.into_iter().find(|pvc| test.capture(pvc)) {
            log_at_capture.insert(pvc, test.log());
        }
        if test.jobs() == 2 {
            break;
        }
    }
    let log = test.log();
    let case = format!("{fault:?} at {at}: {log}: {log_at_capture:?}");
    assert_eq!(test.jobs(), 2, "{case}");
    assert!(log.ends_with("thaw") && !log.contains("freeze freeze"), "{case}");
    assert!(log_at_capture["data"].ends_with("freeze"), "{case}");
    assert_eq!(log_at_capture["data"], log_at_capture["logs"], "{case}");
    for child in test.fixture.children() {
        assert_eq!(
            child["metadata"]["finalizers"],
            json!([names::FINALIZER]),
            "{case}"
        );
    }
    writes.load(Ordering::SeqCst)
}

#[tokio::test(start_paused = true)]
async fn crash_at_any_write_still_captures_all_volumes_in_one_pause() {
    for at in 0..capture_with_crash(usize::MAX, Handling::Normal).await {
        for fault in [Handling::NoResponse, Handling::Ignored] {
            capture_with_crash(at, fault).await;
        }
    }
}
