//! Tests that backups read the source only between their hooks, and that the `afterSnapshot` hooks always run.

mod group;

use crate::backup::csi::{SNAPSHOT, csi, put, run_driver};
use crate::fake_api::Handling;
use crate::fixture::{Fixture, JOBS, settle, snapshot_path};
use crate::jobs::pod_fields::{merge, policy_path};
use axum::http::{Method, StatusCode};
use holdfast_api::names;
use holdfast_operator::backup::exec::{Command, ExecError};
use holdfast_operator::backup::hooks::watch_volume_snapshots;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::reconcile_snapshot;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::queue::Next;
use holdfast_runtime::write::Writer;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const PODS: &str = "/api/v1/namespaces/backup/pods";

/// A backup whose commands are recorded. `fail` fails, `hang` never ends, and `flaky` is unreachable once.
struct Test {
    fixture: Fixture,
    commands: Arc<Mutex<Vec<Command>>>,
}

fn hooks(commands: &[&str]) -> Value {
    let hook = |command: &&str| json!({ "workloadExec": { "podSelector": {}, "command": [command] } });
    commands.iter().map(hook).collect()
}

fn pod(fixture: &Fixture, name: &str, labels: Value, pvc: &str, phase: &str) {
    let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": pvc } });
    let spec = json!({ "containers": [{ "name": "main" }], "volumes": [volume] });
    put(
        fixture,
        PODS,
        name,
        json!({ "metadata": { "labels": labels }, "spec": spec, "status": { "phase": phase } }),
    );
}

impl Test {
    fn new(method: &str, before: Value, after: Value) -> Self {
        let fixture = csi(
            json!({ "copyMethod": method, "hooks": { "beforeSnapshot": before, "afterSnapshot": after } }),
        );
        pod(&fixture, "db", json!({}), "other", "Running");
        Self {
            fixture,
            commands: Arc::default(),
        }
        .restarted()
    }

    fn freezing(method: &str) -> Self {
        Self::new(method, hooks(&["freeze"]), hooks(&["thaw"]))
    }

    fn restarted(self) -> Self {
        let clock = self.fixture.ctx.clock.clone();
        let mut fixture = self.fixture.restarted();
        let log = Arc::clone(&self.commands);
        fixture.ctx.clock = clock;
        fixture.ctx.settings.hook_namespaces = vec!["backup".into()];
        fixture.ctx.hooks.exec = Arc::new(move |_, command| {
            let mut log = log.lock().unwrap();
            let first = log.iter().all(|earlier| earlier.args != command.args);
            log.push(command.clone());
            Box::pin(async move {
                match command.args[0].as_str() {
                    "fail" => Err(ExecError::Failed("exit code 1".into())),
                    "flaky" if first => Err(ExecError::Unreachable("no route".into())),
                    "panic" => panic!("a bug"),
                    "hang" => std::future::pending().await,
                    _ => Ok(()),
                }
            })
        });
        Self {
            fixture,
            commands: self.commands,
        }
    }

    /// Applies `fault` to write number `at`. Returns the counter of writes.
    fn fail_write(&mut self, at: usize, fault: Handling) -> Arc<AtomicUsize> {
        let writes = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&writes);
        let client = self.fixture.server.client_with(Arc::new(move |method, _, _| {
            if method != Method::GET && counter.fetch_add(1, Ordering::SeqCst) == at {
                fault
            } else {
                Handling::Normal
            }
        }));
        self.fixture.ctx.client = client.clone();
        self.fixture.ctx.writer = Writer::new(client, Leadership::always());
        writes
    }

    fn advance_clock(&mut self, seconds: u64) {
        let now = self.fixture.ctx.clock.now() + Duration::from_secs(seconds);
        self.fixture.ctx.clock = Clock::new(move || now);
    }

    fn log(&self) -> String {
        self.commands
            .lock()
            .unwrap()
            .iter()
            .map(|c| c.args.join(" "))
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Reconciles all Snapshots until nothing changes, and returns the commands so far.
    async fn settle(&self) -> String {
        settle(&self.fixture, async || {
            for child in self.fixture.children() {
                self.fixture
                    .reconcile_snapshot(child["metadata"]["name"].as_str().unwrap())
                    .await;
            }
            // Hooks run in tasks of their own. On the paused clock, this lets them finish or time out.
            tokio::time::sleep(Duration::from_secs(60)).await;
        })
        .await;
        self.log()
    }

    fn snapshot(&self) -> Value {
        self.fixture.server.get(&snapshot_path("a")).unwrap()
    }

    fn condition(&self, kind: &str) -> (String, String, String) {
        self.fixture.condition(&self.snapshot(), kind)
    }
}

#[tokio::test(start_paused = true)]
async fn live_device_of_a_running_pod_is_doubtful_unless_hooks_pause_it() {
    for (method, before, after, phase, is_doubtful) in [
        ("Direct", &[][..], &[][..], "Running", true),
        ("Direct", &[], &[], "Succeeded", false),
        ("Direct", &["flush"], &[], "Running", true),
        ("Direct", &["freeze"], &["thaw"], "Running", false),
        ("Snapshot", &[], &[], "Running", false),
    ] {
        let test = Test::new(method, hooks(before), hooks(after));
        let fixture = &test.fixture;
        let make_block = |pvc: &mut Value| pvc["spec"]["volumeMode"] = json!("Block");
        fixture.server.edit(crate::backup::csi::SOURCE, make_block);
        pod(fixture, "db", json!({}), "data", phase);
        test.settle().await;
        if method == "Snapshot" {
            crate::backup::csi::advance(fixture).await;
        }

        let job = fixture.job_of("a").expect(method);
        let item = &crate::jobs::pod_fields::work(&job)["operation"]["backup"]["items"][0];
        let tag = item["tags"]["kopiur-meta"].as_str().unwrap();
        assert_eq!(
            tag.contains(r#""doubtfulDatabases":{"disk.img":"BlockDevice"}"#),
            is_doubtful,
            "{item}"
        );
        assert_eq!(item["hasHooks"] == true, !before.is_empty(), "{item}");
        assert_eq!(item["isPaused"] == true, !after.is_empty(), "{item}");
    }
}

#[tokio::test(start_paused = true)]
async fn application_resumes_as_soon_as_the_volume_snapshot_is_taken() {
    let test = Test::freezing("Snapshot");
    assert_eq!(test.settle().await, "freeze");
    test.fixture.server.edit(SNAPSHOT, |s| {
        s["status"] = json!({ "creationTime": "2026-01-01T00:00:00Z" })
    });
    assert_eq!(test.settle().await, "freeze thaw");
    run_driver(&test.fixture);
    test.settle().await;
    test.fixture.complete_backup("a").await;
    assert_eq!(test.settle().await, "freeze thaw");
    assert_eq!(test.condition("HooksSucceeded").0, "True");
}

#[tokio::test(start_paused = true)]
async fn backup_has_a_time_limit_only_if_it_keeps_the_application_paused() {
    for (method, after, limit) in [
        ("Direct", hooks(&["thaw"]), json!(48 * 3600)),
        ("Direct", hooks(&[]), Value::Null),
        ("Snapshot", hooks(&["thaw"]), Value::Null),
    ] {
        let test = Test::new(method, hooks(&["freeze"]), after);
        test.settle().await;
        if method == "Snapshot" {
            run_driver(&test.fixture);
            test.settle().await;
        }
        let job = test.fixture.server.get(&format!("{JOBS}/a")).unwrap();
        assert_eq!(job["spec"]["activeDeadlineSeconds"], limit, "{method}");
    }
}

/// The test starts no reconcile workers, so only the VolumeSnapshot watch can requeue the Snapshot. The clock is simulated.
#[tokio::test(start_paused = true)]
async fn pause_ends_on_the_event_of_the_volume_snapshot() {
    let test = Test::freezing("Snapshot");
    assert_eq!(test.settle().await, "freeze");
    let Fixture { server, ctx } = test.fixture;
    let ctx = Arc::new(ctx);
    tokio::spawn(watch_volume_snapshots(Arc::clone(&ctx)));
    let queue = &ctx.queues.snapshots;
    let reconcile_queued = async || {
        while let Ok(key) = tokio::time::timeout(Duration::from_millis(100), queue.take()).await {
            reconcile_snapshot(&ctx, &key).await.unwrap();
            queue.done(key, Next::AwaitChange);
        }
        test.commands.lock().unwrap().last().unwrap().args.join(" ")
    };
    assert_eq!(reconcile_queued().await, "freeze");
    server.edit(SNAPSHOT, |s| {
        s["status"] = json!({ "creationTime": "2026-01-01T00:00:00Z" })
    });
    server.notify();
    assert_eq!(reconcile_queued().await, "thaw");
}

#[tokio::test(start_paused = true)]
async fn safety_backup_runs_no_hooks_excludes_nothing_and_is_tagged() {
    let test = Test::freezing("Direct");
    test.fixture.server.edit(&policy_path(), |p| {
        p["spec"]["files"] = json!({ "ignoreRules": ["/pgdata"], "ignoreCacheDirs": true })
    });
    test.fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["annotations"] = json!({ names::SAFETY_BACKUP: "true" })
    });
    assert_eq!(test.settle().await, "");
    let work = crate::jobs::pod_fields::work(&test.fixture.job_of("a").unwrap());
    let tag = work["operation"]["backup"]["items"][0]["tags"]["kopiur-meta"]
        .as_str()
        .unwrap();
    assert!(tag.contains(r#""safety":true"#), "{tag}");
    assert_eq!(
        work["operation"]["backup"]["items"][0]["options"],
        json!({ "ignore": holdfast_core::restore::system_directory_rules(), "ignoreCacheDirs": false })
    );
}

#[tokio::test(start_paused = true)]
async fn restart_between_the_hooks_fails_the_backup_and_hides_it_from_restores() {
    let restarted = json!({ "status": { "containerStatuses": [
        { "name": "main", "image": "", "imageID": "", "ready": true, "restartCount": 1 },
    ] } });
    for change in [restarted, json!({ "metadata": { "uid": "replacement" } })] {
        let test = Test::freezing("Direct");
        assert_eq!(test.settle().await, "freeze");
        test.fixture
            .server
            .edit(&format!("{PODS}/db"), |pod| merge(pod, &change));
        test.fixture.complete_backup("a").await;
        assert_eq!(test.settle().await, "freeze thaw");
        test.fixture.assert_cause(
            &test.snapshot(),
            "HooksSucceeded",
            "HookFailed",
            "Pod db restarted",
        );
        let status = test.snapshot()["status"].take();
        assert_eq!(
            (&status["phase"], &status["snapshot"]["kopiaSnapshotID"]),
            (&json!("Failed"), &json!("id-a")),
            "{status}"
        );
        test.fixture
            .restore_of(json!({ "source": { "identity": null, "fromPolicy": { "name": "p" } } }));
        test.fixture.reconcile_restore().await;
        let query = crate::jobs::pod_fields::work(&test.fixture.job_of("back-restore-find").expect("a Job"));
        assert_eq!(query["operation"]["resolve"]["wanted"]["failed"], json!(["id-a"]));
    }
}

#[tokio::test(start_paused = true)]
async fn scheduled_backup_resumes_the_application_between_its_three_retries() {
    let test = Test::freezing("Direct");
    test.fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["ownerReferences"] =
            json!([{ "apiVersion": names::API_VERSION, "kind": "SnapshotSchedule", "name": "nightly", "uid": "s" }]);
    });
    for attempt in 1..=4 {
        assert!(test.settle().await.ends_with("freeze"), "{attempt}");
        crate::jobs::stuck_jobs::reject_pods(&test.fixture, &format!("{JOBS}/a"), 301);
        assert_eq!(test.settle().await, ["freeze thaw"].repeat(attempt).join(" "));
        assert_eq!(
            test.snapshot()["status"]["phase"],
            if attempt < 4 { "Pending" } else { "Failed" }
        );
        test.fixture.server.edit(&snapshot_path("a"), |s| {
            if attempt < 4 {
                s["status"]["interrupted"]["nextAttemptAt"] = json!("2026-01-01T00:00:00Z");
                s["status"]["hooks"]["postCompletedAt"] = json!("2026-01-01T00:00:00Z");
            }
        });
    }
}

#[tokio::test(start_paused = true)]
async fn restart_after_the_backup_has_ended_is_harmless() {
    let test = Test::freezing("Direct");
    assert_eq!(test.settle().await, "freeze");
    test.fixture.complete_backup("a").await;
    test.fixture.server.edit(&format!("{PODS}/db"), |pod| {
        pod["metadata"]["uid"] = json!("replacement")
    });
    assert_eq!(test.settle().await, "freeze thaw");
    assert_eq!(test.snapshot()["status"]["phase"], "Succeeded");
    assert_eq!(test.condition("HooksSucceeded").0, "True");
}

#[tokio::test(start_paused = true)]
async fn volume_snapshot_is_taken_again_after_a_restart_between_the_hooks() {
    let mut test = Test::freezing("Snapshot");
    assert_eq!(test.settle().await, "freeze");
    let server = &test.fixture.server;
    server.edit(&format!("{PODS}/db"), |pod| {
        pod["metadata"]["uid"] = json!("replacement")
    });
    server.edit(SNAPSHOT, |s| {
        s["status"] = json!({ "creationTime": "2026-01-01T00:00:00Z" })
    });
    assert_eq!(test.settle().await, "freeze thaw");
    assert_eq!(
        (test.fixture.server.get(SNAPSHOT), test.fixture.job_of("a")),
        (None, None)
    );
    test.advance_clock(60);
    assert_eq!(test.settle().await, "freeze thaw freeze");
}

#[tokio::test(start_paused = true)]
async fn volume_snapshot_that_is_read_despite_a_restart_is_tagged_as_inconsistent() {
    let test = Test::freezing("Snapshot");
    assert_eq!(test.settle().await, "freeze");
    let server = &test.fixture.server;
    server.edit(&format!("{PODS}/db"), |pod| {
        pod["metadata"]["uid"] = json!("replacement")
    });
    // The last attempt. The earlier ones would only repeat the test above.
    server.edit(&snapshot_path("a"), |s| {
        s["status"]["hooks"]["preAttempts"] = json!(3)
    });
    server.edit(
        SNAPSHOT,
        |s| {
            s["status"] =
                json!({ "creationTime": "2026-01-01T00:00:00Z", "readyToUse": true, "restoreSize": "1Gi" })
        },
    );
    assert_eq!(test.settle().await, "freeze thaw");
    let job = test
        .fixture
        .job_of("a")
        .unwrap_or_else(|| panic!("no Job: {}", test.snapshot()));
    let tags = crate::jobs::pod_fields::work(&job)["operation"]["backup"]["items"][0]["tags"].take();
    let tag = tags["kopiur-meta"].as_str().unwrap();
    assert!(tag.contains(r#""inconsistent":true"#), "{tag}");
}

#[tokio::test(start_paused = true)]
async fn after_hooks_run_when_the_job_fails_or_snapshot_and_policy_are_deleted() {
    for deleted in [false, true] {
        let test = Test::freezing("Direct");
        assert_eq!(test.settle().await, "freeze");
        if deleted {
            test.fixture.server.remove(&policy_path());
            test.fixture.server.edit(&snapshot_path("a"), |s| {
                s["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z")
            });
        } else {
            test.fixture.end(&format!("{JOBS}/a"), "", false);
        }
        let test = test.restarted();
        let queued = holdfast_operator::cache::Dirty::Snapshot(ObjectKey::new("backup", "a"));
        assert!(test.fixture.ctx.cache.everything().contains(&queued));
        assert_eq!(test.settle().await, "freeze thaw");
        assert_eq!(
            test.snapshot()["metadata"]["finalizers"],
            json!([names::FINALIZER])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_deleted_during_its_hooks_releases_its_slot() {
    let mut test = Test::new("Direct", hooks(&["hang"]), hooks(&["thaw"]));
    test.fixture.ctx.settings.max_concurrent_jobs = 1;
    let fixture = &test.fixture;
    let mut second = test.snapshot();
    second["metadata"]["name"] = json!("b");
    second["metadata"]["uid"] = json!("u-b");
    fixture.server.put(&snapshot_path("b"), second);
    let reason = || {
        let second = fixture.server.get(&snapshot_path("b")).unwrap();
        fixture.condition(&second, "Ready").1
    };
    fixture.runs("a").await;
    fixture.runs("b").await;
    assert_eq!(reason(), "ConcurrencyLimitReached");
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z")
    });
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile_snapshot("b").await;
    assert_eq!(reason(), "WaitingForBackup");
}

#[tokio::test(start_paused = true)]
async fn failure_or_timeout_stops_only_the_before_hooks_unless_tolerated() {
    for (command, tolerated) in [
        ("fail", false),
        ("fail", true),
        ("hang", false),
        ("hang", true),
        ("panic", false),
    ] {
        let mut list = hooks(&[command, "next"]);
        merge(
            &mut list[0]["workloadExec"],
            &json!({ "timeout": "2s", "continueOnFailure": tolerated }),
        );
        let test = Test::new("Direct", list.clone(), list);
        test.settle().await;
        assert_eq!(test.fixture.job_of("a").is_some(), tolerated);
        if tolerated {
            test.fixture.complete_backup("a").await;
        }
        let (rest, phase) = if tolerated {
            (" next", "Succeeded")
        } else {
            ("", "Failed")
        };
        assert_eq!(test.settle().await, format!("{command}{rest} {command} next"));
        assert_eq!(test.snapshot()["status"]["phase"], phase);
        assert!(
            test.condition("HooksSucceeded")
                .2
                .contains("afterSnapshot[0] failed in pod db")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn unreachable_after_hook_is_retried() {
    let test = Test::new("Direct", hooks(&["fail"]), hooks(&["flaky", "next"]));
    assert_eq!(test.settle().await, "fail flaky flaky next");
}

#[tokio::test(start_paused = true)]
async fn both_lists_run_in_the_selected_pod_and_container() {
    let list = json!([{ "workloadExec": { "command": ["sync", "/data"], "container": "side", "podSelector": {
        "matchLabels": { "app": "db" }, "matchExpressions": [{ "key": "role", "operator": "NotIn", "values": ["replica"] }],
    } } }]);
    let unmatched = Test::new("Snapshot", list.clone(), json!([]));
    assert_eq!(unmatched.settle().await, "");
    assert!(unmatched.condition("Stalled").2.contains("no running pod"));

    let test = Test::new("Snapshot", list.clone(), list);
    for (name, labels, pvc, phase) in [
        ("b", json!({ "app": "web" }), "data", "Running"),
        ("c", json!({ "app": "db", "role": "replica" }), "data", "Running"),
        ("d", json!({ "app": "db" }), "data", "Pending"),
        ("e", json!({ "app": "db" }), "other", "Running"),
        (
            "f",
            json!({ "app": "db", names::OP_LABEL: "mover" }),
            "data",
            "Running",
        ),
        (
            "f2",
            json!({ "app": "db", names::RESTORE_TEST_LABEL: "db" }),
            "data",
            "Running",
        ),
        ("g", json!({ "app": "db" }), "data", "Running"),
    ] {
        pod(&test.fixture, name, labels, pvc, phase);
    }
    test.settle().await;
    pod(&test.fixture, "a", json!({ "app": "db" }), "data", "Running");
    run_driver(&test.fixture);
    assert_eq!(test.settle().await, "sync /data sync /data");
    let commands = test.commands.lock().unwrap();
    assert!(
        commands.iter().all(|c| c.pod == "g" && c.container == "side"),
        "{commands:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn backup_waits_if_hooks_are_disabled() {
    let mut test = Test::freezing("Direct");
    test.fixture.ctx.settings.hook_namespaces = vec!["other".into()];
    assert_eq!(test.settle().await, "");
    assert_eq!(test.condition("Ready").1, "FeatureDisabled");
    assert!(test.fixture.job_of("a").is_none());
}

#[tokio::test(start_paused = true)]
async fn blocked_backup_resumes_the_application_and_repeats_the_hooks() {
    let mut test = Test::freezing("Direct");
    test.fixture
        .server
        .on_write(|write, _| write.path.contains("/jobs").then_some(StatusCode::FORBIDDEN));
    assert_eq!(test.settle().await, "freeze thaw");
    assert_eq!(test.condition("Ready").1, "ApiRequestRejected");
    test.fixture.server.on_write(|_, _| None);
    test.advance_clock(31);
    assert_eq!(test.settle().await, "freeze thaw freeze");
    assert!(test.fixture.job_of("a").is_some());
}

#[tokio::test(start_paused = true)]
async fn live_volumes_of_a_policy_take_turns() {
    let test = Test::freezing("Direct");
    put(
        &test.fixture,
        "/api/v1/namespaces/backup/persistentvolumeclaims",
        "logs",
        json!({}),
    );
    test.fixture.server.edit(&policy_path(), |p| {
        p["spec"]["sources"] = crate::backup::targets::spec()["sources"].take()
    });
    assert_eq!(test.settle().await, "freeze");
    assert_eq!(test.fixture.server.under(JOBS).len(), 1);
    test.fixture.complete_backup("a").await;
    assert_eq!(test.settle().await, "freeze thaw freeze");
    assert_eq!(test.fixture.server.under(JOBS).len(), 2);
}

/// Runs a backup whose operator crashes at write number `at`. Returns the number of writes.
async fn back_up_with_crash(method: &str, at: usize, fault: Handling) -> usize {
    let mut test = Test::freezing(method);
    let writes = test.fail_write(at, fault);
    let key = ObjectKey::new("backup", "a");
    for _ in 0..22 {
        let reconcile = Box::pin(reconcile_snapshot(&test.fixture.ctx, &key));
        let result = tokio::time::timeout(Duration::from_secs(5), reconcile).await;
        if !matches!(result, Ok(Ok(_))) {
            test = test.restarted();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        test.advance_clock(20);
        let running = test
            .fixture
            .job_of("a")
            .is_some_and(|job| job["status"]["conditions"].is_null());
        let copying = test
            .fixture
            .server
            .get(SNAPSHOT)
            .is_some_and(|s| s["status"]["readyToUse"] != true);
        if copying || (running && method == "Direct") {
            assert!(
                test.log().ends_with("freeze"),
                "{method}, {fault:?} at {at}: {}",
                test.log()
            );
        }
        run_driver(&test.fixture);
        if running {
            test.fixture.end(
                &format!("{JOBS}/a"),
                &crate::jobs::stuck_jobs::backup_result(),
                true,
            );
        }
    }
    let log = test.log();
    let snapshot = test.snapshot();
    let case = format!("{method}, {fault:?} at {at}: {log}: {snapshot}");
    assert!(log.ends_with("thaw") && !log.contains("freeze freeze"), "{case}");
    assert_eq!(snapshot["status"]["phase"], "Succeeded", "{case}");
    assert_eq!(
        snapshot["metadata"]["finalizers"],
        json!([names::FINALIZER]),
        "{case}"
    );
    writes.load(Ordering::SeqCst)
}

#[tokio::test(start_paused = true)]
async fn crash_at_any_write_neither_skips_a_hook_nor_leaves_the_application_paused() {
    for method in ["Direct", "Snapshot"] {
        let writes = back_up_with_crash(method, usize::MAX, Handling::Normal).await;
        assert!(writes >= 10, "{writes}");
        for at in 0..writes {
            for fault in [Handling::NoResponse, Handling::Ignored] {
                back_up_with_crash(method, at, fault).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_clone_fails_before_the_application_resumes() {
    for (minutes, commands, phase) in [(14, "freeze", "Running"), (16, "freeze thaw", "Failed")] {
        let test = Test::freezing("Clone");
        test.settle().await;
        super::mounts::copy_slowly(&test.fixture, minutes);

        assert_eq!(test.settle().await, commands);
        assert_eq!(test.snapshot()["status"]["phase"], phase);
    }
}
