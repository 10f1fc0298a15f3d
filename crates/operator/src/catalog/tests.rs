//! Tests which discovered Snapshot objects a repository scan creates and deletes.

use super::adopt::Inputs;
use super::discovered;
use super::plan::{CatalogPlan, Limits, Scan, plan};
use crate::cache::keys::ObjectKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::repository_state::journal::Entries;
use holdfast_api::Repository;
use holdfast_api::repository::CatalogRetain;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::SourceId;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::sync::Arc;

const STARTED: i64 = 1_000_000;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn repository() -> RepositoryView {
    let object: Repository = serde_json::from_value(json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Repository",
        "metadata": { "name": "vault", "namespace": "a", "uid": "repo-uid" },
        "spec": {
            "engine": "Restic",
            "backend": { "filesystem": { "volume": { "pvc": { "name": "repo" } } } },
            "encryption": { "passwordSecretRef": { "name": "s" } },
        },
        "status": { "uniqueId": "unique", "phase": "Ready" },
    }))
    .unwrap();
    RepositoryView::namespaced(object)
}

fn listed(id: &str, uid: Option<&str>) -> ListedSnapshot {
    ListedSnapshot {
        snapshot_id: id.into(),
        source: SourceId {
            username: "p".into(),
            hostname: "a".into(),
            path: "/pvc/data".into(),
        },
        start_time: at(500),
        end_time: None,
        size_bytes: Some(7),
        stored_bytes: None,
        cluster: Some("here".into()),
        snapshot_uid: uid.map(str::to_owned),
        pinned: false,
        pin_is_ours: false,
        partial: false,
        metadata: Default::default(),
    }
}

/// A Snapshot object, changed by `edit`.
fn object(name: &str, edit: impl FnOnce(&mut Value)) -> Arc<SnapshotView> {
    let mut value = json!({
        "metadata": {
            "name": name, "namespace": "a", "uid": format!("uid-{name}"), "resourceVersion": "1",
            "creationTimestamp": at(STARTED - 100).to_string(),
            "labels": { "kopiur.home-operations.com/origin": "scheduled" },
        },
        "spec": { "policyRef": { "name": "p" } },
        "status": { "phase": "Succeeded", "origin": "scheduled", "resolved": {
            "repository": { "kind": "Repository", "name": "vault", "namespace": "a" }, "uniqueId": "unique",
        } },
    });
    edit(&mut value);
    Arc::new(serde_json::from_value(value).unwrap())
}

fn recording(name: &str, id: &str) -> Arc<SnapshotView> {
    object(name, |o| {
        o["status"]["snapshot"] = json!({ "kopiaSnapshotID": id })
    })
}

/// The discovered Snapshot for an ID, as it would appear in the cache.
fn discovered_view(id: &str, edit: impl FnOnce(&mut Value)) -> Arc<SnapshotView> {
    let repository = repository();
    let key = ObjectKey::new("a", discovered::name(&repository, &id.into()));
    let built = discovered::object(&repository, &key, &listed(id, None));
    let mut value = serde_json::to_value(built).unwrap();
    value["metadata"]["uid"] = json!(format!("row-{id}"));
    value["metadata"]["creationTimestamp"] = json!(at(STARTED - 100).to_string());
    value["status"] = discovered::status(&repository, &listed(id, None), "here", Some(1), at(STARTED - 99));
    edit(&mut value);
    Arc::new(serde_json::from_value(value).unwrap())
}

struct Found {
    create: Vec<String>,
    complete: Vec<String>,
    remove: Vec<String>,
    relisted: Vec<String>,
    kept: usize,
    not_shown: usize,
    without_namespace: usize,
    uncertain: usize,
}

fn scan_with(
    listing: &[ListedSnapshot],
    snapshots: &[Arc<SnapshotView>],
    in_flight: &[&str],
    place: impl Fn(&ListedSnapshot) -> Option<String>,
) -> Found {
    scan_within(Limits::default(), listing, snapshots, in_flight, place)
}

fn scan_within(
    limits: Limits,
    listing: &[ListedSnapshot],
    snapshots: &[Arc<SnapshotView>],
    in_flight: &[&str],
    place: impl Fn(&ListedSnapshot) -> Option<String>,
) -> Found {
    let repository = repository();
    let in_flight: HashSet<SnapshotId> = in_flight.iter().map(|t| (*t).into()).collect();
    let scan = Scan {
        repository: &repository,
        unique_id: &"unique".into(),
        started: at(STARTED),
        listing,
        snapshots,
        binned: &[],
        in_flight: &in_flight,
        limits,
        adoption: Inputs {
            repository: &repository,
            adopters: &[],
            journal: &Entries::default(),
            incomplete: false,
            has_bin: false,
            cluster: "here",
            now: at(STARTED),
        },
    };
    let CatalogPlan {
        create,
        complete,
        undeleted: _,
        leftovers: _,
        outdated: _,
        adopt: _,
        reports: _,
        remove,
        relisted,
        pin_changes: _,
        kept,
        not_shown,
        without_namespace,
        uncertain,
        adopts_next: _,
    } = plan(&scan, place);
    let name = |view: &Arc<SnapshotView>| view.metadata.name.clone().unwrap();
    Found {
        create: create.iter().map(|(_, l)| l.snapshot_id.to_string()).collect(),
        complete: complete.iter().map(|(view, _)| name(view)).collect(),
        remove: remove.iter().map(|item| name(&item.discovered)).collect(),
        relisted: relisted.iter().map(name).collect(),
        kept,
        not_shown,
        without_namespace,
        uncertain,
    }
}

fn scan(listing: &[ListedSnapshot], snapshots: &[Arc<SnapshotView>]) -> Found {
    scan_with(listing, snapshots, &[], |l| Some(l.source.hostname.clone()))
}

#[test]
fn snapshot_without_an_object_is_discovered() {
    let found = scan(
        &[
            listed("x", Some("uid-gone")),
            listed("y", None),
            listed("x", None),
        ],
        &[],
    );
    assert_eq!(
        found.create,
        ["x", "y"],
        "each once, whether it was tagged or not"
    );
    assert!(found.remove.is_empty());
}

#[test]
fn recorded_snapshot_is_not_discovered_even_if_terminating() {
    let live = recording("s", "x");
    let deleting = object("t", |o| {
        o["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        o["status"]["snapshot"] = json!({ "kopiaSnapshotID": "y" });
    });
    let discovered = discovered_view("z", |_| {});
    let found = scan(
        &[listed("x", None), listed("y", None), listed("z", None)],
        &[live, deleting, discovered],
    );
    assert!(found.create.is_empty());
    assert!(found.remove.is_empty());
    assert_eq!(found.kept, 1);
}

#[test]
fn same_id_in_another_repository_is_ignored() {
    let elsewhere = object("s", |o| {
        o["status"]["resolved"]["uniqueId"] = json!("other");
        o["status"]["snapshot"] = json!({ "kopiaSnapshotID": "x" });
    });
    assert_eq!(scan(&[listed("x", None)], &[elsewhere]).create, ["x"]);
    let unknown = object("s", |o| {
        o["status"]["resolved"] = Value::Null;
        o["status"]["snapshot"] = json!({ "kopiaSnapshotID": "x" });
    });
    assert!(
        scan(&[listed("x", None)], &[unknown]).create.is_empty(),
        "an object with an unknown repository may own it"
    );
}

#[test]
fn snapshot_of_an_unfinished_backup_is_not_discovered() {
    for phase in ["Pending", "Running", "Deleting", "OfANewerRelease"] {
        let run = object("s", |o| o["status"]["phase"] = json!(phase));
        let found = scan(&[listed("x", Some("uid-s"))], &[run]);
        assert!(found.create.is_empty(), "{phase}");
    }
    let no_status = object("s", |o| o["status"] = Value::Null);
    assert!(
        scan(&[listed("x", Some("uid-s"))], &[no_status])
            .create
            .is_empty()
    );
    for phase in ["Failed", "Unchanged"] {
        let over = object("s", |o| o["status"]["phase"] = json!(phase));
        let found = scan(&[listed("x", Some("uid-s"))], &[over]);
        assert_eq!(
            found.create,
            ["x"],
            "{phase}: nothing will ever be recorded for it"
        );
    }
}

#[test]
fn second_snapshot_of_a_backup_is_discovered_unless_renamed() {
    let first = [recording("s", "x")];
    let both = [listed("x", Some("uid-s")), listed("y", Some("uid-s"))];
    assert_eq!(scan(&both, &first).create, ["y"]);
    assert!(scan(&both[1..], &first).create.is_empty(), "x may have become y");
}

#[test]
fn discovered_snapshot_is_deleted_when_a_later_scan_does_not_list_it() {
    let discovered = [discovered_view("x", |_| {}), discovered_view("y", |_| {})];
    let found = scan(&[listed("y", None)], &discovered);
    assert_eq!(found.remove, [discovered::name(&repository(), &"x".into())]);
    assert_eq!(found.kept, 1);
    for second in [STARTED, STARTED + 1] {
        let young = discovered_view("x", |o| {
            o["metadata"]["creationTimestamp"] = json!(at(second).to_string())
        });
        assert!(
            scan(&[], &[young]).remove.is_empty(),
            "created after the scan started"
        );
    }
}

#[test]
fn only_discovered_snapshots_of_this_repository_are_deleted() {
    type Edit = fn(&mut Value);
    let edits: [(&str, Edit); 6] = [
        ("not discovered", |o| {
            o["metadata"]["labels"]["kopiur.home-operations.com/origin"] = json!("scheduled")
        }),
        ("adopted", |o| o["status"]["origin"] = json!("adopted")),
        ("another object's", |o| {
            o["status"]["resolved"]["repository"]["name"] = json!("w")
        }),
        ("another repository's", |o| {
            o["status"]["resolved"]["uniqueId"] = json!("other")
        }),
        ("unpinned", |o| o["status"]["resolved"] = Value::Null),
        ("already terminating", |o| {
            o["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z")
        }),
    ];
    for (case, edit) in edits {
        assert!(
            scan(&[], &[discovered_view("x", edit)]).remove.is_empty(),
            "{case}"
        );
    }
}

#[test]
fn discovered_snapshot_is_deleted_when_another_object_records_it() {
    let listing = [listed("x", None)];
    let found = scan(&listing, &[discovered_view("x", |_| {}), recording("s", "x")]);
    assert_eq!(found.remove.len(), 1);
    let terminating = object("s", |o| {
        o["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        o["status"]["snapshot"] = json!({ "kopiaSnapshotID": "x" });
    });
    assert!(
        scan(&listing, &[discovered_view("x", |_| {}), terminating])
            .remove
            .is_empty()
    );
}

#[test]
fn discovered_snapshot_without_status_is_completed_or_deleted() {
    let id = "f".repeat(64);
    let start = discovered_view(&id, |o| o["status"] = Value::Null);
    let name = start.metadata.name.clone().unwrap();
    let found = scan(&[listed(&id, None)], std::slice::from_ref(&start));
    assert_eq!(found.complete, std::slice::from_ref(&name));
    assert!(found.create.is_empty() && found.remove.is_empty());
    assert_eq!(scan(&[listed("y", None)], &[start]).remove, [name]);
}

#[test]
fn possibly_deleted_snapshot_waits_for_the_next_scan() {
    let found = scan_with(&[listed("x", None), listed("y", None)], &[], &["x"], |_| {
        Some("a".into())
    });
    assert_eq!((found.create, found.uncertain), (vec!["y".to_owned()], 1));
}

#[test]
fn pin_result_lost_during_the_scan_needs_another_scan() {
    for (lost, uncertain) in [(STARTED - 1, 0), (STARTED, 1), (STARTED + 1, 1)] {
        let pinned = object("s", |o| {
            o["status"]["snapshot"] = json!({ "kopiaSnapshotID": "x" });
            o["status"]["pin"] = json!({ "resultLostAt": at(lost).to_string() });
        });
        assert_eq!(scan(&[listed("x", None)], &[pinned]).uncertain, uncertain);
    }
}

#[test]
fn snapshot_without_a_namespace_is_only_counted() {
    let found = scan_with(&[listed("x", None)], &[], &[], |_| None);
    assert_eq!((found.create.len(), found.without_namespace), (0, 1));
}

#[test]
#[ignore = "slow"]
fn plan_for_ten_thousand_snapshots_is_idempotent() {
    let listing: Vec<ListedSnapshot> = (0..10_000).map(|n| listed(&format!("{n:064x}"), None)).collect();
    let found = scan(&listing, &[]);
    assert_eq!(found.create.len(), 10_000);
    let discovered: Vec<Arc<SnapshotView>> = listing
        .iter()
        .map(|l| discovered_view(&l.snapshot_id, |_| {}))
        .collect();
    let names: HashSet<_> = discovered.iter().map(|r| r.metadata.name.clone()).collect();
    assert_eq!(names.len(), 10_000);
    let rescan = scan(&listing, &discovered);
    assert_eq!(
        (rescan.create.len(), rescan.remove.len(), rescan.kept),
        (0, 0, 10_000)
    );
}

#[test]
fn discovered_snapshot_is_retained_and_has_no_finalizer() {
    let discovered = discovered_view(&"e".repeat(64), |_| {});
    assert!(!discovered.has_finalizer());
    assert_eq!(
        discovered.label("kopiur.home-operations.com/origin"),
        Some("discovered")
    );
    assert_eq!(
        discovered
            .label("kopiur.home-operations.com/snapshot-id")
            .unwrap()
            .len(),
        63
    );
    let spec = serde_json::to_value(&discovered.spec).unwrap();
    assert_eq!(spec["deletionPolicy"], "Retain");
    let status = discovered::status(&repository(), &listed("x", None), "here", Some(1), at(0));
    assert_eq!(
        (&status["origin"], &status["phase"]),
        (&json!("discovered"), &json!("Discovered"))
    );
    assert_eq!(status["stats"], json!({ "sizeBytes": 7 }));
    assert_eq!(status["conditions"][0]["reason"], "Discovered");
    let foreign = discovered::status(&repository(), &listed("x", None), "elsewhere", Some(1), at(0));
    let message = foreign["conditions"][0]["message"].as_str().unwrap();
    assert!(message.contains("created by cluster"), "{message}");
    for id in ["x", "../..", "", &"A/".repeat(90)] {
        let name = discovered::name(&repository(), &id.into());
        assert!(name.len() <= 63 && !name.ends_with('-'), "{name}");
        assert!(discovered::label(&id.into()).len() <= 63);
    }
}

#[test]
fn vanished_is_cleared_when_the_snapshot_is_listed_again() {
    let vanished = |name: &str, id: &str, edit: fn(&mut Value)| {
        object(name, |o| {
            o["status"]["snapshot"] = json!({ "kopiaSnapshotID": id });
            o["status"]["conditions"] = json!([{
                "type": "Vanished", "status": "True", "reason": "SnapshotVanished", "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z",
            }]);
            edit(o);
        })
    };
    let snapshots = [
        vanished("back", "1", |_| {}),
        vanished("still-gone", "2", |_| {}),
        vanished("of-another-repository", "1", |o| {
            o["status"]["resolved"]["uniqueId"] = json!("other")
        }),
        vanished("of-no-known-repository", "1", |o| {
            o["status"]["resolved"]["uniqueId"] = Value::Null
        }),
        vanished("being-deleted", "1", |o| {
            o["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }),
        recording("never-gone", "3"),
    ];
    let found = scan(&[listed("1", None), listed("3", None)], &snapshots);
    assert_eq!(found.relisted, ["back"]);
}

#[test]
fn limits_keep_the_newest_per_identity_and_count_the_rest() {
    let item = |id: &str, user: &str, start: i64| {
        let mut listed = listed(id, None);
        listed.source.username = user.into();
        listed.source.path = "/home".into();
        listed.start_time = at(start);
        listed
    };
    let day = 86_400;
    let listing = [
        item("new", "p", STARTED - 10),
        item("old", "p", STARTED - 3 * day),
        item("older", "p", STARTED - 4 * day),
        item("other", "q", STARTED - 5 * day),
    ];
    let all = |limits, snapshots: &[Arc<SnapshotView>]| {
        scan_within(limits, &listing, snapshots, &[], |l| {
            Some(l.source.hostname.clone())
        })
    };
    let limits_of = |per_identity, max_age_days| {
        let retain = CatalogRetain {
            per_identity,
            max_age_days,
        };
        Limits::of(Some(&retain), at(STARTED))
    };
    let found = all(limits_of(None, None), &[]);
    assert_eq!((found.create.len(), found.not_shown), (4, 0));
    let found = all(limits_of(Some(2), None), &[]);
    assert_eq!(
        (found.create, found.not_shown),
        (vec!["new".into(), "old".into(), "other".into()], 1)
    );
    let found = all(limits_of(None, Some(3)), &[]);
    assert_eq!(
        (found.create, found.not_shown),
        (vec!["new".into(), "old".into()], 2)
    );
    let found = all(limits_of(Some(0), None), &[]);
    assert_eq!((found.create.len(), found.not_shown), (0, 4));

    let mut of_pvc = listing.clone();
    for listed in &mut of_pvc[..3] {
        listed.source.path = "/pvc/data".into();
    }
    of_pvc[0].metadata.safety = true;
    let hidden = limits_of(Some(0), Some(1)).excluded(of_pvc.iter());
    assert_eq!(
        hidden,
        ["new", "older", "other"]
            .map(SnapshotId::from)
            .iter()
            .collect::<HashSet<_>>(),
        "a PVC keeps its newest backup, also if another tool took it"
    );

    // Discovered Snapshots outside the limits are deleted. Other Snapshots do not count against the limits.
    let found = all(
        limits_of(Some(1), None),
        &[discovered_view("old", |_| ()), recording("mine", "new")],
    );
    assert_eq!(found.remove, [""; 0], "the newest snapshot without an object");
    assert_eq!((found.kept, found.not_shown), (1, 1));
    let found = all(limits_of(Some(1), None), &[discovered_view("old", |_| ())]);
    let name = discovered_view("old", |_| ()).metadata.name.clone().unwrap();
    assert_eq!(found.remove, [name]);
    assert_eq!((found.kept, found.not_shown), (0, 2));
    // Kept because it was created after the scan started.
    let young = discovered_view("old", |o| {
        o["metadata"]["creationTimestamp"] = json!(at(STARTED + 1).to_string())
    });
    assert_eq!(all(limits_of(Some(1), None), &[young]).remove, [""; 0]);
}
