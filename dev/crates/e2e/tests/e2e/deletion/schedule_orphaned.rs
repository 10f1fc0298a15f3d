//! Tests that after a schedule is deleted with `--cascade=orphan`, each Snapshot follows its own
//! `deletionPolicy`.

use super::with;
use anyhow::Result;
use holdfast_api::{Snapshot, SnapshotSchedule};
use holdfast_e2e::deletions::uids;
use holdfast_e2e::{Poll, TIMEOUT, until};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PropagationPolicy};
use serde_json::json;

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn orphaned_snapshots_follow_their_deletion_policy() -> Result<()> {
    with("orphans", None, async |scenario, watch| {
        let (_, members) = scenario.seeded("nightly", "Retain", 3).await?;
        let schedules: Api<SnapshotSchedule> = scenario.lab.api(&scenario.namespace);
        let orphan = DeleteParams {
            propagation_policy: Some(PropagationPolicy::Orphan),
            ..DeleteParams::default()
        };
        schedules.delete("nightly", &orphan).await?;
        until("the Snapshots to have no owner", TIMEOUT, || async {
            let owned = scenario
                .recorded()
                .await?
                .iter()
                .filter(|s| !s.owner_references().is_empty())
                .count();
            let schedule = schedules.get_opt("nightly").await?;
            Ok(if owned == 0 && schedule.is_none() {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{owned} have"))
            })
        })
        .await?;
        let existing = scenario.recorded().await?;
        assert!(existing.len() == 3 && existing.iter().all(|s| s.metadata.deletion_timestamp.is_none()));

        let api: Api<Snapshot> = scenario.lab.api(&scenario.namespace);
        let retain = Patch::Merge(json!({ "spec": { "deletionPolicy": "Retain" } }));
        api.patch(&members[0].name, &PatchParams::default(), &retain)
            .await?;
        scenario.delete_each(&members[..2]).await?;
        scenario.left(&[&members[2].name]).await?;
        assert_eq!(scenario.count().await?, 2, "Retain keeps, Delete deletes");
        let jobs = watch.all();
        assert_eq!(jobs.len(), 1);
        assert_eq!(jobs[0].members, uids(&members[1..2]));
        Ok(())
    })
    .await
}
