//! Demo step f: restores a snapshot that survived the deletion of its schedule, and verifies the files.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_api::names;
use holdfast_api::snapshot::Snapshot;
use holdfast_e2e::restores::{completed, content, restore};
use holdfast_e2e::{Lab, Poll, until_every};
use kube::api::{Api, ListParams};
use serde_json::json;

use super::prepare::Seeded;
use super::stage::Stage;
use crate::progress::{print_line, seconds};

/// Name of the Restore and its target PVC.
const TARGET: &str = "archive-back";

/// Restores one of the snapshots that step b kept, whose object is gone, and compares every file with the source.
pub async fn restore_retained(stage: &mut Stage, seeded: &Seeded) -> Result<()> {
    let started = Instant::now();
    let (lab, ns) = (stage.lab.clone(), stage.namespace.clone());
    let before = stage.counted;
    print_line("\nf. Restore a snapshot retained in step b into a new PVC:");
    stage.scan().await?;
    let snapshot = stage
        .during(
            "waiting for the catalog scan to discover it",
            wait_discovered(&lab, &ns),
        )
        .await?;
    let target = json!({ "pvc": { "name": TARGET, "capacity": "1Gi" } });
    let object = restore(
        &ns,
        TARGET,
        json!({ "snapshotRef": { "name": snapshot } }),
        target,
    );
    lab.create(object).await?;
    print_line(format!("   $ kubectl -n {ns} get restore {TARGET} -o wide"));
    let status = stage
        .during("waiting for the restore", completed(&lab, &ns, TARGET))
        .await?;
    let source = &seeded.set.claim;
    let compared = stage.during("comparing every file", async {
        let original = content(&lab, &ns, source).await?;
        let actual = content(&lab, &ns, TARGET).await?;
        ensure!(!original.entries.is_empty(), "PVC {source} is empty");
        ensure!(
            original.entries == actual.entries,
            "the restored files differ from PVC {source}: {:?} and {:?}",
            original.entries,
            actual.entries
        );
        Ok(original.entries.len())
    });
    let entries = compared.await?;
    let progress = status.progress.context("the Restore has no status.progress")?;
    let after = stage.count().await?;
    ensure!(
        after == before,
        "the repository went from {before} to {after} snapshots"
    );
    print_line(format!(
        "   Restored Snapshot {snapshot} ({} files, {} bytes) to PVC {TARGET}. All {entries} entries match \
         PVC {source} in content and mode ({}). The repository still has {after} snapshots.",
        progress.files_restored,
        progress.bytes_restored,
        seconds(started.elapsed())
    ));
    Ok(())
}

/// Waits for a discovered Snapshot and returns its name.
async fn wait_discovered(lab: &Lab, namespace: &str) -> Result<String> {
    let api: Api<Snapshot> = lab.api(namespace);
    let selector = ListParams::default()
        .labels(&format!("{}=discovered", names::ORIGIN_LABEL))
        .limit(1);
    until_every(
        Duration::from_secs(1),
        "a Snapshot with origin discovered",
        Duration::from_secs(120),
        || async {
            let found = api.list(&selector).await?.items.into_iter().next();
            let recorded =
                found.filter(|snapshot| snapshot.status.as_ref().is_some_and(|s| s.snapshot.is_some()));
            Ok(match recorded.and_then(|snapshot| snapshot.metadata.name) {
                Some(name) => Poll::Ready(name),
                None => Poll::Pending("none yet".into()),
            })
        },
    )
    .await
}
