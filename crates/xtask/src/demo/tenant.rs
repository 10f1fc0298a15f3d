//! Demo steps g to j: real backups fill a tenant's storage quota, and only deleting their data frees it.

use std::time::Instant;

use anyhow::{Context, Result};
use holdfast_e2e::Lab;
use holdfast_e2e::quota::LimitedTenant;
use holdfast_e2e::scenario::shell;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, DeleteParams};

use super::stage::Progress;
use crate::deploy::build_binaries;
use crate::paths::workspace;
use crate::progress::{Step, say, seconds};

/// Runs the quota demo and deletes its namespace.
pub async fn play(lab: &Lab, progress: &Progress) -> Result<()> {
    let started = Instant::now();
    say("\nPart 2: a tenant has a backup quota of 2Mi, a PVC with 1Mi of data, and keepLatest: 2.");
    let limited = progress
        .during("taking two backups", LimitedTenant::fill(lab, "tenant-demo"))
        .await?;
    say("\ng. After two backups, the ResourceQuota shows 2Mi of 2Mi used.");

    progress
        .during("taking a third backup and pruning the first", limited.rotate())
        .await?;
    say(
        "\nh. A third backup still runs, because it replaces the first. Usage returns to 2Mi once the \
         repository confirms the prune.",
    );

    let artifact = progress
        .during("deleting a Snapshot object", limited.orphan())
        .await?;
    let message = progress
        .during("scheduling another backup", limited.exceed())
        .await?;
    say(format!(
        "\ni. The tenant deletes a Snapshot object but keeps its data. The repository still has 2 \
         snapshots, so usage stays at 2Mi and the schedule reports QuotaExceeded:\n   {message}"
    ));

    let arguments = format!("quota write-off {artifact} --yes");
    let output = plugin(lab, &arguments).await?;
    progress
        .during("waiting for the scheduled backup", limited.resume())
        .await?;
    say(format!(
        "\nj. An administrator stops charging the tenant for that data:\n   $ kubectl holdfast {arguments}\n   \
         {}\n   The waiting backup then started and succeeded.",
        output.trim().replace('\n', "\n   ")
    ));

    let namespaces: Api<Namespace> = Api::all(lab.client.clone());
    namespaces
        .delete(&limited.tenant.namespace, &DeleteParams::default())
        .await?;
    say(format!("   Part 2 took {}.", seconds(started.elapsed())));
    Ok(())
}

/// Runs the kubectl plugin and returns its output.
async fn plugin(lab: &Lab, arguments: &str) -> Result<String> {
    let programs = tokio::task::spawn_blocking(|| {
        let step = Step::start("building the plugin");
        build_binaries(&workspace()?, &step, &["kubectl-holdfast"], &[])
    })
    .await??;
    let program = programs.first().context("cargo built no plugin")?;
    shell(lab, &format!("kubectl-holdfast {arguments}"), program.parent()).await
}
