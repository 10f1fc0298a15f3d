//! Creates the objects of a recorded policy (`docs/design/recovery.md#recorded-protection`).

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_api::SnapshotPolicy;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::protection::{LostPolicy, Setting};
use crate::backups::runs;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::patch::{MergePatch, RequestMode};
use crate::protection::restore_test;

/// Checks and writes the schedules, the policy and the confirmed restore tests. The schedules come first, so that an
/// interruption never leaves a policy that does not run.
pub async fn write(
    connection: &Connection,
    lost: &LostPolicy<'_>,
    policy: &SnapshotPolicy,
    pvcs: &[&PersistentVolumeClaim],
    confirmed: &BTreeSet<Setting>,
) -> Result<()> {
    let is_unmanaged = lost.record.managed_by.is_none();
    if is_unmanaged {
        runs::validate(policy)?;
        write_policy(connection, lost, policy, RequestMode::DryRun).await?;
    }
    for schedule in &lost.schedules {
        runs::validate(schedule)?;
    }

    for schedule in &lost.schedules {
        runs::create(connection, schedule, RequestMode::Persist).await?;
    }
    let stored = if is_unmanaged {
        Some(write_policy(connection, lost, policy, RequestMode::Persist).await?)
    } else {
        lost.existing.cloned()
    };

    if !confirmed.contains(&Setting::Tests) {
        return Ok(());
    }

    // The test is recorded on the policy first, because a repeated recovery skips a test that exists.
    if let Some(stored) = &stored {
        restore_test::record_on_policy(connection, stored, lost.record.test.as_ref()).await?;
    }
    let pod_labels = restore_test::pod_labels(connection, policy).await?;
    for test in lost.tests(policy, pvcs, &pod_labels)? {
        test.write(connection, stored.as_ref(), RequestMode::DryRun)
            .await?;
        test.write(connection, stored.as_ref(), RequestMode::Persist)
            .await?;
    }
    Ok(())
}

async fn write_policy(
    connection: &Connection,
    lost: &LostPolicy<'_>,
    policy: &SnapshotPolicy,
    mode: RequestMode,
) -> Result<SnapshotPolicy> {
    match lost.existing {
        None => runs::create(connection, policy, mode).await,
        Some(existing) => {
            let patch = MergePatch::between(existing, policy).if_uid(&existing.uid().unwrap_or_default());
            objects::patch(connection, &policy.name_any(), &patch, mode).await
        }
    }
}
