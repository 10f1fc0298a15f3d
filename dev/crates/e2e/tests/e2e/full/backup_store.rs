//! Tests that the installed operator lists a bucket to measure Cozystack backups and to free the quota of deleted data.

use anyhow::Result;
use holdfast_api::ledger::BackupStore;
use holdfast_api::names;
use holdfast_e2e::cozystack::{self, SIZED, Tenant, UNSIZED};
use holdfast_e2e::scenario::suffix;
use holdfast_e2e::testkit::{self, BUCKET, CREDENTIALS, Fakes};
use holdfast_e2e::{Lab, Poll, until};
use jiff::Timestamp;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::json;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs alone, because two fake drivers would compete for the same BackupJobs.
mod serial {
    use super::*;

    #[tokio::test]
    #[ignore = "slow, needs cluster"]
    async fn listings_measure_backups_and_free_deleted_data() -> Result<()> {
        let lab = Lab::for_test().await?;
        cozystack::install(&lab.client).await?;
        cozystack::class(&lab).await?;
        let fakes = Fakes::start(&lab, &format!("testkit-{}", suffix()), &testkit::image()).await?;
        let tenant = Tenant::new(
            &lab,
            "tenant-listed",
            json!({ names::QUOTA_SIZE: "9Mi", names::QUOTA_COUNT: "9" }),
        )
        .await?;
        tenant.back_up("unsized", UNSIZED, "events", 2 << 20).await?;
        tenant.back_up("sized", SIZED, "control", 1 << 20).await?;
        tenant.until_used("1Mi", "2", TIMEOUT).await?;

        let stores = Api::<BackupStore>::all(lab.client.clone());
        let name = &tenant.namespace;
        lab.create(json!({
                "apiVersion": format!("{}/{}", names::LEDGER_GROUP, names::BACKUPS_VERSION),
                "kind": "BackupStore", "metadata": { "name": name },
                "spec": {
                    "bucket": BUCKET, "endpoint": fakes.endpoint,
                    "credentials": { "name": CREDENTIALS, "namespace": fakes.namespace },
                    "layout": { "path": "{namespace}/{application}/{artifact...}" },
                },
        }))
        .await?;
        tenant.until_used("3Mi", "2", TIMEOUT).await?;

        fakes.prune(&lab, &format!("{name}/control/sized.db")).await?;
        for (size, count) in [("3Mi", "2"), ("2Mi", "1")] {
            let requested = Timestamp::now();
            let patch = json!({ "metadata": { "annotations": { names::LIST_REQUESTED_AT: requested } } });
            stores
                .patch(name, &PatchParams::default(), &Patch::Merge(patch))
                .await?;
            until("a new listing", TIMEOUT, || async {
                let status = stores.get(name).await?.status.unwrap_or_default();
                Ok(match &status.last_complete_listing {
                    Some(listing) if listing.started_at >= requested => Poll::Ready(()),
                    _ => Poll::Pending(format!("{status:?}")),
                })
            })
            .await?;
            tenant.until_used(size, count, TIMEOUT).await?;
        }
        stores.delete(name, &DeleteParams::default()).await?;
        tenant.end().await?;
        fakes.end(&lab).await
    }
}
