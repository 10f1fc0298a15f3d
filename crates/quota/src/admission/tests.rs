//! Unit tests of the quota admission webhook: concurrency, reservations and HTTP responses.

use super::handler::handle;
use super::*;
use axum::extract::State;
use axum::http::StatusCode;
use futures::future::join_all;
use holdfast_api::names;
use holdfast_quota_core::admission::{AdmitReason, LedgerState, Quota, RejectReason, in_flight};
use holdfast_quota_core::reservations::MAX_PER_NAMESPACE;
use holdfast_quota_core::{Application, Ledger, Usage};
use holdfast_runtime::leader::Leadership;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// A fake quota source with zero usage and configurable limits.
#[derive(Default)]
struct Fake {
    hard: Mutex<BTreeMap<String, String>>,
    jobs: Mutex<BTreeMap<String, JobSeen>>,
    seen_names: Mutex<BTreeSet<String>>,
    /// When the BackupJob watch stalled.
    silent_since: Mutex<Option<Instant>>,
}

impl QuotaSource for Fake {
    fn namespace_state(&self, namespace: &str, reservations: &Reservations) -> NamespaceState {
        NamespaceState {
            namespace: namespace.to_owned(),
            quotas: vec![Quota {
                name: "cap".into(),
                hard: self.hard.lock().clone(),
                ..Quota::default()
            }],
            ledger_state: LedgerState::Current(Usage::default()),
            in_flight: in_flight(&Ledger::default(), reservations, namespace),
        }
    }

    fn tenants(&self) -> Tenants {
        Tenants {
            live: Arc::new(["tenant-acme".into(), "tenant-other".into()].into()),
            ..Tenants::default()
        }
    }

    fn is_synced(&self) -> bool {
        true
    }

    fn limit_changes(&self) -> tokio::sync::watch::Receiver<u64> {
        tokio::sync::watch::channel(0).1
    }

    fn is_floor_due(&self, request: &Request) -> bool {
        request.application.name == "floor-due"
    }

    fn has_job_named(&self, _: &str, name: &str) -> bool {
        self.seen_names.lock().contains(name)
    }

    fn job(&self, uid: &str) -> JobSeen {
        self.jobs.lock().get(uid).copied().unwrap_or(JobSeen::Unseen)
    }

    fn job_watch_idle_for(&self) -> Option<Duration> {
        let since = *self.silent_since.lock();
        Some(since.map_or(Duration::ZERO, |since| since.elapsed()))
    }
}

/// A fake name lookup that counts its calls.
#[derive(Default)]
struct Server {
    exist: BTreeSet<String>,
    down: bool,
    calls: Mutex<usize>,
}

impl JobLookup for Server {
    fn exists<'a>(&'a self, namespace: &'a str, name: &'a str) -> super::lookup::LookupFuture<'a> {
        *self.calls.lock() += 1;
        let result = if self.down {
            Err(LookupError {
                namespace: namespace.into(),
                name: name.into(),
                cause: "no answer".into(),
            })
        } else {
            Ok(self.exist.contains(name))
        };
        Box::pin(async move { result })
    }
}

#[derive(Default)]
struct FakeMetrics(Mutex<Vec<&'static str>>);

impl AdmissionMetrics for FakeMetrics {
    fn record_decision(&self, reason: &'static str, _: Duration) {
        self.0.lock().push(reason);
    }
    fn reserved(&self, _: usize) {}
}

struct Fixture {
    source: Arc<Fake>,
    server: Arc<Server>,
    admission: Arc<AdmissionWebhook>,
    rejections: tokio::sync::mpsc::Receiver<PlanNotice>,
}

fn fixture(count: &str, server: Server) -> Fixture {
    fixture_with(count, server, Leadership::always())
}

fn fixture_with(count: &str, server: Server, leadership: Leadership) -> Fixture {
    let source = Arc::new(Fake::default());
    if !count.is_empty() {
        let limit = (names::QUOTA_COUNT.to_owned(), count.to_owned());
        source.hard.lock().extend([limit]);
    }
    let server = Arc::new(server);
    let (plans, rejections) = PlanNotifier::new();
    let admission = AdmissionWebhook::new(
        source.clone(),
        server.clone(),
        leadership,
        Arc::new(FakeMetrics::default()),
        plans,
    );
    admission.taken_over(1, []);
    Fixture {
        source,
        server,
        admission,
        rejections,
    }
}

fn application(name: &str) -> Application {
    Application {
        group: "apps.cozystack.io".into(),
        kind: "Postgres".into(),
        name: name.into(),
    }
}

fn request(uid: &str) -> Request {
    Request {
        namespace: "tenant-acme".into(),
        uid: uid.into(),
        application: application(uid),
        class: String::new(),
        name_exists: NameExists::Unobserved,
        operation: Operation::Create,
        dry_run: false,
    }
}

fn admitted(decision: &Decision) -> bool {
    match decision {
        Decision::Admit(_) => true,
        Decision::AlreadyExists | Decision::Reject { .. } => false,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn fifty_concurrent_requests_for_one_slot_admit_exactly_one() {
    for _ in 0..20 {
        let fixture = fixture("1", Server::default());
        let calls = (0..50).map(|n| {
            let admission = Arc::clone(&fixture.admission);
            tokio::spawn(async move {
                let name = format!("job-{n}");
                admission.admit(request(&name), &name).await.expect("an answer")
            })
        });
        let answers = join_all(calls).await;
        let count = answers
            .iter()
            .filter(|a| admitted(a.as_ref().expect("no panic")))
            .count();
        assert_eq!(count, 1);
    }
}

#[tokio::test]
async fn dry_run_is_decided_without_reserving() {
    let fixture = fixture("1", Server::default());
    let dry = Request {
        dry_run: true,
        ..request("dry")
    };
    assert!(admitted(
        &fixture
            .admission
            .admit(dry.clone(), "dry")
            .await
            .expect("an answer")
    ));
    assert_eq!(fixture.admission.release_recorded(), 0, "something was reserved");
    assert!(admitted(
        &fixture
            .admission
            .admit(request("real"), "real")
            .await
            .expect("an answer")
    ));
    assert!(!admitted(
        &fixture.admission.admit(dry, "dry").await.expect("an answer")
    ));
}

#[tokio::test]
async fn existing_name_returns_409_regardless_of_limit() {
    let server = Server {
        exist: ["there".to_owned()].into(),
        ..Server::default()
    };
    let fixture = fixture("0", server);
    let result = fixture
        .admission
        .admit(request("new"), "there")
        .await
        .expect("an answer");
    assert_eq!(result, Decision::AlreadyExists);
    fixture.source.hard.lock().clear();
    fixture.source.seen_names.lock().insert("there".into());
    let result = fixture
        .admission
        .admit(request("new"), "there")
        .await
        .expect("an answer");
    assert_eq!(result, Decision::AlreadyExists);
    assert_eq!(
        fixture.admission.release_recorded(),
        0,
        "quota was reserved for a duplicate name"
    );
}

/// The common case costs no API request.
#[tokio::test]
async fn admission_looks_up_only_cached_names() {
    let fixture = fixture("5", Server::default());
    assert!(admitted(
        &fixture
            .admission
            .admit(request("a"), "fresh")
            .await
            .expect("an answer")
    ));
    assert_eq!(*fixture.server.calls.lock(), 0);
    // A deleted job that is still cached can be recreated.
    fixture.source.seen_names.lock().insert("gone".into());
    assert!(admitted(
        &fixture
            .admission
            .admit(request("b"), "gone")
            .await
            .expect("an answer")
    ));
    assert_eq!(*fixture.server.calls.lock(), 1);
}

#[tokio::test]
async fn failed_name_lookup_returns_error() {
    let fixture = fixture(
        "0",
        Server {
            down: true,
            ..Server::default()
        },
    );
    let error = fixture
        .admission
        .admit(request("a"), "a")
        .await
        .expect_err("no decision");
    assert!(error.to_string().contains("try again"), "{error}");
}

/// Invariant 9 (`docs/design.md#invariants`): a stalled watch does not prove that a job is absent.
#[tokio::test(start_paused = true)]
async fn reservation_expires_only_after_stalled_watch_recovers() {
    let fixture = fixture("1", Server::default());
    assert!(admitted(
        &fixture
            .admission
            .admit(request("one"), "one")
            .await
            .expect("an answer")
    ));
    *fixture.source.silent_since.lock() = Some(Instant::now());
    tokio::time::advance(Duration::from_secs(3_600)).await;
    fixture.admission.expire();
    assert!(!admitted(
        &fixture
            .admission
            .admit(request("two"), "two")
            .await
            .expect("an answer")
    ));
    *fixture.source.silent_since.lock() = None;
    fixture.admission.expire();
    assert!(admitted(
        &fixture
            .admission
            .admit(request("two"), "two")
            .await
            .expect("an answer")
    ));
}

/// A job rejected by a later admission plugin does not leak its reservation.
#[tokio::test(start_paused = true)]
async fn reservation_expires_after_ninety_seconds_unless_job_exists() {
    let fixture = fixture("2", Server::default());
    assert!(admitted(
        &fixture
            .admission
            .admit(request("lost"), "lost")
            .await
            .expect("an answer")
    ));
    assert!(admitted(
        &fixture
            .admission
            .admit(request("seen"), "seen")
            .await
            .expect("an answer")
    ));
    fixture.source.jobs.lock().insert("seen".into(), JobSeen::Seen);
    tokio::time::advance(Duration::from_secs(89)).await;
    fixture.admission.expire();
    assert!(!admitted(
        &fixture
            .admission
            .admit(request("third"), "third")
            .await
            .expect("an answer")
    ));
    tokio::time::advance(Duration::from_secs(2)).await;
    fixture.admission.expire();
    assert!(admitted(
        &fixture
            .admission
            .admit(request("third"), "third")
            .await
            .expect("an answer")
    ));
    assert!(!admitted(
        &fixture
            .admission
            .admit(request("fourth"), "fourth")
            .await
            .expect("an answer")
    ));
    fixture
        .source
        .jobs
        .lock()
        .insert("seen".into(), JobSeen::Recorded);
    assert_eq!(fixture.admission.release_recorded(), 1, "only the third is left");
}

#[tokio::test]
async fn takeover_reserves_listed_jobs_that_are_not_recorded() {
    let fixture = fixture("3", Server::default());
    fixture.source.jobs.lock().extend([
        ("recorded".to_owned(), JobSeen::Recorded),
        ("over".to_owned(), JobSeen::Recorded),
        ("running".to_owned(), JobSeen::Seen),
    ]);
    let listed = |uid: &str| ListedJob {
        uid: uid.into(),
        namespace: "tenant-acme".into(),
        application: application(uid),
    };
    let all = [
        listed("recorded"),
        listed("over"),
        listed("running"),
        listed("unseen"),
    ];
    fixture.admission.taken_over(1, all);
    assert_eq!(
        fixture
            .source
            .namespace_state("tenant-acme", &fixture.admission.reservations())
            .in_flight
            .len(),
        2
    );
    assert!(admitted(
        &fixture
            .admission
            .admit(request("a"), "a")
            .await
            .expect("an answer")
    ));
    assert!(!admitted(
        &fixture
            .admission
            .admit(request("b"), "b")
            .await
            .expect("an answer")
    ));
}

#[tokio::test]
async fn only_limited_namespaces_are_rejected_during_takeover() {
    let fixture = fixture("3", Server::default());
    fixture.admission.taken_over(0, []);
    let result = fixture
        .admission
        .admit(request("a"), "a")
        .await
        .expect("an answer");
    let Decision::Reject { reason, message, .. } = result else {
        panic!("{result:?}");
    };
    assert_eq!(reason, RejectReason::LeaderChanged);
    assert!(message.contains("try again"), "{message}");
    fixture.source.hard.lock().clear();
    let result = fixture
        .admission
        .admit(request("a"), "a")
        .await
        .expect("an answer");
    assert_eq!(result, Decision::Admit(AdmitReason::NoLimit));
}

#[tokio::test(start_paused = true)]
async fn shutdown_stops_admission_and_waits_for_reservations() {
    let fixture = fixture("3", Server::default());
    assert!(admitted(
        &fixture
            .admission
            .admit(request("a"), "a")
            .await
            .expect("an answer")
    ));
    assert!(
        !fixture.admission.close(Duration::from_secs(3)).await,
        "the job is not recorded yet"
    );
    assert!(!fixture.admission.is_open());
    fixture.source.jobs.lock().insert("a".into(), JobSeen::Recorded);
    assert!(fixture.admission.close(Duration::from_secs(3)).await);
}

fn job(application: &str) -> Value {
    json!({
        "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "BackupJob",
        "metadata": { "name": "db-29790000", "namespace": "tenant-acme", "uid": "uid-1" },
        "spec": {
            "planRef": { "name": "db" },
            "applicationRef": { "apiGroup": "apps.cozystack.io", "kind": "Postgres", "name": application },
            "backupClassName": "standard",
        },
    })
}

fn review(operation: &str, object: Value, old: Value, dry_run: bool) -> Value {
    let version = |kind: &str| json!({ "group": "backups.cozystack.io", "version": "v1alpha1", kind: kind });
    json!({
        "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
        "request": {
            "uid": "call-1",
            "kind": { "group": "backups.cozystack.io", "version": "v1alpha1", "kind": "BackupJob" },
            "resource": { "group": "backups.cozystack.io", "version": "v1alpha1", "resource": "backupjobs" },
            "requestKind": version("kind"),
            "name": "db-29790000", "namespace": "tenant-acme",
            "operation": operation, "userInfo": { "groups": ["system:masters"] },
            "object": object, "oldObject": old, "dryRun": dry_run,
        },
    })
}

async fn post(admission: &Arc<AdmissionWebhook>, review: Value) -> (StatusCode, Value) {
    let response = handle(State(Arc::clone(admission)), review.to_string().into()).await;
    let status = response.status();
    let body = axum::body::to_bytes(response.into_body(), 1 << 20)
        .await
        .expect("a body");
    let value = serde_json::from_slice(&body)
        .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(&body).into_owned()));
    (status, value)
}

/// The message matches native quota errors, and administrators are not exempt.
#[tokio::test]
async fn rejection_matches_native_format_and_notifies_plan_unless_dry_run() {
    let mut fixture = fixture("0", Server::default());
    let (_, dry) = post(&fixture.admission, review("CREATE", job("db"), Value::Null, true)).await;
    assert_eq!(dry["response"]["allowed"], false);
    let (status, result) = post(
        &fixture.admission,
        review("CREATE", job("db"), Value::Null, false),
    )
    .await;
    assert_eq!(status, StatusCode::OK);
    let response = &result["response"];
    assert_eq!(response["uid"], "call-1");
    assert_eq!(response["allowed"], false);
    assert_eq!(response["status"]["code"], 403);
    assert_eq!(response["status"]["reason"], "Forbidden");
    assert_eq!(
        response["status"]["message"],
        "backupjobs.backups.cozystack.io \"db-29790000\" is forbidden: exceeded quota: cap, requested: \
         backups.cozystack.io/count=1, used: backups.cozystack.io/count=0, limited: backups.cozystack.io/count=0"
    );
    let Ok(PlanNotice::Rejected(reported)) = fixture.rejections.try_recv() else {
        panic!("the rejection was not reported");
    };
    assert_eq!(
        (reported.plan.as_str(), reported.reason),
        ("db", holdfast_core::reasons::Reason::QuotaExceeded)
    );
    assert!(
        fixture.rejections.try_recv().is_err(),
        "the dry run was reported to the Plan"
    );
}

#[tokio::test]
async fn existing_name_response_is_already_exists() {
    let server = Server {
        exist: ["db-29790000".to_owned()].into(),
        ..Server::default()
    };
    let fixture = fixture("0", server);
    let (_, result) = post(
        &fixture.admission,
        review("CREATE", job("db"), Value::Null, false),
    )
    .await;
    assert_eq!(result["response"]["status"]["code"], 409);
    assert_eq!(result["response"]["status"]["reason"], "AlreadyExists");
}

#[tokio::test]
async fn only_updates_that_change_application_are_checked() {
    let fixture = fixture("0", Server::default());
    let labelled = {
        let mut job = job("db");
        job["metadata"]["labels"] = json!({ "a": "b" });
        job
    };
    let (_, same) = post(&fixture.admission, review("UPDATE", labelled, job("db"), false)).await;
    assert_eq!(same["response"]["allowed"], true);
    let (_, other) = post(
        &fixture.admission,
        review("UPDATE", job("larger"), job("db"), false),
    )
    .await;
    assert_eq!(other["response"]["allowed"], false);
    let mut ended = job("db");
    ended["status"] = json!({ "phase": "Succeeded" });
    let (_, finished) = post(&fixture.admission, review("UPDATE", job("larger"), ended, false)).await;
    assert_eq!(
        finished["response"]["allowed"], true,
        "a finished job starts no backup"
    );
    let (_, deleted) = post(
        &fixture.admission,
        review("DELETE", Value::Null, job("db"), false),
    )
    .await;
    assert_eq!(deleted["response"]["allowed"], true);
}

#[tokio::test]
async fn standby_replica_returns_503() {
    let fixture = fixture_with("", Server::default(), Leadership::standby());
    let (status, cause) = post(
        &fixture.admission,
        review("CREATE", job("db"), Value::Null, false),
    )
    .await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(
        cause
            .as_str()
            .is_some_and(|cause| cause.contains("is not the leader")),
        "{cause}"
    );
}

#[tokio::test]
async fn application_of_started_job_cannot_change_under_a_limit() {
    let at = "2026-01-01T00:00:00Z";
    for (limit, status, allowed) in [
        ("9", json!({}), true),
        ("9", json!({ "startedAt": at }), false),
        ("9", json!({ "phase": "Running" }), false),
        ("", json!({ "phase": "Running" }), true),
    ] {
        // A tenant can keep a job terminating with a finalizer, so that is no exemption.
        for deleted_at in [Value::Null, json!(at)] {
            let fixture = fixture(limit, Server::default());
            let mut old = job("db");
            let mut new = job("other");
            old["status"] = status.clone();
            new["metadata"]["deletionTimestamp"] = deleted_at;
            let (_, result) = post(&fixture.admission, review("UPDATE", new, old, false)).await;
            assert_eq!(
                result["response"]["allowed"], allowed,
                "{limit} {status}: {result}"
            );
        }
    }
}

#[tokio::test]
async fn floor_admits_one_job_above_the_limit() {
    let fixture = fixture("0", Server::default());
    for (uid, reason) in [("first", "AllowedForPruning"), ("second", "QuotaExceeded")] {
        let request = Request {
            application: application("floor-due"),
            ..request(uid)
        };
        assert_eq!(
            fixture.admission.admit(request, uid).await.unwrap().reason(),
            reason
        );
    }
}

#[tokio::test]
async fn names_that_kubernetes_would_not_send_are_denied_and_not_kept() {
    let long = "x".repeat(10_000);
    for (field, value) in [
        ("uid", long.as_str()),
        ("name", "../secrets"),
        ("namespace", "a\nb"),
        ("operation", &long),
        ("object/metadata/uid", &long),
        ("object/spec/applicationRef/apiGroup", &long),
        ("object/spec/applicationRef/kind", &long),
        ("object/spec/applicationRef/name", &long),
        ("object/spec/backupClassName", &long),
        ("object/spec/planRef/name", &long),
    ] {
        let mut fixture = fixture("5", Server::default());
        let mut forged = review("CREATE", job("db"), Value::Null, false);
        *forged.pointer_mut(&format!("/request/{field}")).unwrap() = json!(value);

        let (_, result) = post(&fixture.admission, forged).await;

        assert_eq!(result["response"]["allowed"], false, "{field}");
        assert!(result.to_string().len() < 1_000, "{field}");
        assert_eq!(fixture.admission.release_recorded(), 0, "{field}");
        assert!(fixture.rejections.try_recv().is_err(), "{field}");
    }
}

#[tokio::test]
async fn job_that_cannot_be_reserved_is_admitted_only_without_a_limit() {
    for (limit, is_admitted) in [("", true), ("1000000", false)] {
        let fixture = fixture(limit, Server::default());
        let admits = async |namespace: &str| {
            let request = Request {
                namespace: namespace.into(),
                ..request(namespace)
            };
            admitted(&fixture.admission.admit(request, "job").await.unwrap())
        };
        let jobs = (0..MAX_PER_NAMESPACE).map(|n| ListedJob {
            uid: n.to_string(),
            namespace: "tenant-acme".into(),
            application: application("db"),
        });
        fixture.admission.taken_over(1, jobs);

        assert_eq!(admits("tenant-acme").await, is_admitted);
        assert_eq!(admits("absent").await, is_admitted);
        assert_eq!(fixture.admission.release_recorded(), MAX_PER_NAMESPACE);
        assert!(admits("tenant-other").await);
    }
}
