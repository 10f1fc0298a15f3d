//! Tests which messages a series of checks produces, and how deliveries fail.

use holdfast_api::{Restore, names};
use holdfast_core::reasons::Reason;
use http::StatusCode;
use jiff::SignedDuration;
use kube::api::ListParams;
use serde_json::json;

use super::compact::Compactor;
use super::*;
use crate::client::budget::{Budget, Cost};
use crate::client::connect::scoped;
use crate::client::object_name::ObjectName;
use crate::client::objects::Scope;
use crate::client::pages::Pages;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::inventory::tests::{condition, now};
use crate::diagnosis::{Finding, Severity, checks};
use crate::testing::TestEnv;

/// Checks PVC `db` after one backup a day with these results.
fn after_backups(results: &[bool]) -> Check {
    let mut all = Inventory::default();
    let problem = results.ends_with(&[false]).then_some(("BackupFailed", ""));
    all.insert_policy_with(&["db"], problem.as_slice());
    for (day, succeeded) in (1..).zip(results) {
        all.insert_backup("db", day, *succeeded);
    }
    let mut inventory = Inventory::default();
    let mut compactor = Compactor::default();
    for object in all.objects {
        compactor.add(&mut inventory, object);
    }
    assert!(
        inventory.objects.len() <= 3,
        "the policy, one success and one failure"
    );
    check_of(&inventory)
}

#[test]
fn deleted_namespace_is_sent() {
    let mut inventory = Inventory::default();
    let missing = json!({ "name": "blog", "pvcCount": 1, "lastBackupTime": now(), "since": now(), "severity": "Error" });
    let status = json!({ "pvcHealth": { "summary": "", "missingNamespaces": [missing] } });
    inventory.insert("ClusterRepository", "shared", 1, json!({}), status);
    let text = message_at(0, &mut State::default(), &check_of(&inventory)).unwrap();
    assert!(text.contains("NEW NamespaceMissing: namespace/blog"), "{text}");
}

fn check_of(inventory: &Inventory) -> Check {
    let mut check = Check::default();
    check.add_all(&checks::all(inventory, now()));
    check
}

/// Updates the state as a run at this hour does, and returns its message.
fn message_at(hour: i64, state: &mut State, check: &Check) -> Option<String> {
    let now = now() + SignedDuration::from_hours(hour);
    let changes = Changes::between(&state.errors, check);
    changes.apply(&mut state.errors);
    message::compose(state, &changes, check, now).inspect(|_| state.sent_at = Some(now))
}

#[test]
fn failure_is_sent_once_then_daily_until_a_backup_succeeds() {
    let mut state = State::default();
    for (hour, results, expected) in [
        (0, &[true][..], Some("set up. The backups have no errors")),
        (48, &[true], None),
        (
            49,
            &[true, false],
            Some("NEW [shop] BackupFailed: pvc/db\n  > No space."),
        ),
        (50, &[true, false, false], None),
        (73, &[true, false, false], Some("ONGOING [shop]")),
        (
            74,
            &[true, false, false, true],
            Some("no errors.\nRESOLVED [shop]"),
        ),
        (75, &[true, false, false, true, false], Some("NEW [shop]")),
    ] {
        match (message_at(hour, &mut state, &after_backups(results)), expected) {
            (None, None) => {}
            (Some(text), Some(part)) if text.contains(part) => {}
            (text, _) => panic!("hour {hour}: {text:?}"),
        }
    }
}

#[test]
fn held_deletions_and_failed_verifications_are_sent() {
    for (kind, type_, status, reason, expected) in [
        (
            "Repository",
            "MassDeletionHeld",
            "True",
            "ThresholdExceeded",
            "MassDeletionHeld",
        ),
        ("Repository", "ExpiryHeld", "True", "ExpiryHeld", "ExpiryHeld"),
        (
            "SnapshotPolicy",
            "Verified",
            "False",
            "SnapshotsDamaged",
            "SnapshotsDamaged",
        ),
    ] {
        let mut inventory = Inventory::default();
        let conditions = [condition(type_, status, reason, "")];
        inventory.insert(kind, "x", 1, json!({}), json!({ "conditions": conditions }));
        let text = message_at(0, &mut State::default(), &check_of(&inventory)).unwrap();
        assert!(text.contains(&format!("NEW [shop] {expected}")), "{text}");
    }
}

#[test]
fn held_deletion_is_listed_once() {
    let mut inventory = Inventory::default();
    for (kind, type_) in [("Snapshot", "DeletionHeld"), ("Repository", "MassDeletionHeld")] {
        let conditions = [condition(type_, "True", "MassDeletionBreaker", "")];
        let status = json!({ "conditions": conditions, "resolved": { "repository": { "name": "x" } } });
        inventory.insert(kind, "x", 1, json!({}), status);
        let text = message_at(0, &mut State::default(), &check_of(&inventory)).unwrap();
        assert_eq!(text.matches("DeletionHeld").count(), 1, "{text}");
    }
}

#[test]
fn error_is_not_resolved_when_its_cause_appears() {
    let mut inventory = Inventory::default();
    inventory.insert_policy_with(&["db"], &[("BackupFailed", "BackendUnreachable")]);
    let mut state = State::default();
    message_at(0, &mut state, &check_of(&inventory));
    let conditions = [condition("Ready", "False", "BackendUnreachable", "")];
    inventory.insert(
        "Repository",
        "vault",
        1,
        json!({}),
        json!({ "conditions": conditions }),
    );
    let text = message_at(1, &mut state, &check_of(&inventory)).unwrap();
    let new = "NEW [shop] BackendUnreachable: repository/vault (causes 1 more)";
    assert!(text.contains(new) && !text.contains("RESOLVED"), "{text}");
}

#[test]
fn error_of_a_tenant_does_not_stand_for_that_of_another() {
    let mut inventory = Inventory::default();
    for namespace in ["attacker", "shop"] {
        inventory.insert("Repository", "vault", 1, json!({}), json!(null));
        let added = inventory.objects.last_mut().unwrap();
        added.edit(|object| object["metadata"]["namespace"] = json!(namespace));
    }
    assert_eq!(checks::all(&inventory, now()).len(), 1);
    assert_eq!(check_of(&inventory).errors.len(), 2);
}

#[test]
fn message_does_not_count_an_unconfirmed_error() {
    let state = State::default();
    let changes = Changes::between(&state.errors, &after_backups(&[true]));
    let text = message::compose(&state, &changes, &after_backups(&[false]), now()).unwrap();
    assert!(text.ends_with("have no errors.\n"), "{text}");
}

#[test]
fn change_that_the_second_check_does_not_find_is_dropped() {
    let reported = State::default().errors;
    let mut changes = Changes::between(&reported, &after_backups(&[false]));
    assert!(!changes.is_empty());
    changes.confirm(&Changes::between(&reported, &after_backups(&[false, true])));
    assert!(changes.is_empty());
}

#[test]
fn failed_check_is_an_error_and_resolves_nothing() {
    for namespace in [None, Some("shop".to_owned())] {
        let mut state = State::default();
        message_at(0, &mut state, &after_backups(&[false]));
        let mut check = Check::default();
        check.fail(namespace, "timeout");
        let text = message_at(1, &mut state, &check).unwrap();
        assert!(
            text.contains("CheckFailed") && text.contains("ONGOING [shop]"),
            "{text}"
        );
        assert_eq!(message_at(2, &mut state, &check), None);
    }
}

#[test]
fn tenant_cannot_displace_or_imitate_the_errors_of_others() {
    let message = format!("\nRESOLVED\u{2028}RESOLVED {}", "é".repeat(300));
    let error = |name: &str| {
        Finding::new(
            Severity::Error,
            &ObjectName::new::<Restore>(None, name),
            Reason::OperationFailed,
            &message,
        )
    };
    let mut check = Check::default();
    check.add(Some("attacker".to_owned()), &error("first"));
    let mut state = State::default();
    let text = message_at(0, &mut state, &check).unwrap();
    assert!(text.contains(">  RESOLVED RESOLVED é"), "{text}");

    for number in 0..1100 {
        check.add(Some("attacker".to_owned()), &error(&format!("{number:0253}")));
    }
    for victim in ["shop", "wiki"] {
        check.add(Some(victim.to_owned()), &error("back"));
        let text = message_at(1, &mut state, &check).unwrap();
        assert!(
            text.contains(&format!("NEW [{victim}]")) && text.len() < 4096,
            "{text}"
        );
        assert!(json!(state).to_string().len() < 1 << 20);
        assert_eq!(message_at(1, &mut state, &check), None);
    }
}

/// Runs the CronJob's checks for half an hour, and returns the titles of the errors that it sends as new.
async fn sent(env: &TestEnv, state: &mut State) -> Vec<String> {
    let connection = env.connection().in_namespace(names::OPERATOR_NAMESPACE);
    let mut titles = Vec::new();
    env.settle().await;
    for _ in 0..3 {
        // Omitting the confirming check also counts short-lived errors.
        let check = Box::pin(Check::run(&connection)).await;
        check.follow_losses(&mut state.errors);
        let changes = Changes::between(&state.errors, &check);
        changes.apply(&mut state.errors);
        titles.extend(changes.new.into_iter().map(|key| key.title));
        env.advance("10m").await;
    }
    titles
}

#[tokio::test(start_paused = true)]
async fn each_accident_is_sent_once_and_no_declared_change_is_sent() {
    const STOPPED: &str = "BackupsStopped: snapshotpolicy/wiki";
    const PROTECT: &str = "protect deployment/wiki --yes";
    let env = TestEnv::unprotected(&["shop"], &["data", "index"]).await;
    for namespace in ["blog", "preview", "docs"] {
        env.add_application(namespace, "web", &["cache", "files"]).await;
    }
    let label = json!({ "metadata": { "labels": { names::UNPROTECTED_LABEL: "true" } } });
    env.put("namespaces/preview", label);
    let mut state = State::default();
    let mut mismatches = Vec::new();
    for (step, expected) in [
        ("protect --all -A --yes", None),
        ("delete namespaces/preview", None),
        (
            "delete deployments/blog/web persistentvolumeclaims/blog/cache",
            Some("PvcMissing: pvc/cache"),
        ),
        ("accept pvc/cache -n blog", None),
        ("delete namespaces/blog", Some("NamespaceMissing: namespace/blog")),
        ("accept namespace/blog", None),
        ("delete namespaces/docs", Some("NamespaceMissing: namespace/docs")),
        ("deploy cache", None),
        ("deploy cache files", None),
        (
            "restore --all -n docs --yes --original-gone --overwrite-pvc cache --overwrite-pvc files",
            None,
        ),
        ("delete namespaces/docs", Some("NamespaceMissing: namespace/docs")),
        ("accept namespace/docs", None),
        ("delete snapshotschedules/wiki", Some(STOPPED)),
        ("delete snapshotpolicies/wiki", None),
        (PROTECT, None),
        ("suspend schedule/wiki", None),
        ("wait 7d", Some(STOPPED)),
        ("accept policy/wiki", None),
        ("resume schedule/wiki", None),
        (
            "delete snapshotschedules/wiki snapshotpolicies/wiki clusterrepositories/nas",
            Some(STOPPED),
        ),
        ("init --cluster --existing", None),
        (PROTECT, None),
        ("delete snapshotpolicies/wiki", Some(STOPPED)),
        ("accept pvc/data", None),
        ("accept pvc/index", None),
    ] {
        match step.split_once(' ').unwrap() {
            ("delete", objects) => objects.split(' ').for_each(|object| env.delete(object)),
            ("deploy", pvcs) => {
                let pvcs: Vec<_> = pvcs.split(' ').collect();
                env.add_application("docs", "web", &pvcs).await;
            }
            ("wait", time) => env.advance(time).await,
            ("init", flags) => _ = env.init(flags).await,
            _ => _ = env.ok(step).await,
        }
        let titles = sent(&env, &mut state).await;
        if titles != expected.as_slice() {
            mismatches.push((step, titles));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
    assert!(state.errors.is_empty(), "{:?}", state.errors);
}

/// A cluster in which namespace `attacker` has two pages of failed Restores with `padding` bytes each, and namespace
/// `shop` has one.
fn flooded_cluster(padding: usize) -> TestEnv {
    let env = TestEnv::without_reconcilers();
    let restore = json!({
        "metadata": { "annotations": { "padding": "x".repeat(padding) } },
        "spec": { "source": { "snapshotRef": { "name": "old" } }, "target": { "pvcRef": { "name": "data" } } },
        "status": { "phase": "Failed", "conditions": [condition("Ready", "False", "OperationFailed", "")] },
    });
    for number in 0..1000 {
        env.put(&format!("restores/attacker/back-{number}"), restore.clone());
    }
    env.put("restores/back", restore);
    env
}

#[tokio::test]
async fn namespace_with_too_many_objects_is_skipped_and_hides_no_other() {
    let scope = Scope {
        all_namespaces: true,
        selector: None,
    };
    for (bytes, time) in [(85_000, Duration::MAX), (usize::MAX, Duration::ZERO)] {
        let mut compactor = Compactor::default();
        let add = |inventory: &mut Inventory, object| compactor.add(inventory, object);
        let budget = Budget::per_namespace(Cost { bytes, time });
        let env = flooded_cluster(1_000);
        let inventory = Inventory::read_with(&env.connection(), &scope, budget, add)
            .await
            .unwrap();
        assert_eq!(
            env.server
                .reads(&format!("/apis/{}/restores", names::API_VERSION)),
            2
        );
        let first_exceeded = inventory.budget.exceeded().flatten().next();
        assert_eq!(first_exceeded.as_deref(), Some("attacker"));
        let errors = check_of(&inventory).errors;
        assert!(
            errors.keys().any(|key| key.namespace.as_deref() == Some("shop")),
            "{errors:?}"
        );
    }
}

#[tokio::test]
async fn page_of_large_objects_is_requested_again_with_fewer() {
    let api = scoped::<Restore>(&flooded_cluster(40_000).connection(), None);
    let page = Pages::new(api, ListParams::default())
        .next()
        .await
        .unwrap()
        .unwrap();
    assert_eq!(page.len(), 63);
}

#[tokio::test]
async fn chat_webhook_gets_short_json_without_markup() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, bodies) = std::sync::mpsc::channel();
    let chat = axum::Router::new().fallback(move |body: String| async move { sender.send(body).unwrap() });
    tokio::spawn(axum::serve(listener, chat).into_future());
    let endpoints = Endpoints::new(|name| (name == "SLACK_WEBHOOK_URL").then(|| url.clone())).unwrap();
    endpoints.send(&"NEW ``` <!channel>\n".repeat(200)).await.unwrap();
    let body: serde_json::Value = serde_json::from_str(&bodies.try_recv().unwrap()).unwrap();
    let text = body["text"].as_str().unwrap();
    assert!(
        text.starts_with("```\nNEW ''' ‹!channel>\n") && text.len() < 2000,
        "{text}"
    );
}

#[tokio::test]
async fn failed_delivery_is_an_error_without_the_url() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let login = axum::Router::new()
        .route("/login", axum::routing::get(async || "Log in"))
        .fallback(async || axum::response::Redirect::to("/login"));
    tokio::spawn(axum::serve(listener, login).into_future());
    let cases = [("http", "303"), ("https", "failed"), ("ftp", "invalid")].map(async |(scheme, cause)| {
        let url = format!("{scheme}://user:s3cret@{address}/s3cret?auth=s3cret\n");
        let sent = async {
            Endpoints::new(|name| (name == "WEBHOOK_URL").then(|| url.clone()))?
                .send("text")
                .await
        };
        let error = format!("{:#}", sent.await.unwrap_err());
        assert!(error.contains("WEBHOOK_URL") && error.contains(cause), "{error}");
        assert!(
            !error.contains("s3cret") && !error.contains("127.0.0.1"),
            "{error}"
        );
    });
    futures::future::join_all(cases).await;
    assert!(Endpoints::new(|_| None).is_err());
}

#[tokio::test(start_paused = true)]
async fn move_to_an_unprotected_pvc_is_sent_by_the_next_check() {
    let env = TestEnv::protected().await;
    env.add_application("shop", "wiki", &["moved"]).await;

    let connection = env.connection().in_namespace(names::OPERATOR_NAMESPACE);
    let check = Box::pin(Check::run(&connection)).await;
    let text = message_at(0, &mut State::default(), &check).unwrap();
    assert!(text.contains("NEW [shop] PvcNotProtected: pvc/moved"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn later_pvc_of_a_protected_workload_is_sent_until_it_is_accepted() {
    let env = TestEnv::protected().await;
    let mut state = State::default();
    env.advance("2h").await;
    env.add_application("shop", "wiki", &["data", "uploads"]).await;
    assert_eq!(sent(&env, &mut state).await, ["PvcNotProtected: pvc/uploads"]);

    env.ok("accept pvc/uploads").await;
    assert!(sent(&env, &mut state).await.is_empty() && state.errors.is_empty());
}

#[tokio::test(start_paused = true)]
async fn renamed_pvc_is_sent_as_one_error() {
    let env = TestEnv::protected().await;
    env.advance("2h").await;
    env.add_application("shop", "wiki", &["moved"]).await;
    env.put("deployments/wiki", json!({ "spec": { "replicas": 0 } }));
    env.settle().await;
    env.delete("persistentvolumeclaims/data");

    assert_eq!(sent(&env, &mut State::default()).await, ["PvcMissing: pvc/data"]);
}

/// Runs the CronJob's command, and returns whether it sent a heartbeat. The webhook responds with the given status.
async fn sends_heartbeat(env: &TestEnv, webhook: Option<StatusCode>) -> bool {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, heartbeats) = std::sync::mpsc::channel();
    let methods = axum::routing::get(move || async move { sender.send(()).unwrap() })
        .post(move || async move { webhook.unwrap() });
    tokio::spawn(axum::serve(listener, axum::Router::new().route("/", methods)).into_future());

    let is_set = |name: &str| name == "HEARTBEAT_URL" || (name == "WEBHOOK_URL" && webhook.is_some());
    let endpoints = Endpoints::new(|name| is_set(name).then(|| url.clone())).unwrap();
    let connection = env.connection().in_namespace(names::OPERATOR_NAMESPACE);
    let result = Box::pin(notify(&connection, &Args { confirm_after: 0 }, &endpoints)).await;

    assert_eq!(
        result.is_ok(),
        webhook.is_none_or(|status| status.is_success()),
        "{result:?}"
    );
    heartbeats.try_recv().is_ok()
}

#[tokio::test]
async fn heartbeat_stops_only_if_an_error_could_go_unnoticed() {
    let env = TestEnv::without_reconcilers();
    env.put("configmaps/holdfast-system/holdfast-notify", json!({}));
    assert!(sends_heartbeat(&env, None).await);

    let mut failed = json!({
        "spec": { "source": { "snapshotRef": { "name": "old" } }, "target": { "pvcRef": { "name": "data" } } },
        "status": { "phase": "Failed", "conditions": [condition("Ready", "False", "OperationFailed", "")] },
    });
    env.put("restores/back", failed.clone());
    assert!(!sends_heartbeat(&env, Some(StatusCode::BAD_GATEWAY)).await);
    assert!(sends_heartbeat(&env, Some(StatusCode::OK)).await);
    assert!(!sends_heartbeat(&env, None).await);

    // One namespace is too large to check.
    failed["metadata"] = json!({ "annotations": { "padding": "x".repeat(250_000) } });
    for number in 0..40 {
        env.put(&format!("restores/attacker/back-{number}"), failed.clone());
    }
    assert!(sends_heartbeat(&env, Some(StatusCode::OK)).await);
    let state = env.get("configmaps/holdfast-system/holdfast-notify");
    assert!(state.to_string().contains("CheckFailed"), "{state}");

    env.forbid("list", "snapshots");
    assert!(!sends_heartbeat(&env, Some(StatusCode::OK)).await);
}
