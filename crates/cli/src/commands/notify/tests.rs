//! Tests which messages a series of checks produces, and how deliveries fail.

use jiff::SignedDuration;
use kube::Resource as _;
use serde_json::json;

use super::compact::Compactor;
use super::*;
use crate::client::budget::Budget;
use crate::client::diagnosis::{Finding, Severity, checks};
use crate::client::inventory::Inventory;
use crate::client::inventory::tests::{condition, now};

/// Checks PVC `db` after one backup a day with these results.
fn after_backups(results: &[bool]) -> Check {
    let mut all = Inventory::default();
    all.insert_policy(&["db"]);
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

fn check_of(inventory: &Inventory) -> Check {
    let mut check = Check::default();
    check.add_all(&checks::all(inventory, "ops", now()));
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
            Some("NEW [shop] SnapshotFailed: PVC db, policy app, repository vault\n  > No space."),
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
        let conditions = [condition(type_, "True", "ThresholdExceeded", "")];
        inventory.insert(kind, "x", 1, json!({}), json!({ "conditions": conditions }));
        let text = message_at(0, &mut State::default(), &check_of(&inventory)).unwrap();
        assert_eq!(text.matches("DeletionHeld").count(), 1, "{text}");
    }
}

#[test]
fn message_accounts_for_an_unconfirmed_error() {
    let state = State::default();
    let changes = Changes::between(&state.errors, &after_backups(&[true]));
    let text = message::compose(&state, &changes, &after_backups(&[false]), now()).unwrap();
    assert!(text.contains("have 1 error.\nNot shown: 1 error."), "{text}");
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
    let error = |name: &str| Finding {
        severity: Severity::Error,
        object: format!("restore/{name}"),
        source: None,
        reason: "OperationFailed".to_owned(),
        message: format!("\nRESOLVED\u{2028}RESOLVED {}", "é".repeat(300)),
        commands: Vec::new(),
        similar: 0,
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

#[test]
fn oversized_namespace_does_not_keep_others_from_being_read() {
    let mut template = Inventory::default();
    template.insert(
        "Restore",
        "large",
        1,
        json!({ "selection": { "paths": ["x".repeat(10_000)] } }),
        json!({}),
    );
    let mut object = template.objects.remove(0);
    let mut inventory = Inventory {
        budget: Budget::per_namespace(85_000),
        ..Inventory::default()
    };
    let mut compactor = Compactor::default();
    for namespace in ["attacker"; 20].into_iter().chain(["shop"]) {
        object.meta_mut().namespace = Some(namespace.to_owned());
        compactor.add(&mut inventory, object.clone());
    }
    assert_eq!(inventory.objects.len(), 8 + 1);
    assert_eq!(
        Vec::from_iter(inventory.budget.exceeded().flatten()),
        ["attacker"]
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
