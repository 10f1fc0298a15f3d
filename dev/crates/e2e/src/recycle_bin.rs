//! Test helpers for the recycle bin. Only scenarios that start with [`Scenario::with_protection`] have one.

use crate::scenario::{POLICY, Scenario};
use crate::seed::Member;
use crate::wait::eventually;
use anyhow::{Result, ensure};
use holdfast_api::{DeletedSnapshot, Snapshot, SnapshotPolicy};
use jiff::{SignedDuration, Timestamp};
use kube::api::Patch;
use serde_json::{Value, json};

impl Scenario {
    /// Waits until the namespace has exactly `count` DeletedSnapshots, and returns them.
    pub async fn binned(&self, count: usize) -> Result<Vec<DeletedSnapshot>> {
        self.binned_where(count, |_| true).await
    }

    /// Like [`Scenario::binned`], and also waits until each entry satisfies `wanted`.
    pub async fn binned_where(
        &self,
        count: usize,
        wanted: impl Fn(&DeletedSnapshot) -> bool,
    ) -> Result<Vec<DeletedSnapshot>> {
        let api = self.lab.api::<DeletedSnapshot>(&self.namespace);
        eventually(&format!("{count} snapshots in the bin"), || async {
            let all = api.list(&Default::default()).await?.items;
            let seen: Vec<_> = all
                .iter()
                .map(|entry| (&entry.spec.snapshot.name, entry.spec.cause, &entry.status))
                .collect();
            ensure!(all.len() == count && all.iter().all(&wanted), "{seen:?}");
            Ok(all)
        })
        .await
    }

    /// Makes `members` a daily history, newest first, that ends yesterday. The start times stay, because a delete Job
    /// compares them with the repository.
    pub async fn backdate(&self, members: &[Member]) -> Result<()> {
        let api = self.lab.api::<Snapshot>(&self.namespace);
        for (member, days) in members.iter().zip(1..) {
            let at = Timestamp::now() - SignedDuration::from_hours(24 * days);
            let patch = Patch::Merge(json!({ "status": { "timing": { "endTime": at } } }));
            api.patch_status(&member.name, &Default::default(), &patch)
                .await?;
        }
        Ok(())
    }

    /// Merges `rules` into the retention of [`POLICY`], and waits until the operator has applied them.
    pub async fn set_retention(&self, rules: Value) -> Result<()> {
        let api = self.lab.api::<SnapshotPolicy>(&self.namespace);
        let patch = Patch::Merge(json!({ "spec": { "retention": rules } }));
        let wanted = api
            .patch(POLICY, &Default::default(), &patch)
            .await?
            .spec
            .retention;
        eventually("the retention rules to be applied", || async {
            let status = api.get(POLICY).await?.status.unwrap_or_default();
            let applied = status
                .retention
                .as_ref()
                .and_then(|retention| retention.applied_rules.clone());
            ensure!(applied == wanted, "{status:?}");
            Ok(())
        })
        .await
    }

    /// Waits until [`POLICY`] has exactly `count` complete Snapshots that are not terminating, and returns them.
    pub async fn managed(&self, count: usize) -> Result<Vec<Snapshot>> {
        eventually(&format!("the policy to have {count} Snapshots"), || async {
            let mut all = self.recorded().await?;
            all.retain(|snapshot| {
                snapshot
                    .spec
                    .policy_ref
                    .as_ref()
                    .is_some_and(|policy| policy.name == POLICY)
                    && snapshot.metadata.deletion_timestamp.is_none()
                    && snapshot
                        .status
                        .as_ref()
                        .is_some_and(|status| status.snapshot.is_some())
            });
            ensure!(all.len() == count, "it has {}", all.len());
            Ok(all)
        })
        .await
    }
}
