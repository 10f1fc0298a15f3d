//! Demo step 6: real backups fill a tenant's storage quota, and deleting a Snapshot object does not free it.

use anyhow::Result;
use holdfast_e2e::quota::LimitedTenant;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, DeleteParams};

use super::terminal::Terminal;

/// Runs the step and deletes its namespace. Returns the text to print, because other steps run at the same time.
pub async fn reach_quota(terminal: &Terminal) -> Result<String> {
    let limited = LimitedTenant::fill(&terminal.lab, "tenant-demo").await?;
    let ns = &limited.tenant.namespace;
    let usage = terminal.show(&format!("kubectl -n {ns} describe quota")).await?;
    limited.rotate().await?;
    let artifact = limited.orphan().await?;
    let message = limited.exceed().await?;
    let write_off = format!("kubectl holdfast quota write-off {artifact} --yes");
    let written_off = terminal.show(&write_off).await?;
    limited.resume().await?;
    let namespaces: Api<Namespace> = Api::all(terminal.lab.client.clone());
    namespaces.delete(ns, &DeleteParams::default()).await?;
    Ok(format!(
        "
6. A tenant may store two backups. Its 1Mi of unchanged data counts only once.
{usage}
   A third backup runs, because retention deletes the first one in exchange.
   The tenant then deletes a Snapshot object but keeps its data. That frees no quota, so the next backup waits:
     {message}
   An administrator stops counting the kept data:
{written_off}
   The waiting backup then started and succeeded."
    ))
}
