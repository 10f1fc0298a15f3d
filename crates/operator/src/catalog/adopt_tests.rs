//! Tests which listed snapshots a SnapshotPolicy adopts.

use super::adopt::{AdoptingPolicy, Inputs, PauseReason};
use super::plan::{CatalogPlan, Limits, Scan, plan};
use super::{adopted, discovered, policy_status};
use crate::cache::health::PvcState;
use crate::cache::keys::ObjectKey;
use crate::cache::retention;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::repository_state::journal::Entries;
use holdfast_api::shared::DeletionPolicy;
use holdfast_api::{ClusterRepository, Repository, SnapshotPolicy, conditions};
use holdfast_core::identity::SourceIdentity;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::SourceId;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::sync::Arc;

mod protection;

const STARTED: i64 = 10_000_000;
const DAY: i64 = 86_400;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn spec() -> Value {
    json!({
        "engine": "Restic",
        "backend": { "filesystem": { "volume": { "pvc": { "name": "repo" } } } },
        "encryption": { "passwordSecretRef": { "name": "s" } },
    })
}

fn repository() -> RepositoryView {
    let object: Repository = serde_json::from_value(json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Repository",
        "metadata": { "name": "vault", "namespace": "a", "uid": "repo-uid" },
        "spec": spec(), "status": { "uniqueId": "unique", "phase": "Ready" },
    }))
    .unwrap();
    RepositoryView::namespaced(object)
}

fn shared() -> RepositoryView {
    let mut spec = spec();
    spec["allowedNamespaces"] = json!({ "all": true });
    let object: ClusterRepository = serde_json::from_value(json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "ClusterRepository",
        "metadata": { "name": "vault", "uid": "repo-uid" },
        "spec": spec, "status": { "uniqueId": "unique", "phase": "Ready" },
    }))
    .unwrap();
    RepositoryView::cluster(object)
}

/// Policy `a/p`, created one day before the scan.
fn adopter(edit: impl FnOnce(&mut Value)) -> AdoptingPolicy {
    let mut object = json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
        "metadata": {
            "name": "p", "namespace": "a", "uid": "policy-uid", "generation": 2,
            "creationTimestamp": at(STARTED - DAY).to_string(),
        },
        "spec": { "repository": { "name": "vault" }, "sources": [{ "pvc": { "name": "data" } }] },
    });
    edit(&mut object);
    let policy: SnapshotPolicy = serde_json::from_value(object).unwrap();
    let named = SourceIdentity {
        username: policy.metadata.name.clone().unwrap(),
        hostname: policy.metadata.namespace.clone().unwrap(),
    };

    AdoptingPolicy {
        source: crate::identity::source_of(&named, &policy),
        policy: Arc::new(policy),
        snapshots: Arc::default(),
        pvc: None,
    }
}

/// A snapshot that this cluster took `days` before the scan.
fn listed(id: &str, days: i64) -> ListedSnapshot {
    ListedSnapshot {
        snapshot_id: id.into(),
        source: SourceId {
            username: "p".into(),
            hostname: "a".into(),
            path: "/pvc/data".into(),
        },
        start_time: at(STARTED - days * DAY),
        end_time: None,
        size_bytes: Some(7),
        stored_bytes: None,
        cluster: Some("here".into()),
        snapshot_uid: Some(format!("gone-{id}")),
        pinned: false,
        pin_is_ours: false,
        partial: false,
        metadata: Default::default(),
    }
}

#[derive(Default)]
struct Given {
    adopters: Vec<AdoptingPolicy>,
    snapshots: Vec<Arc<SnapshotView>>,
    journal: Entries,
    in_flight: HashSet<SnapshotId>,
    limits: Limits,
    incomplete: bool,
    has_bin: bool,
}

fn planned<'a>(
    listing: &'a [ListedSnapshot],
    given: &'a Given,
    repository: &'a RepositoryView,
) -> CatalogPlan<'a> {
    static UNIQUE_ID: std::sync::LazyLock<RepositoryId> = std::sync::LazyLock::new(|| "unique".into());

    let scan = Scan {
        repository,
        unique_id: &UNIQUE_ID,
        started: at(STARTED),
        listing,
        snapshots: &given.snapshots,
        binned: &[],
        in_flight: &given.in_flight,
        limits: given.limits,
        adoption: Inputs {
            repository,
            adopters: &given.adopters,
            journal: &given.journal,
            incomplete: given.incomplete,
            has_bin: given.has_bin,
            cluster: "here",
            now: at(STARTED),
        },
    };
    plan(&scan, |l| Some(l.source.hostname.clone()))
}

fn ids(plan: &CatalogPlan<'_>) -> Vec<String> {
    let adopt = plan.adopt.iter();
    adopt
        .map(|item| item.adoptee.listed.snapshot_id.to_string())
        .collect()
}

/// Returns the IDs that these policies adopt.
fn adopts(listing: &[ListedSnapshot], adopters: Vec<AdoptingPolicy>) -> Vec<String> {
    let given = Given {
        adopters,
        ..Given::default()
    };
    ids(&planned(listing, &given, &repository()))
}

fn journal_with(id: &str, entry: Value) -> Entries {
    let shard = holdfast_runtime::store::Stored {
        key: Default::default(),
        value: serde_json::from_value(json!({ id: entry })).unwrap(),
        metadata: Default::default(),
    };
    Entries::new(vec![shard], Vec::new())
}

fn snapshot_of(value: Value) -> Arc<SnapshotView> {
    Arc::new(serde_json::from_value(value).unwrap())
}

/// The adopted Snapshots as they would appear in the cache.
fn cached(repository: &RepositoryView, plan: &CatalogPlan<'_>) -> Vec<Arc<SnapshotView>> {
    let adopt = plan.adopt.iter();
    adopt
        .map(|item| {
            let mut value = serde_json::to_value(adopted::object(repository, &item.adoptee)).unwrap();
            value["metadata"]["uid"] = json!(format!("uid-{}", item.adoptee.listed.snapshot_id));
            value["metadata"]["creationTimestamp"] = json!(at(STARTED).to_string());
            value["status"] = adopted::status(repository, &item.adoptee, Some(1), at(STARTED));
            snapshot_of(value)
        })
        .collect()
}

#[test]
fn policy_adopts_only_snapshots_of_its_exact_source() {
    let other = |change: fn(&mut SourceId)| {
        let mut item = listed("other", 3);
        change(&mut item.source);
        item
    };
    let listing = [
        listed("mine", 3),
        other(|s| s.username = "q".into()),
        other(|s| s.hostname = "b".into()),
        other(|s| s.path = "/pvc/data/".into()),
    ];
    let repository = repository();
    let given = Given {
        adopters: vec![adopter(|_| {})],
        ..Given::default()
    };
    let plan = planned(&listing, &given, &repository);
    assert_eq!(ids(&plan), ["mine"]);
    assert_eq!(plan.create.len(), 1, "the others share one ID and are discovered");
    let object = adopted::object(&repository, &plan.adopt[0].adoptee);
    assert_eq!(object.spec.policy_ref.as_ref().unwrap().name, "p");
    assert_eq!(object.spec.deletion_policy, Some(DeletionPolicy::Delete));
    assert!(!object.spec.pin);
    let meta = &object.metadata;
    let labels = meta.labels.as_ref().unwrap();
    assert_eq!(labels["kopiur.home-operations.com/origin"], "adopted");
    assert_eq!(labels["kopiur.home-operations.com/config"], "p");
    assert_eq!(meta.finalizers.as_ref().unwrap().len(), 1);
    let name = meta.name.as_deref().unwrap();
    assert!(name.starts_with("p-1970") && name.len() <= 63, "{name}");
    assert_ne!(name, discovered::name(&repository, &"mine".into()));
    // Retention and deletion treat it like any other Snapshot of the policy.
    let view = &cached(&repository, &plan)[0];
    assert!(retention::counts(view));
    assert_eq!(
        retention::ended_at(view, at(STARTED)),
        Some(at(STARTED - 3 * DAY))
    );
    assert_eq!(view.recorded_unique_id(), Some(&"unique".into()));
    assert_eq!(view.recorded_repository(), Some(repository.key.clone()));
    assert_eq!(view.policy(), Some(ObjectKey::new("a", "p")));
}

#[test]
fn foreign_recorded_and_recently_deleted_snapshots_are_not_adopted() {
    let mut foreign = listed("foreign", 3);
    foreign.cluster = Some("elsewhere".into());
    let mut untagged = listed("untagged", 3);
    (untagged.cluster, untagged.snapshot_uid) = (None, None);
    let listing = [
        foreign,
        untagged,
        listed("touched", 3),
        listed("recorded", 3),
        listed("going", 3),
    ];
    let object = |id: &str, terminating: bool| {
        let mut value = json!({
            "metadata": { "name": id, "namespace": "a", "uid": format!("u-{id}") },
            "spec": { "policyRef": { "name": "p" } },
            "status": { "phase": "Succeeded", "origin": "manual", "snapshot": { "kopiaSnapshotID": id } },
        });
        if terminating {
            value["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        snapshot_of(value)
    };
    let given = Given {
        adopters: vec![adopter(|_| {})],
        snapshots: vec![object("recorded", false), object("going", true)],
        in_flight: HashSet::from(["touched".into()]),
        ..Given::default()
    };
    let repository = repository();
    let plan = planned(&listing, &given, &repository);
    assert!(
        plan.adopt.is_empty(),
        "the untagged snapshot may be the other cluster's"
    );
    assert_eq!(ids(&planned(&listing[1..], &given, &repository)), ["untagged"]);
    assert_eq!(plan.uncertain, 1);
    let discovered: Vec<&str> = plan.create.iter().map(|(_, l)| l.snapshot_id.as_str()).collect();
    assert_eq!(discovered, ["foreign", "untagged"]);
}

#[test]
fn policy_does_not_readopt_snapshots_deleted_during_its_lifetime() {
    // `since` was taken after the policy was created, and its object is gone for an unknown reason.
    let before = listed("before", 2);
    let since = listed("since", 0);
    let listing = [before, since];
    assert_eq!(adopts(&listing, vec![adopter(|_| {})]), ["before"]);
    let recreated = adopter(|p| p["metadata"]["creationTimestamp"] = json!(at(STARTED + 1).to_string()));
    assert_eq!(adopts(&listing, vec![recreated]), ["before", "since"]);
    let of_unknown_age = adopter(|p| p["metadata"]["creationTimestamp"] = Value::Null);
    assert!(adopts(&listing, vec![of_unknown_age]).is_empty());

    // Journal entries of this policy and of an earlier policy with the same name.
    let entry = |under: &str| json!({ "policy": "Delete", "policyUid": under, "snapshotUid": "x" });
    for (under, adoptee) in [("policy-uid", false), ("an-earlier-one", true)] {
        let given = Given {
            adopters: vec![adopter(|_| {})],
            journal: journal_with("before", entry(under)),
            ..Given::default()
        };
        let repository = repository();
        let plan = planned(&listing[..1], &given, &repository);
        assert_eq!(!ids(&plan).is_empty(), adoptee, "{under}");
    }
}

#[test]
fn incomplete_journal_pauses_adoption() {
    let listing = [listed("x", 3), listed("known", 4)];
    let given = Given {
        adopters: vec![adopter(|_| {})],
        journal: journal_with("known", json!({ "policy": "Delete", "snapshotUid": "x" })),
        incomplete: true,
        ..Given::default()
    };
    let repository = repository();
    let plan = planned(&listing, &given, &repository);
    assert!(plan.adopt.is_empty());
    assert_eq!(plan.create.len(), 2, "they are discovered instead");
    assert_eq!(
        plan.leftover(&listing[0]).declined_by,
        None,
        "a pause is no decision"
    );
}

#[test]
fn snapshots_of_another_active_tool_are_not_adopted() {
    let foreign = |id: &str, days| ListedSnapshot {
        cluster: None,
        snapshot_uid: None,
        ..listed(id, days)
    };
    let listing = [foreign("before", 2), foreign("at-once", 1), foreign("since", 0)];
    assert_eq!(adopts(&listing, vec![adopter(|_| {})]), ["before"]);
    let of_unknown_age = adopter(|p| p["metadata"]["creationTimestamp"] = Value::Null);
    assert!(adopts(&listing, vec![of_unknown_age]).is_empty());
}

#[test]
fn snapshot_recorded_under_its_old_id_is_not_adopted() {
    let object = |change: fn(&mut Value)| {
        let mut value = json!({
            "metadata": {
                "name": "own", "namespace": "a", "uid": "own",
                "labels": { "kopiur.home-operations.com/origin": "adopted" },
            },
            "spec": { "policyRef": { "name": "p" } },
            "status": {
                "phase": "Succeeded", "origin": "adopted",
                "snapshot": {
                    "kopiaSnapshotID": "before-it-was-pinned",
                    "identity": { "username": "p", "hostname": "a", "sourcePath": "/pvc/data" },
                },
                "timing": { "startTime": at(STARTED - 3 * DAY).to_string() },
                "resolved": { "repository": { "name": "vault", "namespace": "a" }, "uniqueId": "unique" },
            },
        });
        change(&mut value);
        snapshot_of(value)
    };
    let listing = [listed("renamed", 3)];
    for (change, adoptee) in [
        ((|_| {}) as fn(&mut Value), false),
        (
            |v| v["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z"),
            false,
        ),
        // Different repository, source or start time.
        (|v| v["status"]["resolved"]["uniqueId"] = json!("other"), true),
        (
            |v| v["status"]["snapshot"]["identity"]["sourcePath"] = json!("/pvc/x"),
            true,
        ),
        (
            |v| v["status"]["timing"]["startTime"] = json!(at(STARTED - 4 * DAY).to_string()),
            true,
        ),
    ] {
        let given = Given {
            adopters: vec![adopter(|_| {})],
            snapshots: vec![object(change)],
            ..Given::default()
        };
        let repository = repository();
        let plan = planned(&listing, &given, &repository);
        assert_eq!(!plan.adopt.is_empty(), adoptee);
        assert!(plan.create.is_empty(), "not discovered either");
    }
}

#[test]
fn adoption_preserves_retain_and_pin() {
    let listing = [listed("x", 3)];
    for (policy, pinned, given_policy, becomes) in [
        ("Retain", false, "Delete", DeletionPolicy::Retain),
        ("Orphan", true, "Delete", DeletionPolicy::Orphan),
        ("Delete", true, "Delete", DeletionPolicy::Delete),
        ("Delete", false, "Retain", DeletionPolicy::Retain),
    ] {
        let given = Given {
            adopters: vec![adopter(|p| {
                p["spec"]["defaultDeletionPolicy"] = json!(given_policy)
            })],
            journal: journal_with(
                "x",
                json!({ "policy": policy, "pinned": pinned, "snapshotUid": "x" }),
            ),
            ..Given::default()
        };
        let repository = repository();
        let plan = planned(&listing, &given, &repository);
        let object = adopted::object(&repository, &plan.adopt[0].adoptee);
        assert_eq!(object.spec.deletion_policy, Some(becomes), "{policy} {pinned}");
        assert_eq!(object.spec.pin, pinned);
    }
    // Retention keeps a snapshot that another tool pinned in the repository.
    let mut pinned: Vec<ListedSnapshot> = (2..6).map(|n| listed(&format!("s{n}"), n)).collect();
    pinned[3].pinned = true;
    let keeps = adopter(|p| {
        p["spec"]["retention"] = json!({ "keepLatest": 1 });
        p["spec"]["defaultDeletionPolicy"] = json!("Retain");
    });
    assert_eq!(adopts(&pinned, vec![keeps]), ["s2", "s5"]);
}

#[test]
fn policy_does_not_adopt_from_another_namespace() {
    let mut theirs = listed("theirs", 3);
    theirs.source.hostname = "b".into();
    let listing = [listed("mine", 3), theirs.clone()];
    let given = Given {
        // The second policy uses the other namespace's identity.
        adopters: vec![
            adopter(|_| {}),
            AdoptingPolicy {
                source: theirs.source,
                ..adopter(|p| p["metadata"]["name"] = json!("q"))
            },
        ],
        ..Given::default()
    };
    assert_eq!(ids(&planned(&listing, &given, &shared())), ["mine"]);
}

#[test]
fn contested_snapshots_are_not_adopted_and_both_policies_report_it() {
    let listing = [listed("x", 3), listed("y", 4)];
    let twin = AdoptingPolicy {
        source: listing[0].source.clone(),
        ..adopter(|p| p["metadata"]["name"] = json!("twin"))
    };
    let given = Given {
        adopters: vec![adopter(|_| {}), twin],
        ..Given::default()
    };
    let repository = repository();
    let plan = planned(&listing, &given, &repository);
    assert!(plan.adopt.is_empty());
    assert_eq!(plan.create.len(), 2, "they remain discovered");
    let others: Vec<Vec<&str>> = plan
        .reports
        .iter()
        .map(|report| report.contested_with.iter().map(String::as_str).collect())
        .collect();
    assert_eq!(others, [["a/twin"], ["a/p"]]);

    // Setting and clearing the condition are idempotent.
    let report = &plan.reports[0];
    let once = policy_status::with_report(
        report.policy.status.clone().unwrap_or_default(),
        report,
        at(STARTED),
    );
    assert!(conditions::is_true(&once.conditions, "AdoptionConflict"));
    let message = &once.conditions[0].message;
    assert!(
        message.contains("a/twin") && message.contains("spec.adoption: Ignore"),
        "{message}"
    );
    assert_eq!(
        policy_status::with_report(once.clone(), report, at(STARTED + 60)),
        once
    );
    let alone = Given {
        adopters: vec![adopter(|_| {})],
        ..Given::default()
    };
    let plan = planned(&listing, &alone, &repository);
    assert_eq!(plan.adopt.len(), 2);
    let cleared = policy_status::with_report(once, &plan.reports[0], at(STARTED + 60));
    assert!(!conditions::is_true(&cleared.conditions, "AdoptionConflict"));
    assert_eq!(
        policy_status::with_report(cleared.clone(), &plan.reports[0], at(STARTED + 90)),
        cleared
    );
}

#[test]
fn without_a_bin_snapshots_that_retention_would_prune_are_not_adopted() {
    let listing: Vec<ListedSnapshot> = (2..12).map(|n| listed(&format!("s{n}"), n)).collect();
    let keeps = |policy: &str| {
        let policy = policy.to_owned();
        adopter(move |p| {
            p["spec"]["retention"] = json!({ "keepLatest": 3 });
            p["spec"]["defaultDeletionPolicy"] = json!(policy);
        })
    };
    for policy in ["Retain", "Orphan", "Delete"] {
        let given = Given {
            adopters: vec![keeps(policy)],
            ..Given::default()
        };
        let repository = repository();
        let plan = planned(&listing, &given, &repository);
        assert_eq!(ids(&plan), ["s2", "s3", "s4"], "{policy}");
        assert_eq!(plan.reports[0].skipped, 7);
        assert_eq!(plan.create.len(), 7);
        // Existing Snapshots count too: three newer ones fill keepLatest.
        let mut adopter = keeps(policy);
        let newer = cached(&repository, &plan).into_iter().map(|item| {
            let mut value = serde_json::to_value(item.as_ref()).unwrap();
            let id = format!("newer-{}", item.snapshot_id().unwrap());
            value["status"]["snapshot"]["kopiaSnapshotID"] = json!(id);
            value["status"]["timing"]["endTime"] = json!(at(STARTED).to_string());
            snapshot_of(value)
        });
        adopter.snapshots = newer.collect();
        let given = Given {
            adopters: vec![adopter],
            ..Given::default()
        };
        assert!(ids(&planned(&listing, &given, &repository)).is_empty());
    }
    // A snapshot retained despite deletionPolicy Delete is not adopted only to be pruned.
    let given = Given {
        adopters: vec![keeps("Delete")],
        journal: journal_with("s9", json!({ "policy": "Delete", "snapshotUid": "x" })),
        ..Given::default()
    };
    let repository = repository();
    let plan = planned(&listing, &given, &repository);
    assert_eq!((plan.adopt.len(), plan.reports[0].skipped), (3, 7));
}

#[test]
fn with_a_bin_only_retained_and_untagged_snapshots_are_spared_the_prune() {
    let mut listing: Vec<ListedSnapshot> = (2..6).map(|n| listed(&format!("s{n}"), n)).collect();
    listing[3].cluster = None;

    for (default, journal, adopted, declined) in [
        ("Delete", "Delete", vec!["s2", "s3", "s4"], vec!["s5"]),
        ("Delete", "Retain", vec!["s2", "s3"], vec!["s4", "s5"]),
        ("Delete", "Orphan", vec!["s2", "s3"], vec!["s4", "s5"]),
        ("Retain", "Delete", vec!["s2"], vec!["s3", "s4", "s5"]),
    ] {
        let given = Given {
            adopters: vec![adopter(|p| {
                p["spec"]["retention"] = json!({ "keepLatest": 1 });
                p["spec"]["defaultDeletionPolicy"] = json!(default);
            })],
            journal: journal_with("s4", json!({ "policy": journal, "snapshotUid": "x" })),
            has_bin: true,
            ..Given::default()
        };
        let repository = repository();
        let plan = planned(&listing, &given, &repository);
        assert_eq!(ids(&plan), adopted, "{default} {journal}");

        let left = listing
            .iter()
            .filter(|item| plan.leftover(item).declined_by.is_some());
        assert_eq!(
            left.map(|item| item.snapshot_id.as_str()).collect::<Vec<_>>(),
            declined
        );
        let is_retained = default != "Delete" || journal != "Delete";
        assert_eq!(plan.leftover(&listing[2]).retained, is_retained);
    }
}

#[test]
fn policy_adopts_what_another_policy_with_its_identity_took_during_its_lifetime() {
    let given = Given {
        adopters: vec![adopter(|_| {})],
        journal: journal_with(
            "since",
            json!({ "policy": "Delete", "policyUid": "other", "snapshotUid": "x" }),
        ),
        ..Given::default()
    };
    assert_eq!(
        ids(&planned(&[listed("since", 0)], &given, &repository())),
        ["since"]
    );
}

#[test]
fn partial_snapshot_does_not_displace_a_complete_one() {
    let mut newest = listed("lacks-files", 2);
    newest.partial = true;
    let keeps_one = adopter(|p| p["spec"]["retention"] = json!({ "keepLatest": 1 }));
    let listing = [newest, listed("whole", 3), listed("older", 4)];
    assert_eq!(adopts(&listing, vec![keeps_one]), ["lacks-files", "whole"]);
}

#[test]
fn torn_snapshot_displaces_a_good_one_only_if_the_pvc_accepts_it() {
    let mut listing = [listed("torn", 2), listed("good", 3)];
    listing[0].metadata.changed_database = Some("db".to_owned());

    for (accepts_inconsistency, expected) in [(false, &["torn", "good"][..]), (true, &["torn"])] {
        let mut keeps_one = adopter(|p| p["spec"]["retention"] = json!({ "keepLatest": 1 }));
        keeps_one.pvc = Some(Arc::new(PvcState {
            accepts_inconsistency,
            ..PvcState::of(&Default::default())
        }));
        assert_eq!(adopts(&listing, vec![keeps_one]), expected);
    }
}

#[test]
fn inconsistent_snapshot_is_not_adopted_and_displaces_no_other() {
    let mut newest = listed("restarted", 2);
    newest.metadata.inconsistent = true;
    let keeps_one = adopter(|p| p["spec"]["retention"] = json!({ "keepLatest": 1 }));
    let listing = [newest, listed("good", 3), listed("older", 4)];
    assert_eq!(adopts(&listing, vec![keeps_one]), ["good"]);
}

#[test]
fn adopted_snapshot_keeps_what_the_repository_records() {
    let mut listing = [listed("x", 3)];
    listing[0].metadata.capacity = Some("5Gi".into());
    listing[0].metadata.class = Some("fast".into());
    listing[0].metadata.incomplete = true;
    let repository = repository();
    let given = Given {
        adopters: vec![adopter(|_| {})],
        ..Given::default()
    };
    let plan = planned(&listing, &given, &repository);
    let status = adopted::status(&repository, &plan.adopt[0].adoptee, Some(1), at(STARTED));
    assert_eq!(
        status["discovered"]["volume"],
        json!({ "capacity": "5Gi", "storageClassName": "fast", "accessModes": ["ReadWriteOnce"] })
    );
    assert_eq!(status["stats"]["incomplete"], true);
}

#[test]
fn adopted_safety_backup_displaces_no_other() {
    let mut newest = listed("safety", 2);
    newest.metadata.safety = true;
    let keeps_one = adopter(|p| p["spec"]["retention"] = json!({ "keepLatest": 1 }));
    let listing = [newest, listed("good", 3), listed("older", 4)];
    let mut adopted = adopts(&listing, vec![keeps_one]);
    adopted.sort();
    assert_eq!(adopted, ["good", "safety"]);
}

#[test]
fn adoption_replaces_discovered_snapshot_and_resumes_after_a_crash() {
    let listing = [listed("x", 3)];
    let repository = repository();
    let key = ObjectKey::new("a", discovered::name(&repository, &"x".into()));
    let mut value = serde_json::to_value(discovered::object(&repository, &key, &listing[0])).unwrap();
    value["metadata"]["uid"] = json!("row");
    value["metadata"]["creationTimestamp"] = json!(at(STARTED - 100).to_string());
    let half = value.clone();
    value["status"] = discovered::status(&repository, &listing[0], "here", Some(1), at(STARTED - 99));
    for discovered in [value, half] {
        let given = Given {
            adopters: vec![adopter(|_| {})],
            snapshots: vec![snapshot_of(discovered.clone())],
            ..Given::default()
        };
        let plan = planned(&listing, &given, &repository);
        assert_eq!(plan.adopt[0].discovered.as_ref().unwrap().uid(), "row");
        assert!(plan.remove.is_empty() && plan.kept == 0 && plan.complete.is_empty());

        // Crash between creating the object and writing its status.
        let mut unfinished =
            serde_json::to_value(adopted::object(&repository, &plan.adopt[0].adoptee)).unwrap();
        unfinished["metadata"]["uid"] = json!("begun");
        unfinished["status"] = json!({ "conditions": [{
            "type": "StatusLost", "status": "True", "reason": "StatusLost", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }] });
        let given = Given {
            adopters: vec![adopter(|_| {})],
            snapshots: vec![snapshot_of(discovered.clone()), snapshot_of(unfinished)],
            ..Given::default()
        };
        let again = planned(&listing, &given, &repository);
        assert_eq!(again.adopt[0].unfinished.as_ref().unwrap().uid(), "begun");

        // Crash between writing the status and deleting the discovered Snapshot.
        let mut all = cached(&repository, &plan);
        all.push(snapshot_of(discovered));
        let given = Given {
            adopters: vec![adopter(|_| {})],
            snapshots: all,
            ..Given::default()
        };
        let last = planned(&listing, &given, &repository);
        assert!(last.adopt.is_empty() && last.create.is_empty());
        assert_eq!(last.remove.len(), 1, "the discovered Snapshot is deleted");
    }
}

#[test]
fn catalog_limits_do_not_apply_to_adoption() {
    let mut other = listed("other", 4);
    other.source.username = "q".into();
    other.source.path = "/home".into();
    let listing = [listed("x", 3), other];
    let given = Given {
        adopters: vec![adopter(|_| {})],
        limits: Limits {
            per_identity: Some(0),
            oldest: None,
        },
        ..Given::default()
    };
    let repository = repository();
    let plan = planned(&listing, &given, &repository);
    assert_eq!((ids(&plan), plan.not_shown), (vec!["x".to_owned()], 1));
}

#[test]
fn only_replaced_clusters_are_adopted_for_pruning() {
    let listing = [("live", 2), ("old", 3), ("old", 4)].map(|(cluster, days)| ListedSnapshot {
        cluster: Some(cluster.into()),
        ..listed(&format!("{cluster}-{days}"), days)
    });
    for (annotation, deletion_policy, expected) in [
        ("", "Delete", vec![]),
        ("older, old", "Delete", vec!["old-3", "old-4"]),
        ("old", "Retain", vec!["old-3"]),
    ] {
        let mut repository = repository();
        let key = holdfast_api::names::REPLACES_CLUSTERS;
        repository.metadata.annotations = Some([(key.to_owned(), annotation.to_owned())].into());
        let policy = adopter(|p| {
            p["spec"]["retention"] = json!({ "keepLatest": 1 });
            p["spec"]["defaultDeletionPolicy"] = json!(deletion_policy);
        });
        let given = Given {
            adopters: vec![policy],
            ..Given::default()
        };
        assert_eq!(ids(&planned(&listing, &given, &repository)), expected);
    }
}

#[test]
fn untagged_history_is_left_to_another_cluster_that_continues_it() {
    let listing = [(None, 4), (Some("live"), 3)].map(|(cluster, days)| ListedSnapshot {
        cluster: cluster.map(str::to_owned),
        ..listed(&days.to_string(), days)
    });
    assert_eq!(adopts(&listing[..1], vec![adopter(|_| {})]), ["4"]);
    assert!(adopts(&listing, vec![adopter(|_| {})]).is_empty());
}
