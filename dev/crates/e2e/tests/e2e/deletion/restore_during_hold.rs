//! Tests that neither an exceeded backup quota nor a held mass deletion blocks a restore.

use super::with;
use anyhow::Result;
use holdfast_api::names;
use holdfast_e2e::cozystack::{self, Admission, SIZED, Tenant};
use holdfast_e2e::restores::{completed, content, restore};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, suffix};
use holdfast_e2e::seed::Member;
use holdfast_e2e::{Poll, TIMEOUT, objects, until};
use serde_json::json;

const MIB: u64 = 1 << 20;

#[tokio::test]
#[ignore = "needs cluster"]
async fn restore_ignores_quota_and_held_deletions() -> Result<()> {
    with("over-its-quota", Some(2), async |scenario, _| {
        let lab = &scenario.lab;
        let ns = scenario.namespace.as_str();
        cozystack::install(&lab.client).await?;
        cozystack::class(lab).await?;
        let original = content(lab, ns, DATA_PVC).await?;
        scenario.back_up("kept", POLICY).await?;
        let mut to_delete = Vec::new();
        for name in ["one", "two"] {
            let created = scenario.back_up(name, POLICY).await?;
            to_delete.push(Member {
                name: name.to_owned(),
                uid: created.metadata.uid.unwrap_or_default(),
            });
        }

        // Exhaust the quota.
        lab.create(json!({
            "apiVersion": "v1", "kind": "ResourceQuota",
            "metadata": { "name": cozystack::QUOTA, "namespace": ns },
            "spec": { "hard": { names::QUOTA_SIZE: "1", names::QUOTA_COUNT: "0" } },
        }))
        .await?;
        let tenant = Tenant {
            lab: lab.clone(),
            namespace: ns.to_owned(),
        };
        until("a backup to be rejected", TIMEOUT, || async {
            let name = format!("over-{}", suffix());
            Ok(match tenant.request(&name, SIZED, "control", MIB).await? {
                Admission::Rejected(why) if why.contains("exceeded quota") => Poll::Ready(()),
                Admission::Rejected(why) => Poll::Pending(why),
                Admission::Admitted(name) => Poll::Pending(format!("{name} was admitted")),
            })
        })
        .await?;
        // Trip the breaker.
        scenario.delete_each(&to_delete).await?;
        scenario.held(&to_delete).await?;

        lab.create(objects::pvc(ns, "back")).await?;
        let source = json!({ "snapshotRef": { "name": "kept" } });
        let target = json!({ "pvcRef": { "name": "back" } });
        lab.create(restore(ns, "back", source, target)).await?;
        completed(lab, ns, "back").await?;
        assert_eq!(content(lab, ns, "back").await?.entries, original.entries);
        scenario.held(&to_delete).await?;
        tenant.exceed_quota("still-over", "control", MIB).await?;
        Ok(())
    })
    .await
}
