use super::*;
use crate::forecast::tests::{now, snapshot};
use serde_json::Value;

/// An entry for Snapshot `name` of PVC `data`, taken on this day of December 2025.
pub fn entry(name: &str, day: u8, change: impl FnOnce(&mut Value)) -> DeletedSnapshot {
    let mut object = json!({
        "apiVersion": names::API_VERSION, "kind": "DeletedSnapshot",
        "metadata": { "namespace": "a", "name": format!("{name}-0a1b2c3d") },
        "spec": { "cause": "External", "expiresAt": "2026-01-08T03:04:05Z", "snapshot": {
            "name": name, "namespace": "a", "uid": format!("uid-{name}"), "deletedAt": "2026-01-01T03:04:05Z",
            "policy": "p", "pvc": "data", "repository": { "name": "main" }, "uniqueId": "id-main", "storage": "x",
            "id": format!("id-{name}"), "identity": { "username": "p", "hostname": "a", "sourcePath": "/pvc/data" },
            "timing": { "startTime": format!("2025-12-{day:02}T02:00:00Z") }, "stats": { "sizeBytes": 1024 },
        } },
    });
    change(&mut object);
    serde_json::from_value(object).unwrap()
}

/// Puts a hold on an entry.
pub fn hold(entry: &mut Value) {
    entry["status"] = json!({ "hold": { "reason": "ThresholdExceeded", "since": "2026-01-02T02:00:00.5Z" } });
}

/// A Snapshot of `pvc`. `deleted` is its deletion timestamp and the status of its `DeletionHeld` condition.
pub fn of_pvc(name: &str, pvc: &str, deleted: Option<(&str, &str)>) -> Snapshot {
    snapshot(name, |s| {
        s["status"]["snapshot"]["identity"]["sourcePath"] = json!(format!("/pvc/{pvc}"));
        if let Some((at, held)) = deleted {
            s["metadata"]["deletionTimestamp"] = json!(at);
            s["status"]["conditions"] = json!([{
                "type": "DeletionHeld", "status": held, "reason": "MassDeletionBreaker", "message": "",
                "lastTransitionTime": at,
            }]);
        }
    })
}

/// PVC `data` has a remaining Snapshot and four entries, of which one is held. PVC `db` has only a held Snapshot.
pub fn listing() -> Listing {
    Listing {
        snapshots: vec![
            of_pvc("live", "data", None),
            of_pvc("held", "db", Some(("2026-01-02T01:00:00Z", "True"))),
        ],
        entries: vec![
            entry("one", 1, |_| {}),
            entry("two", 2, |_| {}),
            entry("routine", 3, |e| e["spec"]["cause"] = json!("Routine")),
            entry("last", 4, hold),
        ],
    }
}

/// The lines of a table, with single spaces between the words.
pub fn lines(text: &str) -> Vec<String> {
    text.lines()
        .map(|line| Vec::from_iter(line.split_whitespace()).join(" "))
        .collect()
}

#[test]
fn deletions_are_listed_by_policy_with_dates_cause_and_expiry() {
    let text = render::list(&listing().deletions(), Some("a"), false, now(), Style::PLAIN);
    assert_eq!(
        lines(&text)[..5],
        [
            "POLICY PVC SNAPSHOTS TAKEN LOGICAL SIZE CAUSE STATE NEXT EXPIRY",
            "p data 1 2025-12-04 02:00Z 1.0 KiB External ExpiryHeld needs approval",
            "p data 2 2025-12-01 02:00Z to 2025-12-02 02:00Z 2.0 KiB External Recoverable 2026-01-08 03:04Z (in 6 d)",
            "p data 1 2025-12-03 02:00Z 1.0 KiB Routine Recoverable 2026-01-08 03:04Z (in 6 d)",
            "p db 1 2026-01-01 00:00Z 1.0 KiB External Held needs approval",
        ]
    );
    assert_eq!(
        text.matches("kubectl holdfast approve repository/main -n a\n")
            .count(),
        1,
        "{text}"
    );
    assert!(
        text.contains("\nExternal: a user") && !text.contains("Flood"),
        "{text}"
    );
    let each = render::list(&listing().deletions(), None, true, now(), Style::PLAIN);
    assert!(
        lines(&each)[1].starts_with("a one-0a1b2c3d p data 2025-12-01"),
        "{each}"
    );
}

#[test]
fn snapshot_is_listed_once_and_only_if_its_data_is_at_stake() {
    let deleted = Some(("2026-01-02T01:00:00Z", "False"));
    let mut retained = of_pvc("retained", "data", deleted);
    retained.spec.deletion_policy = Some(DeletionPolicy::Retain);
    let listing = Listing {
        snapshots: vec![retained, of_pvc("one", "data", deleted)],
        entries: vec![entry("one", 1, |_| {})],
    };
    let all = json!(listing.deletions());
    assert_eq!(all.as_array().unwrap().len(), 1, "{all}");
    assert_eq!(
        [&all[0]["state"], &all[0]["repository"]],
        ["Recoverable", "repository a/main"]
    );
}
