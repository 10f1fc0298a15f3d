//! Tests of the cache's indexes and of the keys that each event requeues.

use super::keys::{ObjectKey, QueueKey, RepositoryKey};
use super::views::{RepositoryView, SnapshotView};
use super::{Cache, Change, Dirty, Kind, NamespaceView, Observed, ResolvedTo, Term};
use holdfast_api::shared::LabelSelector;
use holdfast_api::{Repository, SnapshotPolicy, SnapshotSchedule};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn repository(name: &str, unique_id: Option<&str>) -> Observed {
    let object: Repository = serde_json::from_value(json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Repository",
        "metadata": { "name": name, "namespace": "a", "uid": format!("repo-{name}") },
        "spec": {
            "engine": "Restic",
            "backend": { "filesystem": { "volume": { "pvc": { "name": "repo" } } } },
            "encryption": { "passwordSecretRef": { "name": "s" } },
        },
        "status": { "uniqueId": unique_id, "phase": "Ready" },
    }))
    .unwrap();
    Observed::Repository(Box::new(RepositoryView::namespaced(object)))
}

fn policy(repository: &str) -> Observed {
    let object: SnapshotPolicy = serde_json::from_value(json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
        "metadata": { "name": "p", "namespace": "a" },
        "spec": { "repository": { "name": repository }, "sources": [{ "pvc": { "name": "data" } }] },
    }))
    .unwrap();
    Observed::Policy(Box::new(object))
}

fn schedule(uid: &str) -> Observed {
    let object: SnapshotSchedule = serde_json::from_value(json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule",
        "metadata": { "name": "sched", "namespace": "a", "uid": uid },
        "spec": { "policyRef": { "name": "p" }, "schedule": { "cron": "0 * * * *" } },
    }))
    .unwrap();
    Observed::Schedule(Box::new(object))
}

struct Snap<'a> {
    name: &'a str,
    repository: Option<&'a str>,
    id: Option<&'a str>,
    deleting: bool,
    origin: &'a str,
    /// `status.origin`.
    recorded: &'a str,
}

impl Default for Snap<'_> {
    fn default() -> Self {
        Self {
            name: "s",
            repository: Some("r"),
            id: Some("id"),
            deleting: true,
            origin: "scheduled",
            recorded: "scheduled",
        }
    }
}

fn snapshot(s: &Snap<'_>) -> Observed {
    let mut object: Value = json!({
        "metadata": {
            "name": s.name, "namespace": "a", "uid": format!("uid-{}", s.name),
            "finalizers": ["kopiur.home-operations.com/snapshot-cleanup"],
            "labels": { "kopiur.home-operations.com/origin": s.origin },
            "ownerReferences": [{
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule",
                "name": "sched", "uid": "sched-1",
            }],
        },
        "spec": { "policyRef": { "name": "p" } },
        "status": { "phase": "Succeeded", "origin": s.recorded },
    });
    if s.deleting {
        object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    }
    if let Some(repository) = s.repository {
        object["status"]["resolved"] =
            json!({ "repository": { "kind": "Repository", "name": repository, "namespace": "a" } });
    }
    if let Some(id) = s.id {
        object["status"]["snapshot"] = json!({ "kopiaSnapshotID": id });
    }
    Observed::Snapshot(Box::new(serde_json::from_value::<SnapshotView>(object).unwrap()))
}

fn key(name: &str) -> RepositoryKey {
    RepositoryKey::Repository {
        namespace: "a".into(),
        name: name.into(),
    }
}

fn queue(id: &str) -> QueueKey {
    QueueKey::Physical(id.into())
}

/// A synced cache with repository `r` (unique ID `u`) and policy `p`.
fn cache() -> std::sync::Arc<Cache> {
    let cache = Cache::new();
    for kind in Kind::ALL {
        cache.apply(Change::ListBegins(kind), at(0));
        let object = match kind {
            Kind::Repository => Some(repository("r", Some("u"))),
            Kind::Policy => Some(policy("r")),
            Kind::Schedule => Some(schedule("sched-1")),
            Kind::ClusterRepository
            | Kind::Snapshot
            | Kind::DeletedSnapshot
            | Kind::Restore
            | Kind::Maintenance
            | Kind::Replication
            | Kind::Job
            | Kind::Pvc
            | Kind::Volume
            | Kind::Namespace => None,
        };
        if let Some(object) = object {
            cache.apply(Change::Set(object), at(0));
        }
        cache.apply(Change::ListEnds(kind), at(0));
    }
    assert!(cache.is_synced());
    cache
}

fn names(cache: &Cache, key: &QueueKey) -> Vec<String> {
    let mut names: Vec<String> = cache
        .pending(key)
        .into_iter()
        .map(|p| p.snapshot.metadata.name.clone().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn cache_is_not_synced_until_every_kind_is_listed() {
    let cache = Cache::new();
    for kind in Kind::ALL {
        assert!(!cache.is_synced(), "synced before the list of {kind:?} ended");
        cache.apply(Change::ListBegins(kind), at(0));
        cache.apply(Change::ListEnds(kind), at(0));
    }
    assert!(cache.is_synced());
}

#[test]
fn terminating_snapshot_joins_and_requeues_its_repository_queue() {
    let cache = cache();
    let dirty = cache.apply(Change::Set(snapshot(&Snap::default())), at(7));
    assert!(dirty.contains(&Dirty::DeletionQueue(queue("u"))), "{dirty:?}");
    assert_eq!(names(&cache, &queue("u")), ["s"]);
    assert_eq!(cache.pending(&queue("u"))[0].first_seen, at(7));
    cache.apply(Change::Set(snapshot(&Snap::default())), at(9));
    assert_eq!(
        cache.pending(&queue("u"))[0].first_seen,
        at(7),
        "first_seen must not change"
    );
}

#[test]
fn snapshot_that_is_not_terminating_is_not_pending() {
    let cache = cache();
    cache.apply(
        Change::Set(snapshot(&Snap {
            deleting: false,
            ..Snap::default()
        })),
        at(1),
    );
    assert!(names(&cache, &queue("u")).is_empty());
}

#[test]
fn repository_objects_with_one_unique_id_share_a_queue() {
    let cache = cache();
    cache.apply(Change::Set(repository("twin", Some("u"))), at(1));
    cache.apply(Change::Set(snapshot(&Snap::default())), at(1));
    cache.apply(
        Change::Set(snapshot(&Snap {
            name: "t",
            repository: Some("twin"),
            ..Snap::default()
        })),
        at(1),
    );
    assert_eq!(names(&cache, &queue("u")), ["s", "t"]);
    assert_eq!(cache.repositories_of(&queue("u")).len(), 2);
}

#[test]
fn unique_id_change_requeues_other_objects_of_the_repository() {
    let cache = cache();
    cache.apply(Change::Set(repository("one", Some("x"))), at(0));
    cache.apply(Change::Set(repository("two", None)), at(0));
    let requeues = |change| {
        cache
            .apply(change, at(1))
            .contains(&Dirty::Repository(key("one")))
    };
    assert!(requeues(Change::Set(repository("two", Some("x")))), "joins");
    assert!(!requeues(Change::Set(repository("two", Some("x")))), "unchanged");
    assert!(requeues(Change::Set(repository("two", Some("y")))), "leaves");
}

#[test]
fn pending_deletions_follow_their_repository_unique_id() {
    let cache = cache();
    cache.apply(Change::Set(repository("new", None)), at(1));
    cache.apply(
        Change::Set(snapshot(&Snap {
            repository: Some("new"),
            ..Snap::default()
        })),
        at(1),
    );
    assert_eq!(names(&cache, &QueueKey::Unconnected(key("new"))), ["s"]);
    let dirty = cache.apply(Change::Set(repository("new", Some("v"))), at(2));
    assert!(dirty.contains(&Dirty::DeletionQueue(queue("v"))));
    assert_eq!(names(&cache, &queue("v")), ["s"]);
    // Otherwise a reconcile of the old queue would count only some deletions and clear the hold on all of
    // them.
    assert!(names(&cache, &QueueKey::Unconnected(key("new"))).is_empty());
    assert!(
        cache
            .repositories_of(&QueueKey::Unconnected(key("new")))
            .is_empty()
    );
}

#[test]
fn deletion_without_recorded_repository_counts_in_every_queue() {
    let cache = cache();
    cache.apply(Change::Set(repository("other", Some("v"))), at(1));
    cache.apply(
        Change::Set(snapshot(&Snap {
            repository: None,
            ..Snap::default()
        })),
        at(1),
    );
    assert_eq!(names(&cache, &queue("u")), ["s"], "resolved through its policy");
    assert!(cache.without_repository(&queue("u")).is_empty());
    assert!(names(&cache, &queue("v")).is_empty());
    assert_eq!(
        cache.without_repository(&queue("v")).len(),
        1,
        "it may still resolve there"
    );
}

#[test]
fn missing_repository_is_unresolved_only_after_sync() {
    let cache = cache();
    cache.apply(
        Change::Set(snapshot(&Snap {
            repository: Some("gone"),
            ..Snap::default()
        })),
        at(1),
    );
    assert_eq!(names(&cache, &QueueKey::Unresolved), ["s"]);
    let cold = Cache::new();
    cold.apply(
        Change::Set(snapshot(&Snap {
            repository: Some("gone"),
            ..Snap::default()
        })),
        at(1),
    );
    let view = cold.snapshot(&ObjectKey::new("a", "s")).unwrap();
    assert_eq!(
        cold.resolve(&view),
        ResolvedTo::Unknown,
        "an unsynced cache cannot prove absence"
    );
}

#[test]
fn relist_removes_missing_objects() {
    let cache = cache();
    cache.apply(Change::Set(snapshot(&Snap::default())), at(1));
    cache.apply(
        Change::Set(snapshot(&Snap {
            name: "t",
            ..Snap::default()
        })),
        at(1),
    );
    cache.apply(Change::ListBegins(Kind::Snapshot), at(2));
    cache.apply(
        Change::Set(snapshot(&Snap {
            name: "t",
            ..Snap::default()
        })),
        at(2),
    );
    let dirty = cache.apply(Change::ListEnds(Kind::Snapshot), at(2));
    assert_eq!(names(&cache, &queue("u")), ["t"]);
    assert!(dirty.contains(&Dirty::DeletionQueue(queue("u"))));
}

#[test]
fn schedule_deletion_requeues_its_pending_deletions() {
    let cache = cache();
    cache.apply(Change::Set(snapshot(&Snap::default())), at(1));
    let dirty = cache.apply(Change::Gone(schedule("sched-1")), at(2));
    assert!(dirty.contains(&Dirty::DeletionQueue(queue("u"))), "{dirty:?}");
    let replaced = cache.apply(Change::Set(schedule("sched-2")), at(3));
    assert!(replaced.contains(&Dirty::Schedule(ObjectKey::new("a", "sched"))));
}

#[test]
fn schedule_with_selector_is_requeued_when_labels_or_defaults_change() {
    let cache = cache();
    let Observed::Schedule(mut selecting) = schedule("sched-1") else {
        panic!("a schedule");
    };
    selecting.spec.policy_ref = None;
    selecting.spec.policy_selector = Some(LabelSelector::default());
    cache.apply(Change::Set(Observed::Schedule(selecting)), at(1));
    let requeues = |dirty: BTreeSet<Dirty>| dirty.contains(&Dirty::Schedule(ObjectKey::new("a", "sched")));
    cache.apply(Change::Set(policy("r")), at(2));
    assert_eq!(cache.policies_selected("a", &LabelSelector::default()).len(), 1);
    let Observed::Policy(mut labelled) = policy("r") else {
        panic!("a policy");
    };
    labelled.metadata.labels = Some(BTreeMap::from([("tier".to_owned(), "gold".to_owned())]));
    assert!(
        requeues(cache.apply(Change::Set(Observed::Policy(labelled.clone())), at(3))),
        "labels have no generation"
    );
    assert!(!requeues(
        cache.apply(Change::Set(Observed::Policy(labelled)), at(4))
    ));
    let Observed::Repository(mut edited) = repository("r", Some("u")) else {
        panic!("a repository");
    };
    edited.metadata.generation = Some(7);
    assert!(requeues(
        cache.apply(Change::Set(Observed::Repository(edited)), at(5))
    ));
    assert!(requeues(cache.apply(Change::Gone(policy("r")), at(6))));
    assert!(cache.policies_selected("b", &LabelSelector::default()).is_empty());
}

/// Before the first scan ends, a policy cannot know whether there are snapshots to adopt.
#[test]
fn first_repository_scan_requeues_policies() {
    let cache = cache();
    cache.apply(Change::Set(policy("r")), at(1));
    let listed_at = |at_second: i64| {
        let Observed::Repository(mut listed) = repository("r", Some("u")) else {
            panic!("a repository");
        };
        listed.status.catalog.get_or_insert_default().last_refresh_at = Some(at(at_second));
        let dirty = cache.apply(Change::Set(Observed::Repository(listed)), at(at_second));
        dirty.contains(&Dirty::Policy(ObjectKey::new("a", "p")))
    };
    assert!(listed_at(2));
    assert!(!listed_at(3), "later scans adopt snapshots themselves");
}

#[test]
fn namespace_label_change_requeues_the_policies_of_that_namespace() {
    let cache = cache();
    let requeues_policy = |namespace: &str, backup: &str| {
        let view = NamespaceView {
            allows_root: false,
            deleted_at: None,
            labels: BTreeMap::from([("backup".to_owned(), backup.to_owned())]),
        };
        let observed = Observed::Namespace(namespace.to_owned(), view);
        let dirty = cache.apply(Change::Set(observed), at(1));
        dirty.contains(&Dirty::Policy(ObjectKey::new("a", "p")))
    };
    assert!(requeues_policy("a", "enabled"));
    assert!(!requeues_policy("a", "enabled"), "the labels are unchanged");
    assert!(requeues_policy("a", "disabled"));
    assert!(!requeues_policy("b", "enabled"), "another namespace changed");
}

#[test]
fn terminating_and_discovered_snapshots_do_not_share_data() {
    let cache = cache();
    let me = ObjectKey::new("a", "s");
    cache.apply(Change::Set(snapshot(&Snap::default())), at(1));
    assert_eq!(cache.other_reference(&queue("u"), &"id".into(), Some(&me)), None);
    // Tenants can edit the label, so label and status must agree.
    for (origin, recorded) in [("discovered", "manual"), ("manual", "discovered")] {
        let twin = Snap {
            name: "row",
            deleting: false,
            origin,
            recorded,
            ..Snap::default()
        };
        cache.apply(Change::Set(snapshot(&twin)), at(1));
        let sharer = cache.other_reference(&queue("u"), &"id".into(), Some(&me));
        assert_eq!(sharer, Some(ObjectKey::new("a", "row")), "{origin} {recorded}");
    }
    let discovered = Snap {
        name: "row",
        deleting: false,
        origin: "discovered",
        recorded: "discovered",
        ..Snap::default()
    };
    cache.apply(Change::Set(snapshot(&discovered)), at(1));
    assert_eq!(
        cache.other_reference(&queue("u"), &"id".into(), Some(&me)),
        None,
        "a discovered Snapshot does not count"
    );
    let terminating = Snap {
        name: "dying",
        ..Snap::default()
    };
    cache.apply(Change::Set(snapshot(&terminating)), at(1));
    assert_eq!(
        cache.other_reference(&queue("u"), &"id".into(), Some(&me)),
        None,
        "a terminating Snapshot does not count"
    );
    let twin = Snap {
        name: "twin",
        deleting: false,
        ..Snap::default()
    };
    cache.apply(Change::Set(snapshot(&twin)), at(1));
    assert_eq!(
        cache.other_reference(&queue("u"), &"id".into(), Some(&me)),
        Some(ObjectKey::new("a", "twin"))
    );
}

#[test]
fn snapshot_shares_data_after_its_repository_object_is_deleted_or_repointed() {
    let sharer = |unique_id: Option<&str>, repositories: Vec<Observed>| {
        let cache = cache();
        for object in repositories {
            cache.apply(Change::Set(object), at(1));
        }
        cache.apply(Change::Set(snapshot(&Snap::default())), at(1));
        let twin = snapshot(&Snap {
            name: "twin",
            repository: Some("second"),
            deleting: false,
            ..Snap::default()
        });
        let Observed::Snapshot(mut twin) = twin else {
            unreachable!()
        };
        if let Some(resolved) = twin.status.as_mut().and_then(|s| s.resolved.as_mut()) {
            resolved.unique_id = unique_id.map(Into::into);
        }
        cache.apply(Change::Set(Observed::Snapshot(twin)), at(1));
        cache.other_reference(&queue("u"), &"id".into(), Some(&ObjectKey::new("a", "s")))
    };
    let twin = Some(ObjectKey::new("a", "twin"));
    assert_eq!(sharer(None, vec![]), twin, "repository object deleted");
    assert_eq!(
        sharer(None, vec![repository("second", None)]),
        twin,
        "not connected"
    );
    let other = || vec![repository("second", Some("v"))];
    assert_eq!(sharer(None, other()), None, "known to be elsewhere");
    assert_eq!(sharer(Some("u"), other()), twin, "repository object repointed");
    assert_eq!(sharer(Some("v"), vec![]), None, "recorded elsewhere");
}

#[test]
fn recreated_snapshot_requeues_its_previous_queue() {
    let cache = cache();
    cache.apply(Change::Set(snapshot(&Snap::default())), at(1));
    let live = Snap {
        deleting: false,
        ..Snap::default()
    };
    let dirty = cache.apply(Change::Set(snapshot(&live)), at(2));
    assert!(dirty.contains(&Dirty::DeletionQueue(queue("u"))), "{dirty:?}");
}

#[test]
fn schedule_owner_matches_any_api_version() {
    let Observed::Snapshot(mut view) = snapshot(&Snap::default()) else {
        unreachable!()
    };
    for (version, ours) in [
        ("kopiur.home-operations.com/v1", true),
        ("kopiur.home-operations.com.evil/v1", false),
        ("v1", false),
    ] {
        if let Some(owner) = view
            .metadata
            .owner_references
            .as_mut()
            .and_then(|o| o.first_mut())
        {
            owner.api_version = version.to_owned();
        }
        assert_eq!(view.schedule_owner().is_some(), ours, "{version}");
    }
}

#[test]
fn incremental_indexes_match_a_rebuilt_cache() {
    // A deterministic pseudo-random sequence of updates and deletions.
    let cache = cache();
    let mut seed = 42u64;
    let mut next = |n: u64| {
        seed = seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % n
    };
    let names_of = ["s0", "s1", "s2", "s3", "s4", "s5", "s6", "s7"];
    let mut truth: std::collections::BTreeMap<&str, Observed> = std::collections::BTreeMap::new();
    for step in 0..2000 {
        let name = names_of[next(8) as usize];
        let made = snapshot(&Snap {
            name,
            repository: [None, Some("r"), Some("gone")][next(3) as usize],
            id: [None, Some("x"), Some("y")][next(3) as usize],
            deleting: next(2) == 0,
            origin: ["scheduled", "discovered"][next(2) as usize],
            recorded: ["scheduled", "discovered"][next(2) as usize],
        });
        if next(4) == 0 {
            if let Some(old) = truth.remove(name) {
                cache.apply(Change::Gone(old), at(step));
            }
        } else {
            cache.apply(Change::Set(made.clone()), at(step));
            truth.insert(name, made);
        }
    }
    let fresh = self::cache();
    for object in truth.values() {
        fresh.apply(Change::Set(object.clone()), at(0));
    }
    for queue in [queue("u"), QueueKey::Unresolved] {
        assert_eq!(names(&cache, &queue), names(&fresh, &queue));
    }
    let policy = ObjectKey::new("a", "p");
    let of = |w: &Cache| {
        w.snapshots_of_policy(&policy)
            .iter()
            .map(|s| s.key())
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(of(&cache), of(&fresh));
    assert_eq!(of(&cache).len(), truth.len());
    let children = |w: &Cache| w.snapshots_with([Term::Schedule("sched-1")]).len();
    assert_eq!(children(&cache), children(&fresh));
}

#[test]
fn predicate_can_read_the_cache_while_a_watch_event_waits() {
    let cache = Cache::new();
    cache.apply(Change::Set(repository("r", Some("id"))), at(0));
    let (done, finished) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let matching = cache.repositories_matching(|view| {
            let writer = std::sync::Arc::clone(&cache);
            std::thread::spawn(move || writer.apply(Change::Set(policy("r")), at(1)));
            // An upgradable read fails as soon as the writer is waiting.
            while cache.state.try_upgradable_read().is_some() {
                std::thread::yield_now();
            }
            cache.repository(&view.key).is_some()
        });
        done.send(matching.len())
    });
    assert_eq!(finished.recv_timeout(std::time::Duration::from_secs(60)), Ok(1));
}
