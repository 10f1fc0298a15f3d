//! Demo steps g to j: real backups fill a tenant's storage quota, and only deleting their data frees it.

use std::time::Instant;

use anyhow::{Context, Result};
use holdfast_e2e::Lab;
use holdfast_e2e::quota::LimitedTenant;
use holdfast_e2e::scenario::shell;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, DeleteParams};

use crate::deploy::build_binaries;
use crate::paths::workspace;
use crate::progress::{Step, seconds};

/// Runs the quota demo, deletes its namespace and returns the text to print. The caller prints the text later,
/// because this part runs concurrently with part 1.
pub async fn play(lab: Lab) -> Result<String> {
    let started = Instant::now();
    let limited = LimitedTenant::fill(&lab, "tenant-demo").await?;
    limited.rotate().await?;
    let artifact = limited.orphan().await?;
    let message = limited.exceed().await?;
    let arguments = format!("quota write-off {artifact} --yes");
    let output = plugin(&lab, &arguments).await?;
    limited.resume().await?;
    let namespaces: Api<Namespace> = Api::all(lab.client.clone());
    namespaces
        .delete(&limited.tenant.namespace, &DeleteParams::default())
        .await?;
    Ok(format!(
        "
Part 2: a tenant has a quota of 2 backups and 10Mi, a PVC with 1Mi of data, and keepLatest: 2.

g. After two backups, the ResourceQuota shows 2 of 2 backups. The unchanged data is charged once: 1Mi.

h. A third backup still runs, because it replaces the first. The count returns to 2 once the repository \
   confirms the prune.

i. The tenant deletes a Snapshot object but keeps its data. The repository still has 2 snapshots, so the count \
   stays at 2 and the schedule reports QuotaExceeded:
   {message}

j. An administrator stops charging the tenant for that data:
   $ kubectl holdfast {arguments}
   {}
   The waiting backup then started and succeeded.
   Part 2 took {}.",
        output.trim().replace('\n', "\n   "),
        seconds(started.elapsed())
    ))
}

/// Runs the kubectl plugin and returns its output.
async fn plugin(lab: &Lab, arguments: &str) -> Result<String> {
    let programs = tokio::task::spawn_blocking(|| {
        let step = Step::start("   building the kubectl plugin for part 2");
        build_binaries(&workspace()?, &step, &["kubectl-holdfast"], &[])
    })
    .await??;
    let program = programs.first().context("cargo built no plugin")?;
    shell(lab, &format!("kubectl-holdfast {arguments}"), program.parent()).await
}
