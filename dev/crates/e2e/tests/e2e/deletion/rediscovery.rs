//! Tests that a catalog scan recreates Snapshot objects for retained data, and that deleting these discovered
//! Snapshots never deletes the data.

use anyhow::{Context, Result};
use holdfast_api::repository::CatalogStatus;
use holdfast_api::shared::{DeletionPolicy, Origin};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Repository, Snapshot, SnapshotPolicy, conditions, names};
use holdfast_e2e::deletions::uids;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{POLICY, REPOSITORY, Scenario};
use holdfast_e2e::{Lab, Poll, TIMEOUT, count, until};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// Discovered Snapshots by snapshot id.
async fn entries(scenario: &Scenario) -> Result<BTreeMap<String, Snapshot>> {
    let all = scenario.snapshots().await?.into_iter();
    Ok(all
        .filter(|s| {
            s.labels()
                .get(names::ORIGIN_LABEL)
                .is_some_and(|o| o == "discovered")
        })
        .filter_map(|s| Some((id(&s)?, s)))
        .collect())
}

fn id(snapshot: &Snapshot) -> Option<String> {
    Some(
        snapshot
            .status
            .as_ref()?
            .snapshot
            .as_ref()?
            .kopia_snapshot_id
            .to_string(),
    )
}

async fn wait_discovered(
    scenario: &Scenario,
    wanted: &BTreeSet<String>,
) -> Result<BTreeMap<String, Snapshot>> {
    until("the retained snapshots to be discovered", TIMEOUT, || async {
        let existing = entries(scenario).await?;
        let ids: BTreeSet<String> = existing.keys().cloned().collect();
        Ok(if ids == *wanted {
            Poll::Ready(existing)
        } else {
            Poll::Pending(format!("{} of {}", ids.len(), wanted.len()))
        })
    })
    .await
}

/// Waits until a scan reports this many discovered Snapshots and no further scan is due.
async fn ended(scenario: &Scenario, entries: i64) -> Result<CatalogStatus> {
    let api: Api<Repository> = scenario.lab.api(&scenario.namespace);
    until("the end of the scan", TIMEOUT, || async {
        let status = api.get(REPOSITORY).await?.status.context("a status")?;
        let catalog = status.catalog.context("status.catalog")?;
        Ok(
            if catalog.discovered_backup_count == Some(entries) && catalog.scan_due.is_none() {
                Poll::Ready(catalog)
            } else {
                Poll::Pending(format!("{catalog:?}"))
            },
        )
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn retained_snapshots_are_rediscovered_and_protected() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "rediscovers", Some(3)).await?;
    let ns = &scenario.namespace;
    let watch = Watch::start(&lab.client, ns).await?;
    // Otherwise the second scan would return the snapshots to the policy.
    let ignore = Patch::Merge(json!({ "spec": { "adoption": "Ignore" } }));
    lab.api::<SnapshotPolicy>(ns)
        .patch(POLICY, &PatchParams::default(), &ignore)
        .await?;
    let (_, members) = scenario.seeded("nightly", "Retain", 5).await?;
    scenario.back_up("by-hand", POLICY).await?;
    let kept: BTreeSet<String> = scenario
        .snapshots()
        .await?
        .iter()
        .filter(|s| s.name_any() != "by-hand")
        .filter_map(id)
        .collect();
    assert_eq!(kept.len(), 5);

    // Deleting the schedule removes the objects and retains the data.
    let started = Instant::now();
    scenario.delete_schedule("nightly").await?;
    let events = scenario
        .events("SnapshotRetainedOnScheduleDelete", &uids(&members))
        .await?;
    assert!(events.iter().all(|e| e.type_.as_deref() == Some("Warning")));
    let created = wait_discovered(&scenario, &kept).await?;
    assert_eq!(scenario.count().await?, 6, "nothing was deleted");
    assert!(
        started.elapsed() >= lab.timers.scan_delay,
        "the scan must wait for the scan delay"
    );
    for (id, snapshot) in &created {
        assert_eq!(snapshot.spec.deletion_policy, Some(DeletionPolicy::Retain));
        assert_eq!(snapshot.spec.policy_ref, None);
        assert!(snapshot.finalizers().is_empty(), "unexpected finalizer");
        // Label values are limited to 63 characters.
        assert_eq!(
            snapshot.labels()[names::SNAPSHOT_ID_LABEL],
            id[..id.len().min(63)]
        );
        let status = snapshot.status.as_ref().context("a status")?;
        assert_eq!(status.phase, Some(SnapshotPhase::Discovered));
        assert_eq!(status.origin, Some(Origin::Discovered));
        assert!(conditions::is_true(&status.conditions, conditions::READY));
        assert!(!conditions::is_true(&status.conditions, conditions::STATUS_LOST));
        assert_eq!(
            status
                .snapshot
                .as_ref()
                .and_then(|s| s.identity.as_ref())
                .map(|i| &i.hostname),
            Some(ns)
        );
    }
    let seen = ended(&scenario, 5).await?;
    assert_eq!((seen.scan_due, seen.last_error), (None, None));
    assert!(
        scenario.snapshot("by-hand").await?.is_some(),
        "the manual Snapshot must remain"
    );

    // Editing `deletionPolicy` has no effect on a discovered Snapshot.
    let api: Api<Snapshot> = lab.api(ns);
    let delete = Patch::Merge(json!({ "spec": { "deletionPolicy": "Delete" } }));
    for snapshot in created.values() {
        api.patch(&snapshot.name_any(), &PatchParams::default(), &delete)
            .await?;
    }
    // Deleting them neither trips the breaker nor deletes data, and the next scan recreates them.
    for snapshot in created.values() {
        api.delete(&snapshot.name_any(), &DeleteParams::default()).await?;
        assert!(api.get_opt(&snapshot.name_any()).await?.is_none(), "gone at once");
    }
    assert_eq!(scenario.count().await?, 6);
    assert_eq!(count::scan(&lab, ns, REPOSITORY).await?, 6);
    let again = wait_discovered(&scenario, &kept).await?;
    assert_eq!(
        again.values().map(ResourceExt::name_any).collect::<BTreeSet<_>>(),
        created.values().map(ResourceExt::name_any).collect(),
        "under the same names"
    );
    let reported = scenario.repository_ready().await?.status.unwrap_or_default();
    assert!(!conditions::is_true(
        &reported.conditions,
        conditions::MASS_DELETION_HELD
    ));
    assert!(watch.all().is_empty(), "a delete Job existed");
    scenario.end().await
}
