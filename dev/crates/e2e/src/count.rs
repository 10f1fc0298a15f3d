//! Counts the snapshots in a repository in two independent ways: [`files`] reads the repository's PVC without
//! Holdfast code, and [`scan`] requests a catalog scan from the operator.

use crate::lab::Lab;
use crate::wait::{Poll, TIMEOUT, until};
use crate::{objects, pods, restores};
use anyhow::{Context, Result, ensure};
use holdfast_api::repository::{Engine, RepositoryStatus};
use holdfast_api::{ClusterRepository, Repository, names};
use kube::api::{Api, Patch, PatchParams};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::Path;

/// Counts the files in restic's `snapshots` directory, or the entries of `kopia snapshot list`.
pub async fn files(lab: &Lab, namespace: &str, claim: &str) -> Result<u64> {
    Ok(ids(lab, namespace, claim).await?.len() as u64)
}

/// Ids of the snapshots on the repository's volume, seen the same way as by [`files`].
pub async fn ids(lab: &Lab, namespace: &str, claim: &str) -> Result<BTreeSet<String>> {
    let name = format!("count-{}", crate::scenario::suffix());
    match objects::engine() {
        Engine::Kopia => return listed_by_kopia(lab, namespace, claim, &name).await,
        Engine::Restic | Engine::Unknown => {}
    }
    // The final marker detects a truncated pod log.
    let script = "{ test ! -e snapshots || ls snapshots; } && echo END";
    let output = pods::run_as(lab, objects::USER, namespace, claim, script).await?;
    let mut ids: BTreeSet<String> = output.lines().map(str::to_owned).collect();
    ensure!(
        ids.remove("END"),
        "the list of snapshots is incomplete: {output:?}"
    );
    Ok(ids)
}

/// An entry of `kopia snapshot list`.
#[derive(Deserialize)]
struct Listed {
    id: String,
}

async fn listed_by_kopia(lab: &Lab, namespace: &str, claim: &str, name: &str) -> Result<BTreeSet<String>> {
    let list = ["snapshot", "list", "--all", "--json", "--no-retention"];
    let log = match &lab.rootless_logs {
        Some(logs) => local_kopia(lab, namespace, claim, &logs.join(name), &list).await?,
        None => {
            kopia(lab, namespace, claim, name, Some("--readonly"), &list)
                .await?
                .log
        }
    };
    let from = log.find('[').context("kopia listed nothing")?;
    let entries: Vec<Listed> =
        serde_json::from_str(&log[from..]).with_context(|| format!("unexpected output of kopia: {log:?}"))?;
    let (count, ids): (usize, BTreeSet<String>) =
        (entries.len(), entries.into_iter().map(|row| row.id).collect());
    ensure!(ids.len() == count, "an id is listed twice: {log:?}");
    Ok(ids)
}

/// Runs a read-only kopia command on this machine, with its own files in the temporary directory `home`.
async fn local_kopia(
    lab: &Lab,
    namespace: &str,
    claim: &str,
    home: &Path,
    arguments: &[&str],
) -> Result<String> {
    let directory = restores::directory(lab, namespace, claim).await?;
    let path = format!(
        "--path={}",
        directory.context("the volume is not on this machine")?.display()
    );
    let program = holdfast_devcluster::tools::kopia()?;
    let run = async |arguments: &[&str]| {
        let output = tokio::process::Command::new(&program)
            .args(arguments)
            .env("KOPIA_PASSWORD", objects::PASSWORD)
            .env("KOPIA_CONFIG_PATH", home.join("config"))
            .env("KOPIA_CACHE_DIRECTORY", home.join("cache"))
            .env("KOPIA_LOG_DIR", home.join("logs"))
            .env("KOPIA_CHECK_FOR_UPDATES", "false")
            .env("KOPIA_PERSIST_CREDENTIALS_ON_CONNECT", "false")
            .output()
            .await
            .context("cannot start kopia")?;
        ensure!(
            output.status.success(),
            "kopia failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    };
    run(&["repository", "connect", "filesystem", &path, "--readonly"]).await?;
    let output = run(arguments).await?;
    std::fs::remove_dir_all(home)?;
    Ok(output)
}

/// Runs a kopia command in a Job, as a user would. The image has no shell, so an init container connects,
/// with `connect_flag` if given.
pub async fn kopia(
    lab: &Lab,
    namespace: &str,
    claim: &str,
    name: &str,
    connect_flag: Option<&str>,
    arguments: &[&str],
) -> Result<pods::JobOutput> {
    let mut job = objects::shell_job(namespace, name, &lab.mover_image, &[claim.to_owned()], "");
    let pod = &mut job["spec"]["template"]["spec"];
    pod["securityContext"] = objects::pod_security(objects::USER);
    if let Some(volumes) = pod["volumes"].as_array_mut() {
        volumes.push(json!({ "name": "tmp", "emptyDir": {} }));
    }
    let mut container = pod["containers"][0].clone();
    if let Some(mounts) = container["volumeMounts"].as_array_mut() {
        mounts.push(json!({ "name": "tmp", "mountPath": "/tmp" }));
    }
    container["env"] = json!([
        { "name": "HOME", "value": "/tmp" },
        { "name": "KOPIA_PASSWORD", "value": objects::PASSWORD },
        { "name": "KOPIA_CONFIG_PATH", "value": "/tmp/config" },
        { "name": "KOPIA_CACHE_DIRECTORY", "value": "/tmp/cache" },
        { "name": "KOPIA_LOG_DIR", "value": "/tmp/logs" },
        { "name": "KOPIA_CHECK_FOR_UPDATES", "value": "false" },
        { "name": "KOPIA_PERSIST_CREDENTIALS_ON_CONNECT", "value": "false" },
    ]);
    let mut connect = container.clone();
    connect["name"] = json!("connect");
    let path = format!("--path=/volumes/{claim}");
    let mut connect_command = vec!["/usr/bin/kopia", "repository", "connect", "filesystem", &path];
    connect_command.extend(connect_flag);
    connect["command"] = json!(connect_command);
    let mut command = vec!["/usr/bin/kopia"];
    command.extend(arguments);
    container["command"] = json!(command);
    pod["initContainers"] = json!([connect]);
    pod["containers"] = json!([container]);
    pods::run(lab, job, TIMEOUT).await
}

/// Requests a catalog scan and returns the number of snapshots found.
pub async fn scan(lab: &Lab, namespace: &str, repository: &str) -> Result<u64> {
    let api: Api<Repository> = lab.api(namespace);
    listed(&api, repository, |repository| repository.status).await
}

/// Like [`scan`], for a ClusterRepository.
pub async fn scan_shared(lab: &Lab, repository: &str) -> Result<u64> {
    let api: Api<ClusterRepository> = Api::all(lab.client.clone());
    listed(&api, repository, |repository| repository.status).await
}

async fn listed<K>(api: &Api<K>, name: &str, status: impl Fn(K) -> Option<RepositoryStatus>) -> Result<u64>
where
    K: Clone + Debug + DeserializeOwned,
{
    let request = jiff::Timestamp::now().to_string();
    let patch = json!({ "metadata": { "annotations": { names::SCAN_REQUESTED_AT: request } } });
    api.patch(name, &PatchParams::default(), &Patch::Merge(patch))
        .await?;
    until("the catalog scan", TIMEOUT, || async {
        let status = status(api.get(name).await?).unwrap_or_default();
        let catalog = status.catalog.unwrap_or_default();
        if catalog.scan_request_honored.as_deref() == Some(request.as_str()) {
            let count = status.storage_stats.and_then(|s| s.snapshot_count);
            return Ok(Poll::Ready(count.and_then(|n| u64::try_from(n).ok())));
        }
        Ok(Poll::Pending(
            catalog.last_error.unwrap_or_else(|| "no answer yet".into()),
        ))
    })
    .await?
    .context("the scan reported no count")
}
