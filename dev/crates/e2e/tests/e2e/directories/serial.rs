//! Tests the test driver's templates. Each scenario starts about thirty pods at once, which would starve other scenarios.

use anyhow::Result;

use super::run_cases;
use super::storage::{Provisioner, Reclaim, Template};

/// Has each template, each reclaim policy and each kind of handle. The slow scenarios have the other combinations.
#[tokio::test]
#[ignore = "needs cluster, csi, kopia"]
async fn unknown_templates_lose_no_files() -> Result<()> {
    run_cases(&[
        (Provisioner::Unknown, Template::Shared, Reclaim::Retain),
        (Provisioner::Unknown, Template::Nested, Reclaim::Delete),
        (Provisioner::Unknown, Template::Named, Reclaim::Retain),
        (Provisioner::Opaque, Template::Shared, Reclaim::Delete),
    ])
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, kopia"]
async fn unknown_templates_lose_no_files_with_the_other_reclaim_policy() -> Result<()> {
    run_cases(&[
        (Provisioner::Unknown, Template::Shared, Reclaim::Delete),
        (Provisioner::Unknown, Template::Nested, Reclaim::Retain),
        (Provisioner::Unknown, Template::Named, Reclaim::Delete),
        (Provisioner::Opaque, Template::Shared, Reclaim::Retain),
    ])
    .await
}
