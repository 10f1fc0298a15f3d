use super::*;
use serde_json::{Value, json};

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn output(metadata: &Value, status: &Value) -> String {
    let mut all = json!({ "namespace": "a", "name": "x", "finalizers": [names::FINALIZER] });
    for (key, value) in metadata.as_object().unwrap() {
        all[key] = value.clone();
    }
    let snapshot: Snapshot = serde_json::from_value(json!({
        "apiVersion": names::API_VERSION, "kind": "Snapshot", "metadata": all, "spec": {}, "status": status,
    }))
    .unwrap();
    render(&snapshot, None, at("2026-01-02T03:10:00Z"), Style::PLAIN)
}

fn condition(kind: &str, status: &str, reason: &str, message: &str) -> Value {
    json!({ "type": kind, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": "2026-01-02T03:00:00Z" })
}

fn deleted() -> Value {
    json!({ "deletionTimestamp": "2026-01-02T03:05:00Z" })
}

#[test]
fn non_terminating_snapshot_shows_summary() {
    let status = json!({
        "phase": "Succeeded",
        "snapshot": { "kopiaSnapshotID": "k1" },
        "stats": { "sizeBytes": 2_048 },
        "resolved": { "repository": { "kind": "Repository", "name": "main" } },
    });
    assert_eq!(
        output(&json!({}), &status),
        "Snapshot a/x\n  phase      Succeeded\n  data       snapshot k1, 2.0 KiB\n  in         \
         Repository main\n\nThe Snapshot is not being deleted.\n"
    );
}

#[test]
fn held_snapshot_shows_reason_age_and_both_commands() {
    let status = json!({
        "resolved": { "repository": { "name": "main" } },
        "conditions": [condition("DeletionHeld", "True", "MassDeletionBreaker", "12 are pending.")],
    });
    let text = output(&deleted(), &status);
    assert!(text.contains("Deletion was requested 5 min ago"), "{text}");
    assert!(
        text.contains(
            "Held by mass-deletion protection (MassDeletionBreaker, since 10 min ago).\n  12 are pending."
        ),
        "{text}"
    );
    for command in ["undelete snapshot/x -n a", "approve repository/main -n a"] {
        assert!(
            text.contains(&format!("\n    kubectl holdfast {command}\n")),
            "{text}"
        );
    }
}

#[test]
fn binned_snapshot_shows_its_expiry_or_hold() {
    use crate::deletions::tests::{entry, hold};
    let text = |entry| render_entry(&entry, at("2026-01-02T03:04:05Z"), Style::PLAIN);
    let plain = text(entry("x", 1, |_| {}));
    for part in [
        "deleted after 2026-01-08T03:04:05Z (in 6 d)",
        "undelete deletedsnapshot/x-0a1b2c3d -n a",
    ] {
        assert!(plain.contains(part), "{plain}");
    }
    let held = text(entry("x", 1, hold));
    assert!(
        held.contains("does not expire") && held.contains("holdfast approve"),
        "{held}"
    );
}

#[test]
fn ended_hold_is_not_shown() {
    let status = json!({ "conditions": [condition("DeletionHeld", "False", "Acknowledged", "")],
        "deletion": { "job": "snapdel-main-1", "attempts": 0 } });
    let text = output(&deleted(), &status);
    assert!(!text.contains("Held"), "{text}");
    assert!(
        text.contains("The delete Job snapdel-main-1 includes this Snapshot"),
        "{text}"
    );
}

#[test]
fn blocked_snapshot_shows_reason_and_last_error() {
    let status = json!({
        "conditions": [condition("DeletionBlocked", "True", "BackOff", "the last try failed")],
        "deletion": { "job": "snapdel-main-1", "outcome": "Failed", "attempts": 3, "lastError": "no space",
            "nextAttemptAt": "2026-01-02T03:12:00Z" },
    });
    let text = output(&deleted(), &status);
    assert!(
        text.contains("Deletion is blocked (BackOff, since 10 min ago).\n  the last try failed"),
        "{text}"
    );
    assert!(
        text.contains("3 attempts failed, last error: no space."),
        "{text}"
    );
    assert!(text.contains("The deletion will be retried in 2 min."), "{text}");
}

#[test]
fn unprocessed_deletion_and_foreign_finalizer_are_reported() {
    let text = output(&deleted(), &json!({}));
    assert!(text.contains("has not processed this deletion yet"), "{text}");
    let others = json!({ "deletionTimestamp": "2026-01-02T03:05:00Z", "finalizers": ["example.org/x"] });
    let text = output(&others, &json!({}));
    assert!(text.contains("still exists because of example.org/x"), "{text}");
}
