//! Tests the failover of `docs/replication.md`, "Restore from the copy", right after an accidental deletion.

use anyhow::{Context, Result, ensure};
use holdfast_api::repository::Engine;
use holdfast_api::{Repository, RepositoryReplication, names};
use holdfast_e2e::deletions::is_discovered;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, VAULT_PVC};
use holdfast_e2e::{Scenario, TIMEOUT, count, eventually, objects, pods, restores};
use kube::ResourceExt;
use kube::api::Patch;
use serde_json::{Value, json};

/// The PVC of the copy.
pub const COPY_PVC: &str = "off-site";

/// Copies the repository to `backend`. Only Kopia repositories can be replicated, so the files are copied otherwise.
pub async fn copy_repository(scenario: &Scenario, backend: &Value) -> Result<()> {
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    if objects::engine() != Engine::Kopia {
        let script = format!("cp -r /volumes/{VAULT_PVC}/* /volumes/{COPY_PVC}/");
        let pvcs = [VAULT_PVC, COPY_PVC].map(str::to_owned);
        let job = objects::shell_job(ns, "copy", &lab.tools_image, &pvcs, &script);
        return pods::run(lab, job, TIMEOUT).await.map(drop);
    }
    let mut replication = objects::replication(ns, REPOSITORY, backend.clone());
    replication["spec"]["sync"] = json!({});
    replication["metadata"]["annotations"] = json!({ names::RUN_REQUESTED: "now" });
    lab.create(replication).await?;
    let api = lab.api::<RepositoryReplication>(ns);
    eventually("the replication", || async {
        let status = json!(api.get(REPOSITORY).await?.status);
        ensure!(status["lastRun"]["reason"] == "Succeeded", "{status}");
        Ok(())
    })
    .await?;
    let suspend = Patch::Merge(json!({ "spec": { "suspend": true } }));
    api.patch(REPOSITORY, &Default::default(), &suspend).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn failover_keeps_the_snapshots_that_were_deleted_from_the_original() -> Result<()> {
    super::with("failover", None, async |scenario, watch| {
        let lab = &scenario.lab;
        let ns = &scenario.namespace;
        lab.create(objects::pvc(ns, COPY_PVC)).await?;
        tokio::try_join!(scenario.back_up("one", POLICY), scenario.back_up("two", POLICY))?;
        let backend = json!({ "filesystem": { "path": "/", "volume": { "pvc": { "name": COPY_PVC } } } });
        copy_repository(scenario, &backend).await?;
        tokio::try_join!(scenario.delete("one"), scenario.delete("two"))?;
        scenario.left(&[]).await?;
        assert_eq!(scenario.count().await?, 0);
        let delete_jobs = watch.all().len();

        let failover = Patch::Merge(json!({ "spec": { "backend": backend } }));
        let repositories = lab.api::<Repository>(ns);
        repositories
            .patch(REPOSITORY, &Default::default(), &failover)
            .await?;
        let discovered = eventually("two discovered Snapshots", || async {
            let mut all = scenario.snapshots().await?;
            all.retain(|s| is_discovered(s) && s.status.is_some());
            ensure!(all.len() == 2, "{} discovered", all.len());
            all.pop().context("no Snapshot")
        })
        .await?;
        scenario.wait_for_events("DeletedSnapshotsReappeared", 1).await?;

        let source = json!({ "snapshotRef": { "name": discovered.name_any() } });
        let target = json!({ "pvc": { "name": "restored", "capacity": "1Gi" } });
        lab.create(restores::restore(ns, "restored", source, target))
            .await?;
        restores::completed(lab, ns, "restored").await?;
        let checksums = |pvc| pods::run_on_pvc(lab, ns, pvc, "sha256sum blob notes/*");
        assert_eq!(checksums("restored").await?, checksums(DATA_PVC).await?);
        assert_eq!(count::files(lab, ns, COPY_PVC).await?, 2);
        assert_eq!(watch.all().len(), delete_jobs, "a delete Job ran on the copy");
        Ok(())
    })
    .await
}
