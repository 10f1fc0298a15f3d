//! What a person needs back comes back: no limit on backups and no held wave stands in the way of a restore.
//!
//! The platform's definitions, which this installs if they are missing, are left as they are by everybody else.

use super::with;
use anyhow::{Result, ensure};
use holdfast_api::names;
use holdfast_e2e::platform::{self, Asked, SIZED, Tenant};
use holdfast_e2e::restores::{completed, content, restore};
use holdfast_e2e::scenario::{DATA_CLAIM, POLICY, suffix};
use holdfast_e2e::seed::Member;
use holdfast_e2e::{Look, objects, until};
use serde_json::json;
use std::time::Duration;

const MIB: u64 = 1 << 20;

#[tokio::test]
async fn a_restore_waits_for_no_quota_and_for_no_held_wave() -> Result<()> {
    with("over-its-quota", Some(2), async |scenario, _| {
        let (lab, ns) = (&scenario.lab, scenario.namespace.as_str());
        platform::install(&lab.client).await?;
        platform::class(lab).await?;
        let was = content(lab, ns, DATA_CLAIM).await?;
        scenario.back_up("kept", POLICY).await?;
        let mut doomed = Vec::new();
        for name in ["one", "two"] {
            let made = scenario.back_up(name, POLICY).await?;
            doomed.push(Member {
                name: name.to_owned(),
                uid: made.metadata.uid.unwrap_or_default(),
            });
        }

        // No backup is allowed any more, and the gate says so.
        lab.create(json!({
            "apiVersion": "v1", "kind": "ResourceQuota",
            "metadata": { "name": platform::QUOTA, "namespace": ns },
            "spec": { "hard": { names::QUOTA_SIZE: "1", names::QUOTA_COUNT: "0" } },
        }))
        .await?;
        let tenant = Tenant {
            lab: lab.clone(),
            namespace: ns.to_owned(),
        };
        until("a backup to be refused", Duration::from_secs(60), || async {
            let name = format!("over-{}", suffix());
            Ok(match tenant.ask(&name, SIZED, "control", MIB).await? {
                Asked::Refused(why) if why.contains("exceeded quota") => Look::Done(()),
                Asked::Refused(why) => Look::Not(why),
                Asked::Admitted(name) => Look::Not(format!("{name} was admitted")),
            })
        })
        .await?;
        // And a wave of deletions is held on the repository.
        scenario.delete_each(&doomed).await?;
        scenario.held(&doomed).await?;

        lab.create(objects::claim(ns, "back")).await?;
        let source = json!({ "snapshotRef": { "name": "kept" } });
        let target = json!({ "pvcRef": { "name": "back" } });
        lab.create(restore(ns, "back", source, target)).await?;
        completed(lab, ns, "back").await?;
        assert_eq!(content(lab, ns, "back").await?.entries, was.entries);
        scenario.held(&doomed).await?;
        let asked = tenant.ask("still-over", SIZED, "control", MIB).await?;
        ensure!(matches!(asked, Asked::Refused(_)), "{asked:?}");
        Ok(())
    })
    .await
}
