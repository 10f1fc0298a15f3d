//! Runs the real deletion controller and mover against a fake engine that silently loses deletions, as kopia
//! can.
//!
//! A finalizer must never be removed while its snapshot is listed. A snapshot that reappears after its deletion was
//! confirmed is kept.

use crate::catalog::reappeared::scan_after;
use crate::fake_api::objects::Objects;
use crate::fixture::{Fixture, settle, snapshot_path};
use holdfast_engine::{
    BackupRequest, Effort, EngineError, ErrorClass, Listing, Maintainer, PinChange, Reclaimed, Repository,
    SnapshotInfo,
};
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::SourceId;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock, Mutex};

/// A fake engine that loses deletions deterministically.
#[derive(Clone, Default)]
struct Kopia(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    present: BTreeSet<String>,
    /// How often each ID's deletion is lost immediately.
    undone: BTreeMap<String, u32>,
    /// IDs whose deletion is lost after the Job.
    comes_back: BTreeSet<String>,
    back_later: BTreeSet<String>,
    deletions: usize,
    lost: usize,
}

impl Kopia {
    fn ids(&self) -> Vec<String> {
        self.0.lock().unwrap().present.iter().cloned().collect()
    }

    fn has(&self, id: &str) -> bool {
        self.0.lock().unwrap().present.contains(id)
    }

    /// Simulates a concurrent client with a stale index restoring deleted entries.
    fn a_minute_later(&self) {
        let mut inner = self.0.lock().unwrap();
        let back = std::mem::take(&mut inner.back_later);
        inner.present.extend(back);
    }
}

impl Repository for Kopia {
    fn unique_id(&self) -> &RepositoryId {
        static ID: LazyLock<RepositoryId> = LazyLock::new(|| "id".into());
        &ID
    }

    fn list(&self) -> Result<Listing, EngineError> {
        let ids = self.ids();
        let snapshots = ids.into_iter().map(|id| SnapshotInfo {
            id: id.into(),
            source: SourceId {
                username: "p".to_owned(),
                hostname: "backup".to_owned(),
                path: "/pvc/data".to_owned(),
            },
            start: Timestamp::UNIX_EPOCH,
            end: None,
            cluster: None,
            snapshot_uid: None,
            pinned: false,
            pin_is_ours: false,
            root: Some("files".to_owned()),
            tags: BTreeMap::new(),
            sizes: None,
        });
        Ok(Listing {
            snapshots: snapshots.collect(),
            unreadable: Vec::new(),
        })
    }

    fn survey_and_back_up(
        &mut self,
        _: &[BackupRequest],
        _: holdfast_engine::backup::survey::Prepare<'_>,
        _: &mut dyn FnMut(usize, &SnapshotInfo),
    ) -> Result<(), EngineError> {
        Err(EngineError::new(
            ErrorClass::Failed,
            "no backups here",
            "a test",
            "none",
        ))
    }

    fn pin(&self, id: &SnapshotId, change: PinChange) -> Result<(), EngineError> {
        panic!("unexpected call: pin {id}: {change:?}");
    }

    fn verify(&self, _: &[SnapshotInfo], _: u8) -> Result<Vec<holdfast_engine::Damage>, EngineError> {
        panic!("unexpected call: verify");
    }

    fn reclaim(&mut self, _: Effort, _: Option<&str>) -> Result<Reclaimed, EngineError> {
        panic!("unexpected call: reclaim");
    }
    fn maintainer(&self) -> Result<Option<Maintainer>, EngineError> {
        panic!("unexpected call: maintainer");
    }
    fn set_maintainer(&mut self, _: &str) -> Result<(), EngineError> {
        panic!("unexpected call: set the maintainer");
    }

    fn stored_bytes(&self) -> Result<u64, EngineError> {
        panic!("unexpected call: size");
    }

    /// Succeeds even if deletions are lost.
    fn delete(&self, ids: &[SnapshotId]) -> Result<(), EngineError> {
        let mut inner = self.0.lock().unwrap();
        for id in ids.iter().map(SnapshotId::as_str) {
            inner.deletions += 1;
            if let Some(times) = inner.undone.get_mut(id).filter(|times| **times > 0) {
                *times -= 1;
                inner.lost += 1;
                continue;
            }
            inner.present.remove(id);
            if inner.comes_back.remove(id) {
                inner.lost += 1;
                inner.back_later.insert(id.to_string());
            }
        }
        Ok(())
    }
}

fn listed(id: &str) -> ListedSnapshot {
    ListedSnapshot {
        snapshot_id: id.into(),
        source: SourceId {
            username: "p".into(),
            hostname: "backup".into(),
            path: "/pvc/data".into(),
        },
        start_time: Timestamp::UNIX_EPOCH,
        end_time: None,
        size_bytes: None,
        stored_bytes: None,
        cluster: None,
        snapshot_uid: None,
        pinned: false,
        pin_is_ours: false,
        partial: false,
        metadata: Default::default(),
    }
}

/// Runs the real mover code on the active Job's spec.
fn work(fixture: &Fixture, kopia: &Kopia) -> bool {
    let Some((path, job)) = fixture.job() else {
        return false;
    };
    if !job["status"]["conditions"].is_null() {
        return false;
    }
    let document =
        &job["spec"]["template"]["metadata"]["annotations"][holdfast_protocol::JOB_SPEC_ANNOTATION];
    let outcome = holdfast_mover::run_with_repository(&mut kopia.clone(), document.as_str().unwrap());
    let codes = serde_json::to_value(&outcome).unwrap()["result"]["batch"]["resultCodes"].clone();
    let succeeded = codes.as_str().unwrap().chars().all(|l| matches!(l, 'D' | 'A'));
    fixture.end(&path, &outcome.encode(), succeeded);
    true
}

/// Expires every backoff.
fn expire_backoffs(fixture: &Fixture) {
    let edit = |path: &str, object: &mut Value| {
        let status = &mut object["status"];
        if path.contains("/snapshots/") && !status["deletion"].is_null() {
            status["deletion"]["nextAttemptAt"] = Value::Null;
        } else if path.contains("/repositories/") {
            let protection = &mut status["deletionProtection"];
            if !protection["jobs"].is_null() {
                protection["jobs"]["nextAttemptAt"] = Value::Null;
            }
        }
    };
    let paths: Vec<String> = fixture.server.objects().by_path.keys().cloned().collect();
    for path in paths
        .iter()
        .filter(|p| p.contains("home-operations.com/v1alpha1/namespaces/backup/"))
    {
        fixture.server.edit(path, |object| edit(path, object));
    }
}

/// Of 40 deletions, every third is lost once or twice, and every fifth reappears later.
#[tokio::test]
async fn lost_deletion_never_removes_finalizer() {
    let fixture = Fixture::new(100);
    let kopia = Kopia::default();
    let names: Vec<String> = (0..40).map(|n| format!("s{n:02}")).collect();
    {
        let mut inner = kopia.0.lock().unwrap();
        for (n, name) in names.iter().enumerate() {
            let id = format!("id-{name}");
            fixture.snapshot(name, json!({}));
            inner.present.insert(id.clone());
            if n % 3 == 0 {
                inner.undone.insert(id.clone(), 1 + u32::from(n % 2 == 0));
            }
            if n % 5 == 0 {
                inner.comes_back.insert(id);
            }
        }
        inner.present.insert("id-of-somebody-else".to_owned());
    }
    // Check at each finalizer removal that the snapshot is not listed.
    let watched = kopia.clone();
    let broken: Arc<Mutex<Vec<String>>> = Arc::default();
    let found = Arc::clone(&broken);
    let known = Mutex::new(
        names
            .iter()
            .map(|n| snapshot_path(n))
            .collect::<BTreeSet<String>>(),
    );
    fixture.server.after_write(move |_, objects: &mut Objects| {
        let mut known = known.lock().unwrap();
        known.retain(|path| {
            let present = objects.by_path.contains_key(path);
            let id = format!("id-{}", path.rsplit('/').next().unwrap());
            if !present && watched.has(&id) {
                found.lock().unwrap().push(id);
            }
            present
        });
    });
    let mut batches = 0;
    settle(&fixture, async || {
        expire_backoffs(&fixture);
        fixture.reconcile().await;
        batches += usize::from(work(&fixture, &kopia));
    })
    .await;
    assert!(
        names
            .iter()
            .all(|n| fixture.server.get(&snapshot_path(n)).is_none())
    );
    assert!(batches >= 3, "{batches} batches");
    assert!(
        broken.lock().unwrap().is_empty(),
        "finalizer removed while listed: {broken:?}"
    );
    assert_eq!(kopia.ids(), ["id-of-somebody-else"], "read back");

    // Some snapshots reappear after their objects are gone.
    kopia.a_minute_later();
    let ids = kopia.ids();
    let deletions = kopia.0.lock().unwrap().deletions;
    let listing: Vec<ListedSnapshot> = ids.iter().map(|id| listed(id)).collect();
    scan_after(&fixture, &listing, SignedDuration::from_hours(1)).await;
    fixture.reconcile().await;
    assert!(!work(&fixture, &kopia), "a reappeared snapshot was deleted again");
    let inner = kopia.0.lock().unwrap();
    assert_eq!((ids.len(), inner.deletions), (9, deletions));
    assert!(inner.lost > 20);
    assert!(
        fixture.ctx.metrics.runtime.text().contains(
            "kopiur_deleted_snapshots_reappeared_total{namespace=\"backup\",repo_kind=\"Repository\",repo_name=\"nas\"} 8"
        )
    );
}
