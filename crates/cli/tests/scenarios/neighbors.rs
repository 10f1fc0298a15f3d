//! Tests that finished Jobs, and the failure of one request, do not hold up other work.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_api::names;
use http::{Method, StatusCode};
use serde_json::json;

use super::{Fault, Op, TestEnv};

#[tokio::test(start_paused = true)]
async fn finished_jobs_give_way_when_a_quota_refuses_a_job() {
    let env = TestEnv::protected().await;
    env.add_application("blog", "blog", &["posts"]).await;
    env.init("-n blog").await;
    env.ok("protect deployment/blog -n blog").await;
    let done = json!([{ "type": "Complete", "status": "True" }]);
    let own = json!({ "spec": { "ttlSecondsAfterFinished": 3600 }, "status": { "conditions": done } });
    env.put("jobs/migrate", own);
    env.server.limit_jobs(3);

    for _ in 0..4 {
        env.ok("backup wiki --timeout 1m").await;
    }
    env.ok("rollback wiki --yes --timeout 5m").await;
    let request = json!({ "metadata": { "annotations": { names::SCAN_REQUESTED_AT: "now" } } });
    env.ok("backup wiki --timeout 1m").await;
    env.put("repositories/nas", request);
    env.settle().await;
    let catalog = env.get("repositories/nas")["status"]["catalog"].take();
    assert!(catalog["lastError"].is_null(), "{catalog}");
    assert!(
        catalog.to_string().contains("\"now\""),
        "the scan has run: {catalog}"
    );

    assert!(env.get("jobs/migrate").is_object());
    let jobs = env.list("jobs");
    assert!(jobs.iter().any(|job| job["metadata"]["namespace"] == "blog"));
}

#[tokio::test(start_paused = true)]
async fn finished_jobs_do_not_keep_a_quota_full_for_the_tenants_own_jobs() {
    for key in ["count/jobs.batch", "count/pods"] {
        let env = TestEnv::protected().await;
        let set_usage = async |used: &str| {
            let hard = json!({ key: "3" });
            let status = json!({ "hard": hard, "used": { key: used } });
            env.put(
                "resourcequotas/cap",
                json!({ "spec": { "hard": hard }, "status": status }),
            );
            env.advance("30s").await;
        };
        env.set_fault(Op::Backup, Fault::Stall);
        env.ok("backup wiki --wait=false").await;

        set_usage("2").await;
        assert_eq!(env.names("jobs").len(), 2);
        set_usage("3").await;
        assert_eq!(env.names("jobs").len(), 1, "only the running Job stays");
        env.clear_faults();
        env.advance("1m").await;
        assert_eq!(env.names("jobs"), [""; 0]);

        env.delete("resourcequotas/cap");
        env.ok("backup wiki").await;
        env.advance("1m").await;
        assert_eq!(env.names("jobs").len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn volume_that_cannot_be_retained_delays_only_its_own_job() {
    let env = TestEnv::protected().await;
    let set_directory = |path: Option<&str>| {
        env.put(
            "storageclasses/standard",
            json!({ "parameters": { "fixedDirectory": path } }),
        );
    };
    let has_job_with = |pvc: &str| {
        env.list("jobs").iter().any(|job| {
            job["spec"]["template"]["spec"]["volumes"]
                .to_string()
                .contains(pvc)
        })
    };

    set_directory(Some("/volumes/shop"));
    let cache = json!({ "spec": { "mover": { "cache": { "mode": "Persistent" } } } });
    env.put("snapshotpolicies/wiki", cache);
    env.ok("backup wiki").await;
    env.settle().await;

    // The cache's directory now contains that of an application.
    env.server.on_write(|write, _| {
        let retains = write.body["metadata"]["annotations"][names::SHARED_DIRECTORY].is_string();
        retains.then_some(StatusCode::INTERNAL_SERVER_ERROR)
    });
    set_directory(Some("/volumes/shop/blog"));
    env.add_application("shop", "blog", &["posts"]).await;
    set_directory(None);
    let sources = json!([{ "pvc": { "name": "posts" } }]);
    let spec = json!({ "repository": { "name": "nas" }, "sources": sources, "copyMethod": "Direct" });
    env.put("snapshotpolicies/blog", json!({ "spec": spec }));
    env.ok("backup blog").await;
    assert!(has_job_with("posts"));

    for pvc in ["persistentvolumeclaims/data", "persistentvolumeclaims/posts"] {
        env.put(
            pvc,
            json!({ "metadata": { "finalizers": ["kubernetes.io/pvc-protection"] } }),
        );
        env.delete(pvc);
    }
    env.advance("1m").await;
    assert!(!has_job_with("posts"));
    assert!(has_job_with(names::CACHE_PREFIX));

    env.server.on_write(|_, _| None);
    env.advance("1m").await;
    assert!(!has_job_with(names::CACHE_PREFIX));
}

#[tokio::test(start_paused = true)]
async fn result_of_a_scan_survives_a_retry() {
    for (method, text) in [(Method::PATCH, "lastRefreshAt"), (Method::DELETE, "nas-list")] {
        let env = TestEnv::protected().await.replace_cluster().await;
        let count = Arc::new(AtomicUsize::new(0));
        let seen = Arc::clone(&count);
        env.server.on_write(move |write, _| {
            let is_match = write.method == method && format!("{} {}", write.path, write.body).contains(text);
            (is_match && seen.fetch_add(1, Ordering::Relaxed) == 0)
                .then_some(StatusCode::INTERNAL_SERVER_ERROR)
        });

        env.init("--existing").await;
        env.settle().await;

        assert!(count.load(Ordering::Relaxed) > 1, "{text}");
        for write in env.server.writes(&Method::PATCH, "/repositories/") {
            assert!(
                !write.body.to_string().contains("never arrived"),
                "{}",
                write.body
            );
        }
        env.ok("restore --all --yes").await;
    }
}
