//! Unit tests of the quota watch cache, using synthetic watch events.

use super::state::{Change, Dirty, Kind, Observed};
use super::views::*;
use super::wire::{self, WireBackup, WireQuota};
use super::*;
use crate::crds::Installed;
use holdfast_quota_core::driver::{DriverFacts, DriverObject, Request, RunState};
use jiff::Timestamp;
use serde_json::{Value, json};

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

fn backup(uid: &str, size: Value) -> Observed {
    let wire: WireBackup = serde_json::from_value(json!({
        "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "Backup",
        "metadata": { "name": "b", "namespace": "a", "uid": uid, "creationTimestamp": "2026-08-22T00:00:09Z" },
        "spec": {
            "applicationRef": { "kind": "Etcd", "name": "control" },
            "strategyRef": { "apiGroup": "strategy.backups.cozystack.io", "kind": "Etcd", "name": "s" },
            "driverMetadata": { "etcd.aenix.io/bucket": "x", "velero.io/backup-name": "v", "velero.io/backup-namespace": "n" },
            "later": { "field": 1 },
        },
        "status": { "artifact": { "uri": "s3://b/k", "sizeBytes": size } },
    }))
    .unwrap();
    wire::backup(wire)
}

fn quota(version: &str, hard: Value, used: Value) -> Observed {
    let wire: WireQuota = serde_json::from_value(json!({
        "metadata": { "name": "cap", "namespace": "a", "uid": "q", "resourceVersion": version },
        "spec": { "hard": hard }, "status": { "used": used },
    }))
    .unwrap();
    wire::quota(wire)
}

fn kinds(kinds: &[Kind]) -> Installed {
    Installed {
        kinds: kinds.iter().cloned().collect(),
        ..Installed::default()
    }
}

/// Simulates a complete list of a kind.
fn list(cache: &Cache, kind: Kind, objects: Vec<Observed>) -> BTreeSet<Dirty> {
    let mut dirty = cache.apply(Change::ListBegins(kind.clone()));
    for object in objects {
        dirty.extend(cache.apply(Change::Set(object)));
    }
    dirty.extend(cache.apply(Change::ListEnds(kind)));
    dirty
}

fn complete() -> Arc<Cache> {
    let cache = Cache::new();
    for kind in [Kind::Quota, Kind::Namespace] {
        list(&cache, kind, Vec::new());
    }
    cache.apply(Change::Installed(kinds(&[Kind::Artifact, Kind::Backup])));
    assert!(!cache.is_complete());
    list(&cache, Kind::Artifact, Vec::new());
    list(&cache, Kind::Backup, Vec::new());
    cache
}

#[test]
fn cache_is_complete_once_all_installed_kinds_sync() {
    let cache = complete();
    assert!(cache.is_complete(), "{:?}", cache.unsynced_kinds());
    // A kind that is installed later has to be listed first.
    let late = kinds(&[Kind::Artifact, Kind::Backup, Kind::VeleroBackup]);
    cache.apply(Change::Installed(late));
    assert_eq!(cache.unsynced_kinds(), ["VeleroBackup"]);
    list(&cache, Kind::VeleroBackup, Vec::new());
    assert!(cache.is_complete());
    // A relist keeps the cache complete.
    cache.apply(Change::ListBegins(Kind::Backup));
    assert!(cache.is_complete());
    // The Artifact CRD is required.
    cache.apply(Change::Installed(kinds(&[Kind::Backup])));
    assert_eq!(cache.unsynced_kinds(), ["Artifact"]);
}

#[test]
fn backup_is_dirty_on_relevant_change_or_when_relist_omits_it() {
    let cache = complete();
    let uid: Arc<str> = "u".into();
    let only_backup = BTreeSet::from([Dirty::Backup(Arc::clone(&uid))]);
    assert_eq!(cache.apply(Change::Set(backup("u", json!(5)))), only_backup);
    assert_eq!(cache.apply(Change::Set(backup("u", json!(5)))), BTreeSet::new());
    assert_eq!(cache.apply(Change::Set(backup("u", json!(6)))), only_backup);
    let view = cache.backup("u").unwrap();
    assert_eq!(
        view.location_metadata.len(),
        2,
        "only location metadata is cached: {:?}",
        view.location_metadata
    );
    assert_eq!(
        list(&cache, Kind::Backup, vec![backup("u", json!(6))]),
        BTreeSet::new()
    );
    assert_eq!(list(&cache, Kind::Backup, Vec::new()), only_backup);
    assert!(!cache.has_backup("u"));
}

#[test]
fn undecodable_object_is_not_treated_as_deleted() {
    let cache = complete();
    cache.apply(Change::Set(backup("u", json!(5))));
    let unreadable = || Observed::Unreadable(Kind::Backup, "u".to_owned());
    assert_eq!(list(&cache, Kind::Backup, vec![unreadable()]), BTreeSet::new());
    assert!(cache.has_backup("u") && cache.backup("u").is_some());
    let dirty = cache.apply(Change::Gone(unreadable()));
    assert_eq!(dirty, BTreeSet::from([Dirty::Backup("u".into())]));
    assert!(!cache.has_backup("u"));
}

#[test]
fn removing_backup_crd_does_not_delete_cached_backups() {
    let cache = complete();
    cache.apply(Change::Set(backup("u", json!(5))));
    assert_eq!(
        cache.apply(Change::Installed(kinds(&[Kind::Artifact]))),
        BTreeSet::new()
    );
    assert!(cache.has_backup("u") && !cache.is_synced(&Kind::Backup));
    cache.apply(Change::Installed(kinds(&[Kind::Artifact, Kind::Backup])));
    assert_eq!(
        list(&cache, Kind::Backup, Vec::new()).len(),
        1,
        "the relist confirms the deletion"
    );
}

#[test]
fn unrelated_quotas_and_stale_versions_are_ignored() {
    let cache = complete();
    let touched = BTreeSet::from([Dirty::Quotas("a".to_owned())]);
    assert!(
        cache
            .apply(Change::Set(quota(
                "1",
                json!({ "pods": "5" }),
                json!({ "pods": "1" })
            )))
            .is_empty()
    );
    assert!(cache.quotas("a").is_empty());
    let hard = || json!({ "pods": "5", "backups.cozystack.io/size": "1Gi" });
    assert_eq!(cache.apply(Change::Set(quota("2", hard(), json!({})))), touched);
    // The response to a status write, followed by an older watch event.
    let used = json!({ "backups.cozystack.io/size": "3Mi" });
    assert_eq!(
        cache.apply(Change::Set(quota("4", hard(), used.clone()))),
        touched
    );
    assert!(cache.apply(Change::Set(quota("3", hard(), json!({})))).is_empty());
    assert_eq!(cache.quotas("a")[0].quota.used.len(), 1);
    // Pod usage is irrelevant.
    let mut pods = used;
    pods["pods"] = json!("2");
    assert!(cache.apply(Change::Set(quota("5", hard(), pods))).is_empty());
    assert_eq!(
        cache.apply(Change::Set(quota("6", json!({}), json!({})))),
        touched
    );
}

fn velero(name: &str, uid: &str) -> Observed {
    Observed::VeleroBackup(Box::new(DriverView {
        namespace: "velero".to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
        phase: RunState::Completed,
        job: None,
    }))
}

fn request(backup: &str, processed: Option<usize>) -> Observed {
    Observed::VeleroRequest(Box::new(RequestView {
        namespace: "velero".to_owned(),
        name: format!("{backup}-x"),
        uid: "r".to_owned(),
        backup: backup.to_owned(),
        processed,
    }))
}

#[test]
fn request_outcome_is_kept_until_backup_is_recreated() {
    let cache = complete();
    let at = Location {
        base_uri: "velero://velero".to_owned(),
        key: "v".to_owned(),
    };
    let facts = || cache.driver_facts(&at).unwrap();
    assert_eq!(facts(), DriverFacts::default());
    cache.apply(Change::Set(velero("v", "1")));
    cache.apply(Change::Set(request("v", None)));
    assert_eq!(
        (facts().request, facts().driver_object),
        (Request::Pending, DriverObject::Exists)
    );
    cache.apply(Change::Set(request("v", Some(0))));
    cache.apply(Change::Gone(request("v", Some(0))));
    cache.apply(Change::Gone(velero("v", "1")));
    assert_eq!(
        (facts().request, facts().driver_object),
        (Request::Succeeded, DriverObject::Gone)
    );
    cache.apply(Change::Set(velero("v", "2")));
    assert_eq!(
        (facts().request, facts().driver_object),
        (Request::None, DriverObject::Exists)
    );
    cache.forget_location(&at);
    let other = Location {
        base_uri: "s3://bucket".to_owned(),
        key: "k".to_owned(),
    };
    assert_eq!(cache.driver_facts(&other), None);
}

#[test]
fn removing_driver_crd_is_not_deletion_evidence() {
    let cache = complete();
    cache.apply(Change::Installed(kinds(&[
        Kind::Artifact,
        Kind::Backup,
        Kind::VeleroBackup,
    ])));
    list(&cache, Kind::VeleroBackup, vec![velero("v", "1")]);
    cache.apply(Change::Installed(kinds(&[Kind::Artifact, Kind::Backup])));
    let at = Location {
        base_uri: "velero://velero".to_owned(),
        key: "v".to_owned(),
    };
    assert_eq!(cache.driver_facts(&at), Some(DriverFacts::default()));
}

#[test]
fn run_finishes_when_all_driver_objects_finish() {
    let cache = complete();
    let of_run = |uid: &str, phase| {
        Observed::CnpgBackup(Box::new(DriverView {
            namespace: "a".to_owned(),
            name: uid.to_owned(),
            uid: uid.to_owned(),
            phase,
            job: Some(JobName::new("a", "j")),
        }))
    };
    let run = || cache.driver_run("a", "j");
    assert_eq!(run(), driver::RunState::Unobserved);
    let dirty = cache.apply(Change::Set(of_run("1", RunState::Failed)));
    assert_eq!(dirty, BTreeSet::from([Dirty::Run(JobName::new("a", "j"))]));
    cache.apply(Change::Set(of_run("2", RunState::Running)));
    assert_eq!(run(), driver::RunState::Running);
    cache.apply(Change::Set(of_run("2", RunState::Completed)));
    assert_eq!(run(), driver::RunState::Completed, "one object completed");
    cache.apply(Change::Gone(of_run("2", RunState::Completed)));
    cache.apply(Change::Gone(of_run("1", RunState::Failed)));
    assert_eq!(run(), driver::RunState::Unobserved);
}

/// The unshared memory of a cached Backup, in bytes.
fn kept(view: &BackupView) -> usize {
    let location_metadata: usize = view.location_metadata.iter().map(|(_, value)| value.len()).sum();
    let strings =
        view.uid.len() + view.name.len() + view.uri.as_ref().map_or(0, |uri| uri.len()) + location_metadata;
    size_of::<BackupView>() + size_of_val(&*view.location_metadata) + strings
}

/// A cached Backup takes a few hundred bytes regardless of the object's size.
#[test]
#[ignore = "slow"]
fn ten_thousand_large_backups_are_cached_compactly() {
    const COUNT: usize = 10_000;
    let filler = "x".repeat(8 << 10);
    let cache = Cache::new();
    cache.apply(Change::Installed(kinds(&[Kind::Backup])));
    cache.apply(Change::ListBegins(Kind::Backup));
    let mut received = 0;
    for n in 0..COUNT {
        let object = json!({
            "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "Backup",
            "metadata": {
                "name": format!("nightly-{n}"), "namespace": "tenant-acme", "uid": format!("uid-{n:032}"),
                "creationTimestamp": "2026-08-22T00:00:09Z", "annotations": { "note": filler },
                "managedFields": [{ "manager": "m", "operation": "Update", "fieldsType": "FieldsV1",
                    "fieldsV1": { "f:spec": { filler.as_str(): {} } } }],
            },
            "spec": {
                "applicationRef": { "kind": "Etcd", "name": "control" },
                "strategyRef": { "apiGroup": "strategy.backups.cozystack.io", "kind": "Etcd", "name": "s" },
                "driverMetadata": { "etcd.aenix.io/log": filler },
            },
            "status": { "artifact": { "uri": format!("s3://b/tenant-acme/control/{n}.db"), "sizeBytes": 1 },
                "underlyingResources": { "list": filler } },
        })
        .to_string();
        received += object.len();
        let wire: WireBackup = serde_json::from_str(&object).unwrap();
        cache.apply(Change::Set(wire::backup(wire)));
    }
    let all = cache.backups();
    assert_eq!(all.len(), COUNT);
    let kept: usize = all.iter().map(|view| kept(view)).sum();
    assert!(
        kept < COUNT * 400 && received > COUNT * 32_000,
        "{kept} bytes kept of {received}"
    );
    let first = &all[0];
    for view in &all {
        assert!(Arc::ptr_eq(&view.namespace, &first.namespace));
        assert!(Arc::ptr_eq(&view.application, &first.application));
        assert!(Arc::ptr_eq(&view.strategy, &first.strategy));
    }
}

#[test]
fn child_tenants_are_requeued_only_when_parent_quota_keys_change() {
    let cache = complete();
    for name in ["tenant-a", "tenant-a-b", "tenant-ab"] {
        let view = NamespaceView {
            name: name.to_owned(),
            uid: name.to_owned(),
            terminating: false,
        };
        cache.apply(Change::Set(Observed::Namespace(Box::new(view))));
    }
    let tenant_quota = |namespace: &str, hard: Value| {
        let metadata = json!({ "name": "tenant-quota", "namespace": namespace });
        let object = json!({ "metadata": metadata, "spec": { "hard": hard } });
        wire::quota(serde_json::from_value(object).unwrap())
    };
    let parent =
        |count: &str| tenant_quota("tenant-a", json!({ "limits.backups.cozystack.io/count": count }));
    let both = BTreeSet::from(["tenant-a", "tenant-a-b"].map(|name| Dirty::Quotas(name.to_owned())));
    cache.apply(Change::Set(tenant_quota("tenant-a-b", json!({ "pods": "1" }))));
    assert_eq!(cache.apply(Change::Set(parent("1"))), both);
    assert_eq!(cache.tenants().shared_limits("tenant-a-b"), ["tenant-a"]);
    assert_eq!(cache.apply(Change::Set(parent("2"))).len(), 1);
    assert_eq!(cache.apply(Change::Gone(parent("2"))), both);
    assert!(!cache.tenants().is_limited("tenant-a-b"));
}

#[test]
fn only_delete_event_proves_that_job_never_started() {
    let cache = complete();
    let job = |uid: &str, status: Value| {
        let object = json!({ "metadata": { "uid": uid }, "status": status });
        wire::job(serde_json::from_value(object).unwrap())
    };
    for uid in ["unstarted", "started", "missed"] {
        cache.apply(Change::Set(job(uid, json!({}))));
    }
    cache.apply(Change::Gone(job("unstarted", json!({}))));
    cache.apply(Change::Gone(job("started", json!({ "startedAt": NOW }))));
    list(&cache, Kind::Job, Vec::new());
    assert_eq!(cache.job_start("unstarted"), JobStart::Never);
    assert_eq!(cache.job_start("started"), JobStart::At(NOW));
    assert_eq!(cache.job_start("missed"), JobStart::Unknown);
}

#[test]
fn limit_changes_are_announced_but_usage_updates_are_not() {
    let cache = complete();
    let mut changes = cache.limit_changes();
    let limit = || json!({ "backups.cozystack.io/count": "1" });
    let events = [
        (Change::Set(quota("1", limit(), json!({}))), true),
        (Change::Set(quota("2", limit(), limit())), false),
        (Change::Set(backup("b", json!(1))), false),
        (Change::Gone(quota("3", limit(), limit())), true),
    ];
    for (change, expected) in events {
        let shown = format!("{change:?}");
        cache.apply(change);
        assert_eq!(changes.borrow_and_update().has_changed(), expected, "{shown}");
    }
}
