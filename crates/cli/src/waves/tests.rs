use super::*;
use serde_json::{Value, json};

pub const MESSAGE: &str = "12 deletions are pending on repository a/main, the threshold is 10. 12 held for approval since \
 2026-01-02T03:00:00Z, in namespaces: a (12). To delete all of them: kubectl -n a annotate \
 repository/main kopiur.home-operations.com/allow-mass-deletion=\"2026-01-02T03:04:05Z\" --overwrite. \
 To remove a Snapshot but keep its data, annotate it with \
 kopiur.home-operations.com/skip-snapshot-cleanup.";
const COMMAND: &str = "kubectl -n a annotate repository/main \
    kopiur.home-operations.com/allow-mass-deletion=\"2026-01-02T03:04:05Z\" --overwrite";

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

pub fn repository(namespace: &str, name: &str, held: &str, message: &str) -> Repository {
    serde_json::from_value(json!({
        "apiVersion": names::API_VERSION, "kind": "Repository",
        "metadata": { "namespace": namespace, "name": name },
        "spec": {
            "engine": "Restic",
            "backend": { "filesystem": { "volume": { "pvc": { "name": "x" } } } },
            "encryption": { "passwordSecretRef": { "name": "x" } },
        },
        "status": { "conditions": [{
            "type": "MassDeletionHeld", "status": held, "reason": "ThresholdExceeded", "message": message,
            "lastTransitionTime": "2026-01-02T03:00:00Z",
        }] },
    }))
    .unwrap()
}

fn snapshot(namespace: &str, recorded: Value, held: &str, deleted: &str) -> Snapshot {
    serde_json::from_value(json!({
        "apiVersion": names::API_VERSION, "kind": "Snapshot",
        "metadata": { "namespace": namespace, "name": "s", "deletionTimestamp": deleted },
        "spec": {},
        "status": {
            "resolved": { "repository": recorded },
            "stats": { "sizeBytes": 1_048_576 },
            "conditions": [{
                "type": "DeletionHeld", "status": held, "reason": "MassDeletionBreaker", "message": "",
                "lastTransitionTime": "2026-01-02T03:00:00Z",
            }],
        },
    }))
    .unwrap()
}

pub fn wave_of(repository: &Repository) -> Option<Wave> {
    wave(
        RepositoryKind::Repository,
        &repository.metadata,
        &repository.spec,
        repository.status.as_ref(),
    )
}

#[test]
fn only_a_true_condition_is_a_wave() {
    assert!(wave_of(&repository("a", "main", "False", MESSAGE)).is_none());
    let wave = wave_of(&repository("a", "main", "True", MESSAGE)).unwrap();
    assert_eq!(wave.threshold, 10);
    assert_eq!(wave.command.as_deref(), Some(COMMAND), "copied verbatim");
}

#[test]
fn only_held_snapshots_of_this_repository_are_counted() {
    let mut wave = wave_of(&repository("a", "main", "True", "no command in here")).unwrap();
    let here = json!({ "kind": "Repository", "name": "main" });
    let other = json!({ "kind": "Repository", "name": "other" });
    let cluster = json!({ "kind": "ClusterRepository", "name": "main" });
    wave.count(&[
        snapshot("a", here.clone(), "True", "2026-01-02T03:04:04Z"),
        snapshot("a", here.clone(), "True", "2026-01-02T03:04:05Z"),
        snapshot("a", here.clone(), "False", "2026-01-02T03:09:00Z"),
        snapshot("a", other, "True", "2026-01-02T03:09:00Z"),
        snapshot("a", cluster, "True", "2026-01-02T03:09:00Z"),
        snapshot("b", here, "True", "2026-01-02T03:09:00Z"),
    ]);
    assert_eq!(
        wave.command.as_deref(),
        Some(COMMAND),
        "derived from the latest held deletion"
    );
    let held = wave.held.unwrap();
    assert_eq!((held.count, held.bytes), (2, 2_097_152));
    assert_eq!(held.namespaces, BTreeMap::from([("a".to_owned(), 2)]));
}

#[test]
fn table_shows_counts_and_command() {
    let mut wave = wave_of(&repository("a", "main", "True", MESSAGE)).unwrap();
    let recorded = json!({ "kind": "Repository", "name": "main" });
    wave.count(&vec![snapshot("a", recorded, "True", "2026-01-02T03:04:05Z"); 12]);
    let found = WaveList {
        waves: vec![wave],
        notes: Vec::new(),
    };
    let text = render::table(&found, None, at("2026-01-02T03:10:00Z"), Style::PLAIN);
    let rows: Vec<Vec<&str>> = text
        .lines()
        .map(|line| line.split_whitespace().collect())
        .collect();
    assert_eq!(
        rows[0],
        ["REPOSITORY", "HELD", "THRESHOLD", "SIZE", "SINCE", "NAMESPACES"]
    );
    assert_eq!(
        rows[1],
        [
            "repository",
            "a/main",
            "12",
            "10",
            "12.0",
            "MiB",
            "10",
            "min",
            "ago",
            "a",
            "(12)"
        ]
    );
    assert!(text.contains(&format!("\n    {COMMAND}\n")), "{text}");
    assert!(!text.contains('\x1b'), "no colours without a terminal");
}

#[test]
fn message_is_truncated_before_command() {
    assert_eq!(
        without_commands(MESSAGE),
        "12 deletions are pending on repository a/main, the threshold is 10. 12 held for approval \
         since 2026-01-02T03:00:00Z, in namespaces: a (12)."
    );
    for expected in ["no command in here. None.", "kubectl alone"] {
        assert_eq!(without_commands(expected), expected);
    }
}

#[test]
fn unreadable_snapshots_are_reported() {
    let found = WaveList {
        waves: vec![wave_of(&repository("a", "main", "True", MESSAGE)).unwrap()],
        notes: vec!["the Snapshots are not counted".to_owned()],
    };
    let text = render::table(&found, Some("a"), at("2026-01-02T03:10:00Z"), Style::PLAIN);
    assert!(
        text.contains('?') && text.contains("note: the Snapshots are not counted"),
        "{text}"
    );
    let json: Value = serde_json::to_value(&found).unwrap();
    assert_eq!(json["waves"][0]["held"], Value::Null);
    assert_eq!(json["waves"][0]["command"], COMMAND);
}

#[test]
fn empty_result_names_namespace() {
    let text = render::table(
        &WaveList::default(),
        Some("a"),
        Timestamp::UNIX_EPOCH,
        Style::PLAIN,
    );
    assert_eq!(
        text,
        "No deletion is held in namespace a (use -A for all namespaces).\n"
    );
}

#[test]
fn waves_json_has_all_fields() {
    let mut wave = wave_of(&repository("a", "main", "True", MESSAGE)).unwrap();
    let recorded = json!({ "kind": "Repository", "name": "main" });
    wave.count(&vec![snapshot("a", recorded, "True", "2026-01-02T03:04:05Z"); 12]);
    let found = WaveList {
        waves: vec![wave],
        notes: Vec::new(),
    };
    let actual: Value = serde_json::to_value(&found).unwrap();
    let expected = json!({
        "waves": [{
            "kind": "Repository", "namespace": "a", "name": "main", "threshold": 10,
            "since": "2026-01-02T03:00:00Z",
            "held": {
                "count": 12, "bytes": 12_582_912, "namespaces": { "a": 12 }, "newest": "2026-01-02T03:04:05Z",
            },
            "command": COMMAND,
            "message": MESSAGE,
        }],
        "notes": [],
    });
    assert_eq!(actual, expected);
}
